//! ReplicationController: defaults, validation and table columns (upstream `pkg/apis/core`). Its
//! selector is a map of labels.

use k8s_openapi::api::core::v1::{ReplicationController, ReplicationControllerSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, to_value};
use kontiki_apimachinery::json::{child_mut, default_if_null, ensure_object, object_mut};
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::pod_spec::workload::validate_always_running;
use crate::pod_spec::{defaults, print, validate as pod_validation, warnings, workload};
use crate::validation::{SPEC, decode_new};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "replicationcontroller",
    short_names: &["rc"],
    categories: &["all"],
    subresources: &[Subresource::Scale, Subresource::Status],
    columns: workload::COLUMNS,
    row_fields: workload::ROW_FIELDS,
    selectable: &["status.replicas"],
    has_generation: true,
    // Upstream's default, which predates `propagationPolicy`.
    orphans_dependents: true,
    hooks: Hooks {
        default,
        validate,
        validate_status,
        warnings: |new, old| warnings::workload(new, old, "spec.template"),
        row,
        fields: workload::fields,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ReplicationController>()
});

fn default(object: &mut Value) {
    let labels = object
        .pointer("/spec/template/metadata/labels")
        .cloned()
        .filter(|labels| labels.as_object().is_some_and(|map| !map.is_empty()));
    let fields = object_mut(object);
    let spec = ensure_object(fields, "spec");
    default_if_null(spec, "replicas", 1);
    if let Some(labels) = labels {
        for (parent, field) in [("spec", "selector"), ("metadata", "labels")] {
            let parent = ensure_object(fields, parent);
            if child_mut(parent, field).is_none_or(|map| map.is_empty()) {
                parent.insert(field.to_owned(), labels.clone());
            }
        }
    }
    let spec = ensure_object(fields, "spec");
    if let Some(template) = child_mut(spec, "template") {
        defaults::template(template);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<ReplicationControllerSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    errors.nonnegative_if_set(SPEC.child("minReadySeconds"), spec.min_ready_seconds);
    let selector = spec.selector.clone().unwrap_or_default();
    if selector.is_empty() {
        errors.required(SPEC.child("selector"), "");
    }
    errors.nonnegative_if_set(SPEC.child("replicas"), spec.replicas);
    let path = SPEC.child("template");
    let Some(template) = &spec.template else {
        errors.required(path, "");
        return errors.0;
    };
    // Unlike a label selector, this map may hold values that no label can have.
    let metadata = template.metadata.as_ref();
    let labels = metadata.and_then(|metadata| metadata.labels.as_ref());
    let has_label =
        |(key, value): (&String, &String)| labels.and_then(|labels| labels.get(key)) == Some(value);
    if !selector.iter().all(has_label) {
        let detail = "`selector` does not match template `labels`";
        errors.invalid(path.child("metadata.labels"), to_value(&labels), detail);
    }
    pod_validation::template(&mut errors, &path, template);
    validate_always_running(&mut errors, &path, template, "ReplicationController");
    errors.0
}

fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    workload::validate_status(new, &["observedGeneration"])
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    workload::row(object, print::labels(object.pointer("/spec/selector")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn controller() -> Value {
        let mut object = json!({
            "metadata": {"name": "rc"},
            "spec": {"replicas": 2, "template": {
                "metadata": {"labels": {"app": "x"}},
                "spec": {"containers": [{"name": "a", "image": "nginx:1"}]},
            }},
        });
        default(&mut object);
        object
    }

    #[test]
    fn labels_come_from_the_template() {
        let object = controller();
        assert_eq!(object["metadata"]["labels"], json!({"app": "x"}));
        assert_eq!(object["spec"]["selector"], json!({"app": "x"}));
        assert_eq!(validate(&object, None), []);
        assert_eq!(KIND.row(&object, 0)[7], "app=x");
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        for (pointer, value, expected) in [
            ("/selector", json!({}), "spec.selector: Required value"),
            ("/selector/app", json!("y"),
             "spec.template.metadata.labels: Invalid value: {\"app\":\"x\"}: `selector` does not \
              match template `labels`"),
            ("/selector/app", json!("-1"),
             "spec.template.metadata.labels: Invalid value: {\"app\":\"x\"}: `selector` does not \
              match template `labels`"),
            ("/replicas", json!(-1), "spec.replicas: Invalid value: -1: must be greater than or equal to 0"),
            ("/template", json!(null), "spec.template: Required value"),
            ("/template/spec/activeDeadlineSeconds", json!(5),
             "spec.template.spec.activeDeadlineSeconds: Forbidden: activeDeadlineSeconds in \
              ReplicationController is not Supported"),
        ] {
            let mut object = controller();
            let (parent, field) = pointer.rsplit_once('/').unwrap();
            object.pointer_mut(&format!("/spec{parent}")).unwrap()[field] = value;
            assert_eq!(validate(&object, None)[0].to_string(), expected);
        }
    }
}
