//! ResourceClaim (upstream `ValidateResourceClaim`). Its requests and allocations are validated in
//! `common`.

use k8s_openapi::api::resource::v1::{DeviceClaim, ResourceClaim, ResourceClaimStatus};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Errors;
use kontiki_apimachinery::json::{child_mut, list, object_mut};
use kontiki_apimachinery::meta::{Meta, StatusMetadata};
use kontiki_base::resources::NAMESPACES;
use kontiki_scheme::admission::ObjectReader;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::resource::common::{claim, status};
use crate::validation::{SPEC, decode_new, decode_old, validate_immutable};

/// The label of namespaces whose claims may request admin access to devices.
const ADMIN_LABEL: &str = "resource.kubernetes.io/admin-access";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "resourceclaim",
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text(
            "State",
            "A summary of the current state (allocated, pending, reserved, etc.).",
        ),
        Column::AGE,
    ],
    returns_deleted: true,
    hooks: Hooks {
        default: |claim| {
            if let Some(spec) = child_mut(object_mut(claim), "spec") {
                claim::default(spec);
            }
        },
        prepare_create: drop_disabled,
        prepare_update: |new, _| drop_disabled(new),
        prepare_status: |new, _| {
            if let Some(status) = child_mut(object_mut(new), "status") {
                status::drop_disabled(status);
            }
        },
        validate,
        validate_in_cluster,
        validate_status,
        dropped_warnings: |new| claim::warnings(new, "/spec"),
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ResourceClaim>()
});

fn drop_disabled(object: &mut Value) {
    if let Some(spec) = child_mut(object_mut(object), "spec") {
        claim::drop_disabled(spec);
    }
}

/// Admin access is checked when it is requested and when it is allocated. Other updates pass, so
/// that a claim can still be released after its namespace has lost the label.
fn validate_in_cluster(
    new: &Value,
    old: Option<&Value>,
    objects: &dyn ObjectReader,
) -> Vec<FieldError> {
    let allocated = |claim: &Value| {
        let results = list(claim, "/status/allocation/devices/results");
        let idx = results.iter().position(|it| it["adminAccess"] == true)?;
        Some(format!("status.allocation.devices.results[{idx}].adminAccess"))
    };
    let field = match old {
        None => requested_admin_access(&new["spec"]),
        Some(old) if allocated(old).is_none() => allocated(new),
        Some(_) => None,
    };
    validate_admin_access(field, new, objects)
}

/// The path of the first request for admin access in the spec of a claim, as upstream reports it.
pub(crate) fn requested_admin_access(spec: &Value) -> Option<String> {
    let requests = list(spec, "/devices/requests");
    let idx = (requests.iter()).position(|request| request["exactly"]["adminAccess"] == true)?;
    Some(format!("spec.devices.requests[{idx}].adminAccess"))
}

/// Forbids a `field` that gains admin access to devices, unless the object's namespace has the
/// label that allows it.
pub(crate) fn validate_admin_access(
    field: Option<String>,
    object: &Value,
    objects: &dyn ObjectReader,
) -> Vec<FieldError> {
    let Some(field) = field else {
        return Vec::new();
    };
    let namespace = objects.get(NAMESPACES, "", Meta::new(object).namespace());
    let is_allowed = namespace.is_some_and(|namespace| {
        Meta::new(&namespace).labels().any(|label| label == (ADMIN_LABEL, "true"))
    });
    if is_allowed {
        return Vec::new();
    }
    let detail = format!(
        "admin access to devices requires the `{ADMIN_LABEL}: true` label on the containing namespace"
    );
    vec![FieldError::forbidden(field, detail)]
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    match old {
        Some(old) => validate_immutable(&mut errors, SPEC, &new["spec"], &old["spec"]),
        None => {
            if let Some(devices) = decode_new(&mut errors, new, None, "/spec/devices") {
                claim::validate(&mut errors, &SPEC.child("devices"), &devices);
            }
        }
    }
    errors.0
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(new_status) =
        decode_new::<ResourceClaimStatus>(&mut errors, new, Some(old), "/status")
    else {
        return errors.0;
    };
    // An empty old status allows every transition. Without the requests, no allocation can refer to
    // one.
    let old_status: ResourceClaimStatus = decode_old(old, "/status").unwrap_or_default();
    let devices: DeviceClaim = decode_old(old, "/spec/devices").unwrap_or_default();
    status::validate(
        &mut errors,
        &new["status"],
        &new_status,
        &old_status,
        Meta::new(new).is_deleting(),
        &claim::RequestNames::new(&devices),
    );
    errors.0
}

