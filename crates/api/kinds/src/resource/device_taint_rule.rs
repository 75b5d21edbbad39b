//! DeviceTaintRule (upstream `ValidateDeviceTaintRule`): an administrator's taint on the devices
//! that a selector matches.

use k8s_openapi::api::resource::v1::{DeviceTaintRule, DeviceTaintRuleSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{ensure_object, list, object_mut, text};
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_apimachinery::{conditions, names, time};
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use super::taints;
use crate::resource::common::names::{check_len, validate_pool_name};
use crate::validation::{SPEC, decode_new};

const MAX_CONDITIONS: usize = 8;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "devicetaintrule",
    namespaced: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text("Key", "The key of the taint."),
        Column::text("Value", "The value of the taint."),
        Column::text("Effect", "None, NoSchedule or NoExecute."),
        Column::text("TimeAdded", "The time since the taint was added or its effect was changed."),
        Column::AGE,
    ],
    has_generation: true,
    returns_deleted: true,
    hooks: Hooks {
        admit: set_time_added,
        validate,
        validate_status,
        row: |rule, now_ms| {
            let taint = &rule["spec"]["taint"];
            let mut cells =
                ["/key", "/value", "/effect"].map(|field| Value::from(text(taint, field))).to_vec();
            cells.push(time::age(taint.get("timeAdded"), now_ms).into());
            cells
        },
        ..Hooks::NONE
    },
    ..BuiltIn::new::<DeviceTaintRule>()
});

/// Defaults `timeAdded`, and resets it when the effect changes, such as from `None` to `NoExecute`:
/// `tolerationSeconds` counts from the moment at which the taint got its effect.
fn set_time_added(
    new: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    if admission.subresource.is_some() {
        return Ok(());
    }
    let taint = ensure_object(ensure_object(object_mut(new), "spec"), "taint");
    if let Some(old) = old.map(|old| &old["spec"]["taint"])
        && taint.get("effect") != old.get("effect")
        && taint.get("timeAdded") == old.get("timeAdded")
    {
        taint.remove("timeAdded");
    }
    taints::default_time_added(taint, admission.now);
    Ok(())
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<DeviceTaintRuleSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let path = SPEC.child("deviceSelector");
    let selector = spec.device_selector.unwrap_or_default();
    if let Some(driver) = &selector.driver {
        names::validate_csi_driver_name(&mut errors, path.child("driver"), driver);
    }
    if let Some(pool) = &selector.pool {
        validate_pool_name(&mut errors, path.child("pool"), pool);
    }
    if let Some(device) = &selector.device {
        errors.check(path.child("device"), device, names::dns1123_label);
    }
    taints::validate_taint(&mut errors, &SPEC.child("taint"), &spec.taint);
    errors.0
}

fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root("status.conditions");
    let pointer = "/status/conditions";
    if check_len(&mut errors, path, list(new, pointer).len(), MAX_CONDITIONS) {
        conditions::validate(&mut errors, &path, new, pointer);
    }
    errors.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{FakeObjects, check_creates, with};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let rule = json!({"spec": {"deviceSelector": {"driver": "gpu.example.com"}, "taint": {"key": "a", "effect": "None"}}});
        check_creates(&KIND, &rule, &[
            ("/spec/deviceSelector/pool", json!(""), "spec.deviceSelector.pool: Required value"),
            ("/spec/taint/effect", json!(""), "spec.taint.effect: Required value"),
            ("/spec/taint/effect", json!("PreferNoSchedule"),
             "spec.taint.effect: Unsupported value: \"PreferNoSchedule\": supported values: \"NoExecute\", \"NoSchedule\", \"None\""),
        ]);
    }

    #[test]
    fn time_added_follows_the_effect() {
        const EARLIER: &str = "2025-01-01T00:00:00Z";
        let objects = FakeObjects::new(Vec::new());
        let admission = objects.admission();
        let old = json!({"spec": {"taint": {"key": "a", "effect": "None", "timeAdded": EARLIER}}});
        for (pointer, value, expected) in [
            ("/spec/taint/key", json!("b"), EARLIER),
            ("/spec/taint/effect", json!("NoExecute"), admission.now),
            ("/spec/taint/timeAdded", Value::Null, admission.now),
        ] {
            let mut new = with(&old, pointer, &value);
            KIND.admit(&mut new, Some(&old), &admission).unwrap();
            assert_eq!(new["spec"]["taint"]["timeAdded"], expected, "{pointer}");
        }
    }
}
