//! ReplicaSet: defaults, validation and table columns (upstream `pkg/apis/apps`).

use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Errors;
use kontiki_apimachinery::json::{default_if_null, ensure_object, object_mut};
use kontiki_apimachinery::label_selector;
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::pod_spec::{defaults, warnings, workload};
use crate::validation::{SPEC, decode_new, validate_immutable_in_spec};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "replicaset",
    short_names: &["rs"],
    categories: &["all"],
    subresources: &[Subresource::Scale, Subresource::Status],
    columns: workload::COLUMNS,
    row_fields: workload::ROW_FIELDS,
    validated_fields: &["/spec"],
    selectable: &["status.replicas"],
    has_generation: true,
    hooks: Hooks {
        default,
        validate,
        validate_status,
        warnings: |new, old| warnings::workload(new, old, "spec.template"),
        row,
        fields: workload::fields,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ReplicaSet>()
});

fn default(object: &mut Value) {
    default_if_null(ensure_object(object_mut(object), "spec"), "replicas", 1);
    defaults::workload_template(object);
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<ReplicaSetSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    errors.nonnegative_if_set(SPEC.child("replicas"), spec.replicas);
    errors.nonnegative_if_set(SPEC.child("minReadySeconds"), spec.min_ready_seconds);
    let selector = workload::validate_selector(&mut errors, new);
    workload::validate_template(&mut errors, spec.template.as_ref(), selector.as_ref());
    if let Some(old) = old {
        validate_immutable_in_spec(&mut errors, new, old, "selector");
    }
    errors.0
}

fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    workload::validate_status(new, &["observedGeneration", "terminatingReplicas"])
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    workload::row(object, label_selector::format_at(object, "/spec/selector"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn status_counts_must_be_consistent() {
        let object =
            json!({"status": {"replicas": 1, "readyReplicas": 2, "availableReplicas": -1}});
        assert_eq!(
            texts(&validate_status(&object, &object)),
            [
                "status.availableReplicas: Invalid value: -1: must be greater than or equal to 0",
                "status.readyReplicas: Invalid value: 2: cannot be greater than status.replicas",
            ]
        );
    }
}
