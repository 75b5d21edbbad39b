//! Lease (upstream `pkg/registry/coordination/lease`).

use k8s_openapi::api::coordination::v1::Lease;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Errors;
use kontiki_apimachinery::json::text;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use kontiki_scheme::table;
use serde_json::Value;

use crate::validation::SPEC;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "lease",
    columns: &[
        Column::NAME,
        Column::text(
            "Holder",
            "holderIdentity contains the identity of the holder of a current lease.",
        ),
        Column::AGE,
    ],
    create_on_update: true,
    unconditional_update: false,
    hooks: Hooks {
        prepare_create: |lease| drop_coordination(lease, None),
        prepare_update: |lease, old| drop_coordination(lease, Some(old)),
        validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Lease>()
});

/// Drops the fields of coordinated leader election, whose feature gate is off by default, unless
/// the old Lease had them.
fn drop_coordination(lease: &mut Value, old: Option<&Value>) {
    for field in ["strategy", "preferredHolder"] {
        let was_set = old.is_some_and(|old| !old["spec"][field].is_null());
        if !was_set && let Some(spec) = lease.get_mut("spec").and_then(Value::as_object_mut) {
            spec.remove(field);
        }
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let number = |field: &str| new.get("spec")?.get(field)?.as_i64();
    let mut errors = Errors::default();
    if let Some(seconds) = number("leaseDurationSeconds").filter(|seconds| *seconds <= 0) {
        errors.invalid(SPEC.child("leaseDurationSeconds"), seconds, "must be greater than 0");
    }
    errors.nonnegative_if_set(SPEC.child("leaseTransitions"), number("leaseTransitions"));
    if !text(new, "/spec/preferredHolder").is_empty() && text(new, "/spec/strategy").is_empty() {
        let detail = "may only be specified if `strategy` is defined";
        errors.forbidden(SPEC.child("preferredHolder"), detail);
    }
    errors.0
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    vec![table::text(object, "/spec/holderIdentity", "")]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn gated_fields_are_dropped() {
        let mut lease =
            json!({"spec": {"strategy": "OldestEmulationVersion", "preferredHolder": "a"}});
        let old = lease.clone();
        KIND.prepare_update(&mut lease, &old);
        assert_eq!(lease["spec"], old["spec"]);
        KIND.prepare_create(&mut lease);
        assert_eq!(lease["spec"], json!({}));
    }

    #[test]
    fn out_of_range_numbers_are_rejected() {
        let lease = json!({"spec": {"leaseDurationSeconds": 0, "leaseTransitions": -1}});
        assert_eq!(
            texts(&validate(&lease, None)),
            [
                "spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0",
                "spec.leaseTransitions: Invalid value: -1: must be greater than or equal to 0",
            ]
        );
    }
}
