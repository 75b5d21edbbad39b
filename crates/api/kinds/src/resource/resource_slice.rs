//! ResourceSlice (upstream `ValidateResourceSlice`).

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{ResourceSlice, ResourceSliceSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, to_value};
use kontiki_apimachinery::json::{child_mut, items_mut, object_mut, text};
use kontiki_apimachinery::names::validate_csi_driver_name;
use kontiki_apimachinery::{meta, names};
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::disabled;
use crate::pod_spec::placement;
use crate::resource::common::device;
use crate::resource::common::names::{check_len, validate_pool_name};
use crate::resource::taints;
use crate::validation::{SPEC, decode_new, decode_old};

const MAX_DEVICES: usize = 128;
const MAX_DEVICES_WITH_TAINTS: usize = 64;

/// The fields of unsupported beta features, which are dropped with a warning.
const BETA_FIELDS: &[&[&str]] = &[
    &["sharedCounters"],
    &["perDeviceNodeSelection"],
    &["devices", "*", "consumesCounters"],
    &["devices", "*", "nodeName"],
    &["devices", "*", "nodeSelector"],
    &["devices", "*", "allNodes"],
    &["devices", "*", "capacity", "*", "requestPolicy"],
    &["devices", "*", "allowMultipleAllocations"],
    &["devices", "*", "bindsToNode"],
    &["devices", "*", "bindingConditions"],
    &["devices", "*", "bindingFailureConditions"],
];

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "resourceslice",
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::text(
            "Node",
            "NodeName identifies the node which provides the resources in this pool.",
        ),
        Column::text(
            "Driver",
            "Driver identifies the DRA driver providing the capacity information.",
        ),
        Column::text("Pool", "Name is used to identify the pool."),
        Column::AGE,
    ],
    selectable: &["spec.nodeName", "spec.driver"],
    has_generation: true,
    returns_deleted: true,
    hooks: Hooks {
        admit: set_times_added,
        prepare_create: drop_disabled,
        prepare_update: |new, old| {
            // As upstream, a change increments the generation even if it only affects fields that
            // are dropped.
            meta::update_generation(new, old);
            drop_disabled(new);
        },
        validate,
        dropped_warnings: |new| disabled::warnings(new, "/spec", BETA_FIELDS),
        row,
        fields: |slice| {
            vec![
                ("spec.nodeName", text(slice, "/spec/nodeName").to_owned()),
                ("spec.driver", text(slice, "/spec/driver").to_owned()),
            ]
        },
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ResourceSlice>()
});

fn set_times_added(
    slice: &mut Value,
    _: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    let spec = child_mut(object_mut(slice), "spec").into_iter();
    for device in spec.flat_map(|spec| items_mut(spec, "devices")) {
        items_mut(device, "taints")
            .for_each(|taint| taints::default_time_added(taint, admission.now));
    }
    Ok(())
}

