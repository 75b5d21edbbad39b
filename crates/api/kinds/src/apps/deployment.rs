//! Deployment: defaults, validation and table columns (upstream `pkg/apis/apps`).

use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{
    default_if_empty, default_if_null, ensure_object, int, object_mut,
};
use kontiki_apimachinery::label_selector;
use kontiki_apimachinery::meta::{Meta, StatusMetadata, metadata_mut};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::pod_spec::workload::{is_zero, validate_at_most_100_percent, validate_int_or_percent};
use crate::pod_spec::{defaults, print, warnings, workload};
use crate::validation::{SPEC, decode_new, validate_immutable_in_spec};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "deployment",
    short_names: &["deploy"],
    categories: &["all"],
    subresources: &[Subresource::Scale, Subresource::Status],
    status_metadata: StatusMetadata::AllExcept(&["labels"]),
    columns: COLUMNS,
    row_fields: workload::ROW_FIELDS,
    validated_fields: &["/spec"],
    has_generation: true,
    status_resets: &[&["spec"], &["metadata", "labels"]],
    hooks: Hooks {
        default,
        prepare_update,
        validate,
        validate_status,
        warnings: |new, old| warnings::workload(new, old, "spec.template"),
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Deployment>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Ready", "Number of the pod with ready state"),
    Column::text("Up-to-date", "Number of pods that run the current template."),
    Column::text("Available", "Number of pods that have been ready for minReadySeconds."),
    Column::AGE,
    print::CONTAINERS,
    print::IMAGES,
    Column::wide_text("Selector", "Label selector for pods."),
];

fn default(object: &mut Value) {
    let spec = ensure_object(object_mut(object), "spec");
    default_if_null(spec, "replicas", 1);
    default_if_null(spec, "revisionHistoryLimit", 10);
    default_if_null(spec, "progressDeadlineSeconds", 600);
    let strategy = ensure_object(spec, "strategy");
    default_if_empty(strategy, "type", "RollingUpdate");
    if strategy["type"] == "RollingUpdate" {
        let rolling = ensure_object(strategy, "rollingUpdate");
        default_if_null(rolling, "maxUnavailable", "25%");
        default_if_null(rolling, "maxSurge", "25%");
    }
    defaults::workload_template(object);
}