fn row(claim: &Value, _: u64) -> Vec<Value> {
    let deleting = Meta::new(claim).is_deleting();
    let allocated =
        claim.pointer("/status/allocation").is_some_and(|allocation| !allocation.is_null());
    let reserved = !list(claim, "/status/reservedFor").is_empty();
    let states = [
        ("deleted", deleting),
        ("pending", !allocated && !deleting),
        ("allocated", allocated),
        ("reserved", allocated && reserved),
    ];
    let states: Vec<&str> =
        states.iter().filter(|(_, applies)| *applies).map(|(name, _)| *name).collect();
    vec![states.join(",").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{FakeObjects, check_creates, check_statuses, check_updates, created};

    fn claim() -> Value {
        json!({"spec": {"devices": {
            "requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu.example.com"}}],
            "constraints": [{"requests": ["gpu"], "matchAttribute": "gpu.example.com/numa"}],
        }}})
    }

    #[test]
    fn claim_is_defaulted_and_disabled_fields_are_dropped() {
        let mut claim = claim();
        claim["spec"]["devices"]["requests"][0]["exactly"]["capacity"] =
            json!({"requests": {"a": "1"}});
        let claim = created(&KIND, &claim);
        assert_eq!(
            claim["spec"]["devices"]["requests"][0]["exactly"],
            json!({"deviceClassName": "gpu.example.com", "allocationMode": "ExactCount", "count": 1})
        );
        assert_eq!(KIND.row(&claim, 0)[1], "pending");
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        const REQUEST: &str = "/spec/devices/requests/0";
        check_creates(&KIND, &claim(), &[
            (REQUEST, json!({"name": "gpu"}),
             "spec.devices.requests[0]: Required value: exactly one of `exactly` or `firstAvailable` is required"),
            (&format!("{REQUEST}/firstAvailable"), json!([{"name": "a", "deviceClassName": "b"}]),
             "spec.devices.requests[0]: Invalid value: null: exactly one of `exactly` or `firstAvailable` is \
              required, but multiple fields are set"),
            (&format!("{REQUEST}/exactly/deviceClassName"), json!(""),
             "spec.devices.requests[0].exactly.deviceClassName: Required value"),
            (&format!("{REQUEST}/exactly/count"), json!(-1),
             "spec.devices.requests[0].exactly.count: Invalid value: -1: must be greater than zero"),
            (&format!("{REQUEST}/exactly/allocationMode"), json!("Some"),
             "spec.devices.requests[0].exactly.allocationMode: Unsupported value: \"Some\": supported values: \
              \"All\", \"ExactCount\""),
            ("/spec/devices/constraints/0/requests/0", json!("nic"),
             "spec.devices.constraints[0].requests[0]: Invalid value: \"nic\": must be the name of a request in \
              the claim or the name of a request and a subrequest separated by '/'"),
            ("/spec/devices/constraints/0/matchAttribute", json!("numa"),
             "spec.devices.constraints[0].matchAttribute: Invalid value: \"numa\": a fully qualified name must be \
              a domain and a name separated by a slash"),
        ]);
        let old = created(&KIND, &claim());
        let changed = with_class(&old);
        let expected = format!(
            "spec: Invalid value: {}: field is immutable",
            changed["spec"]
        );
        check_updates(
            &KIND,
            &claim(),
            &[("/spec", changed["spec"].clone(), expected.as_str())],
        );
    }

    fn with_class(claim: &Value) -> Value {
        let mut claim = claim.clone();
        claim["spec"]["devices"]["requests"][0]["exactly"]["deviceClassName"] = json!("other");
        claim
    }

    #[test]
    #[rustfmt::skip]
    fn status_must_match_requests_and_allocation() {
        let result =
            json!({"request": "gpu", "driver": "gpu.example.com", "pool": "n1", "device": "gpu-0"});
        let consumer = json!({"resource": "pods", "name": "web", "uid": "u1"});
        check_statuses(&KIND, &claim(), &[
            ("/status", json!({"allocation": {"devices": {"results": [result]}}, "reservedFor": [consumer]}), ""),
            ("/status", json!({"reservedFor": [consumer]}),
             "status.reservedFor: Forbidden: may not be specified when `allocated` is not set"),
            ("/status",
             json!({"allocation": {"devices": {"results": [
                 {"request": "nic", "driver": "gpu.example.com", "pool": "n1", "device": "gpu-0"},
             ]}}}),
             "status.allocation.devices.results[0].request: Invalid value: \"nic\": must be the name of a request \
              in the claim or the name of a request and a subrequest separated by '/'"),
            ("/status", json!({"devices": [{"driver": "gpu.example.com", "pool": "n1", "device": "gpu-0"}]}),
             "status.devices[0]: Invalid value: {\"Device\":\"gpu-0\",\"Driver\":\"gpu.example.com\",\
              \"Pool\":\"n1\",\"ShareID\":\"\"}: must be an allocated device in the claim"),
        ]);
    }

    #[test]
    fn admin_access_needs_a_labelled_namespace() {
        let namespace = |labels: Value| json!({"metadata": {"name": "ops", "labels": labels}});
        let request = json!({"name": "all", "exactly": {"adminAccess": true}});
        let claim =
            json!({"metadata": {"namespace": "ops"}, "spec": {"devices": {"requests": [request]}}});
        for (labels, is_allowed) in [(json!({}), false), (json!({ADMIN_LABEL: "true"}), true)] {
            let objects = FakeObjects::new(vec![("namespaces", vec![namespace(labels)])]);
            let errors = validate_in_cluster(&claim, None, &objects);
            assert_eq!(errors.is_empty(), is_allowed);
            assert_eq!(validate_in_cluster(&claim, Some(&claim), &objects), []);
        }
    }
}