fn drop_disabled(slice: &mut Value) {
    if let Some(spec) = child_mut(object_mut(slice), "spec") {
        spec.remove("partitionTypeAttribute");
        spec.remove("skipNodeOperations");
        spec.remove("sharedCounters");
        spec.remove("perDeviceNodeSelection");
        items_mut(spec, "devices").for_each(device::drop_disabled);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<ResourceSliceSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    validate_csi_driver_name(&mut errors, SPEC.child("driver"), &spec.driver);
    let pool_path = SPEC.child("pool");
    validate_pool_name(&mut errors, pool_path.child("name"), &spec.pool.name);
    if spec.pool.resource_slice_count <= 0 {
        let path = pool_path.child("resourceSliceCount");
        let detail = "must be greater than zero";
        errors.invalid(path, spec.pool.resource_slice_count, detail);
    }
    if spec.pool.generation < 0 {
        let detail = "must be greater than or equal to zero";
        errors.invalid(pool_path.child("generation"), spec.pool.generation, detail);
    }
    if let Some(old) = old.and_then(|old| decode_old::<ResourceSliceSpec>(old, "/spec")) {
        errors.immutable(pool_path.child("name"), &spec.pool.name, &old.pool.name);
        errors.immutable(SPEC.child("driver"), &spec.driver, &old.driver);
        errors.immutable(SPEC.child("nodeName"), &spec.node_name, &old.node_name);
    }
    validate_node_selection(&mut errors, &spec);
    let list_path = SPEC.child("devices");
    let devices = spec.devices.or_empty();
    let has_taints = devices.iter().any(|it| !it.taints.or_empty().is_empty());
    let max = if has_taints { MAX_DEVICES_WITH_TAINTS } else { MAX_DEVICES };
    if check_len(&mut errors, list_path, devices.len(), max) {
        let mut seen = BTreeSet::new();
        for (i, item) in devices.iter().enumerate() {
            device::validate(&mut errors, &list_path.index(i), item);
            if !seen.insert(item.name.as_str()) {
                errors.duplicate(list_path.index(i), item.name.as_str());
            }
        }
    }
    errors.0
}

/// Exactly one field must select the nodes on which the devices are available.
fn validate_node_selection(errors: &mut Errors, spec: &ResourceSliceSpec) {
    const EXACTLY_ONE: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut set_fields = Vec::new();
    let name_path = SPEC.child("nodeName");
    match spec.node_name.as_deref() {
        Some("") => {
            let detail = "must be either unset or set to a non-empty string";
            errors.invalid(name_path, "", detail);
        }
        Some(name) => {
            set_fields.push("`nodeName`");
            errors.check(name_path, name, names::dns1123_subdomain);
        }
        None => {}
    }
    if let Some(selector) = &spec.node_selector {
        set_fields.push("`nodeSelector`");
        let path = SPEC.child("nodeSelector");
        placement::validate_node_selector(errors, &path, selector);
        let terms = &selector.node_selector_terms;
        if terms.len() != 1 {
            let detail = "must have exactly one node selector term";
            errors.invalid(path.child("nodeSelectorTerms"), to_value(terms), detail);
        }
    }
    match spec.all_nodes {
        Some(true) => set_fields.push("`allNodes`"),
        Some(false) => {
            let detail = "must be either unset or set to true";
            errors.invalid(SPEC.child("allNodes"), false, detail);
        }
        None => {}
    }
    match set_fields.len() {
        0 => errors.required(SPEC, EXACTLY_ONE),
        1 => {}
        _ => {
            let detail = format!("{EXACTLY_ONE}, but multiple fields are set");
            errors.invalid(SPEC, format!("{{{}}}", set_fields.join(", ")), detail);
        }
    }
}

fn row(slice: &Value, _: u64) -> Vec<Value> {
    vec![
        text(slice, "/spec/nodeName").into(),
        text(slice, "/spec/driver").into(),
        text(slice, "/spec/pool/name").into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    fn slice() -> Value {
        json!({"spec": {
            "driver": "gpu.example.com", "nodeName": "n1",
            "pool": {"name": "n1", "generation": 0, "resourceSliceCount": 1},
            "devices": [{
                "name": "gpu-0",
                "attributes": {"model": {"string": "a100"}, "gpu.example.com/v": {"version": "1.0.0"}},
                "capacity": {"memory": {"value": "40Gi"}},
            }],
        }})
    }

    #[test]
    fn dropped_field_counts_for_the_generation() {
        let old = created(&KIND, &slice());
        let mut new = old.clone();
        new["spec"]["devices"][0]["allNodes"] = true.into();
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["spec"], old["spec"]);
        assert_eq!(new["metadata"]["generation"], 2);
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        check_creates(&KIND, &slice(), &[
            ("/spec/driver", json!(""), "spec.driver: Required value"),
            ("/spec/pool/name", json!(""), "spec.pool.name: Required value"),
            ("/spec/pool/resourceSliceCount", json!(0),
             "spec.pool.resourceSliceCount: Invalid value: 0: must be greater than zero"),
            ("/spec/nodeName", Value::Null,
             "spec: Required value: exactly one of `nodeName`, `nodeSelector`, `allNodes`, \
              `perDeviceNodeSelection` is required"),
            ("/spec/allNodes", json!(true),
             "spec: Invalid value: \"{`nodeName`, `allNodes`}\": exactly one of `nodeName`, `nodeSelector`, \
              `allNodes`, `perDeviceNodeSelection` is required, but multiple fields are set"),
            ("/spec/devices", json!([{"name": "a"}, {"name": "a"}]), "spec.devices[1]: Duplicate value: \"a\""),
            ("/spec/devices/0/attributes/model", json!({}),
             "spec.devices[0].attributes[model]: Invalid value: \"\": exactly one value must be specified"),
            ("/spec/devices/0/attributes/model", json!({"version": "1"}),
             "spec.devices[0].attributes[model].version: Invalid value: \"1\": must be a string compatible with \
              semver.org spec 2.0.0"),
        ]);
        check_updates(&KIND, &slice(), &[
            ("/spec/pool/name", json!("n2"), "spec.pool.name: Invalid value: \"n2\": field is immutable"),
            ("/spec/nodeName", json!("n2"), "spec.nodeName: Invalid value: \"n2\": field is immutable"),
            ("/spec/devices", json!([]), ""),
        ]);
        let slice = created(&KIND, &slice());
        assert_eq!(KIND.row(&slice, 0)[1..4], ["n1", "gpu.example.com", "n1"]);
    }
}