/// Bumps the generation when annotations change, because they hold rollout parameters.
fn prepare_update(new: &mut Value, old: &Value) {
    let annotations = |object: &Value| {
        let mut pairs: Vec<(String, String)> = Meta::new(object)
            .annotations()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        pairs.sort_unstable();
        pairs
    };
    if annotations(new) != annotations(old) {
        let generation = Meta::new(old).generation() + 1;
        metadata_mut(new).insert("generation".to_owned(), generation.into());
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<DeploymentSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    errors.nonnegative_if_set(SPEC.child("replicas"), spec.replicas);
    let selector = workload::validate_selector(&mut errors, new);
    workload::validate_template(&mut errors, Some(&spec.template), selector.as_ref());
    validate_strategy(&mut errors, &SPEC.child("strategy"), &spec);
    errors.nonnegative_if_set(SPEC.child("minReadySeconds"), spec.min_ready_seconds);
    let path = SPEC.child("revisionHistoryLimit");
    errors.nonnegative_if_set(path, spec.revision_history_limit);
    if let Some(seconds) = spec.progress_deadline_seconds {
        let path = SPEC.child("progressDeadlineSeconds");
        errors.nonnegative(path, seconds);
        if seconds <= spec.min_ready_seconds.unwrap_or_default() {
            errors.invalid(path, seconds, "must be greater than minReadySeconds");
        }
    }
    if let Some(old) = old {
        validate_immutable_in_spec(&mut errors, new, old, "selector");
    }
    errors.0
}

fn validate_strategy(errors: &mut Errors, path: &Path<'_>, spec: &DeploymentSpec) {
    let Some(strategy) = &spec.strategy else {
        return;
    };
    let rolling_path = path.child("rollingUpdate");
    match (strategy.type_.or_empty(), &strategy.rolling_update) {
        ("Recreate", None) => {}
        ("Recreate", Some(_)) => {
            let detail = "may not be specified when strategy `type` is 'Recreate'";
            errors.forbidden(rolling_path, detail);
        }
        ("RollingUpdate", None) => {
            errors.required(rolling_path, "this should be defaulted and never be nil");
        }
        ("RollingUpdate", Some(rolling)) => {
            let zero = IntOrString::Int(0);
            let unavailable = rolling.max_unavailable.as_ref().unwrap_or(&zero);
            let surge = rolling.max_surge.as_ref().unwrap_or(&zero);
            let unavailable_path = rolling_path.child("maxUnavailable");
            validate_int_or_percent(errors, unavailable_path, unavailable);
            validate_int_or_percent(errors, rolling_path.child("maxSurge"), surge);
            if is_zero(unavailable) && is_zero(surge) {
                let detail = "may not be 0 when `maxSurge` is 0";
                errors.invalid(unavailable_path, to_value(unavailable), detail);
            }
            validate_at_most_100_percent(errors, unavailable_path, unavailable);
        }
        _ => errors.not_supported(*path, to_value(strategy), &["Recreate", "RollingUpdate"]),
    }
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    workload::validate_counts(
        &mut errors,
        new,
        &["updatedReplicas", "readyReplicas", "availableReplicas"],
        &["unavailableReplicas", "observedGeneration", "terminatingReplicas", "collisionCount"],
    );
    workload::validate_collision_count(&mut errors, new, old);
    errors.0
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let count = |pointer: &str| int(object, pointer);
    let [names, images] = print::container_cells(object, "/spec/template");
    vec![
        format!("{}/{}", count("/status/readyReplicas"), count("/spec/replicas")).into(),
        count("/status/updatedReplicas").into(),
        count("/status/availableReplicas").into(),
        names,
        images,
        label_selector::format_at(object, "/spec/selector").into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    fn web() -> Value {
        let mut object = json!({
            "metadata": {"name": "web"},
            "spec": {
                "selector": {"matchLabels": {"app": "web"}},
                "template": {
                    "metadata": {"labels": {"app": "web"}},
                    "spec": {"containers": [{"name": "web", "image": "nginx"}]},
                },
            },
        });
        default(&mut object);
        object
    }

    #[test]
    fn defaults_match_upstream() {
        let object = web();
        assert_eq!(object["spec"]["replicas"], 1);
        assert_eq!(
            object["spec"]["strategy"],
            json!({"type": "RollingUpdate", "rollingUpdate": {
                "maxUnavailable": "25%", "maxSurge": "25%",
            }})
        );
        assert_eq!(object["spec"]["progressDeadlineSeconds"], 600);
        assert_eq!(object["spec"]["template"]["spec"]["restartPolicy"], "Always");
        assert!(validate(&object, None).is_empty());
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let labels = "`selector` does not match template `labels`";
        for (pointer, value, expected) in [
            ("/replicas", json!(-1), "spec.replicas: Invalid value: -1: must be greater than or equal to 0"),
            ("/selector", json!(null), "spec.selector: Required value"),
            ("/selector/matchLabels/app", json!("x"),
             &format!(
                 "spec.template.metadata.labels: Invalid value: {{\"app\":\"web\"}}: {labels}"
             )),
            ("/template/spec/restartPolicy", json!("Never"),
             "spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \
              \"Always\""),
            ("/strategy/rollingUpdate/maxUnavailable", json!("101%"),
             "spec.strategy.rollingUpdate.maxUnavailable: Invalid value: \"101%\": must not be \
              greater than 100%"),
            ("/strategy/type", json!("Recreate"),
             "spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` \
              is 'Recreate'"),
            ("/progressDeadlineSeconds", json!(0),
             "spec.progressDeadlineSeconds: Invalid value: 0: must be greater than minReadySeconds"),
            ("/template/spec/containers", json!([]), "spec.template.spec.containers: Required value"),
        ] {
            let mut object = web();
            *object.pointer_mut(&format!("/spec{pointer}")).unwrap() = value;
            let errors = texts(&validate(&object, None));
            assert_eq!(errors[0], expected);
        }
    }

    #[test]
    fn selector_is_immutable_and_annotations_bump_generation() {
        let old = web();
        let mut new = web();
        new["spec"]["selector"]["matchLabels"]["x"] = json!("y");
        new["spec"]["template"]["metadata"]["labels"]["x"] = json!("y");
        let errors = validate(&new, Some(&old));
        assert_eq!(
            errors[0].to_string(),
            "spec.selector: Invalid value: {\"matchLabels\":{\"app\":\"web\",\"x\":\"y\"}}: field is \
             immutable"
        );
        let mut new = old.clone();
        new["metadata"]["annotations"] = json!({"a": "b"});
        KIND.prepare_update(&mut new, &old);
        assert_eq!(new["metadata"]["generation"], 1);
    }
}
