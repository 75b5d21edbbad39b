//! DaemonSet: defaults, validation and table columns (upstream `pkg/apis/apps`).

use k8s_openapi::api::apps::v1::{
    DaemonSet, DaemonSetSpec, DaemonSetUpdateStrategy, RollingUpdateDaemonSet,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{
    default_if_empty, default_if_null, ensure_object, int, object_mut,
};
use kontiki_apimachinery::label_selector;
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::pod_spec::workload::{
    is_zero, validate_always_running, validate_at_most_100_percent, validate_int_or_percent,
};
use crate::pod_spec::{defaults, print, validate as pod_validation, warnings, workload};
use crate::validation::{SPEC, decode_new, deep_equal, validate_immutable_in_spec};

/// Counts changes of the template. Replaces `spec.templateGeneration` of `extensions/v1beta1`.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "daemonset",
    short_names: &["ds"],
    categories: &["all"],
    subresources: &[Subresource::Status],
    columns: COLUMNS,
    row_fields: workload::ROW_FIELDS,
    validated_fields: &["/spec"],
    has_generation: true,
    hooks: Hooks {
        default,
        prepare_create: |object| {
            let first = template_generation(object).max(1);
            set_template_generation(object, first);
        },
        prepare_update,
        validate,
        validate_status,
        warnings: |new, old| warnings::template(new, old, "spec.template"),
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<DaemonSet>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::integer("Desired", "The number of nodes that should run the daemon pod."),
    Column::integer("Current", "The number of nodes that run at least one daemon pod and should."),
    Column::integer("Ready", "The number of nodes whose daemon pod is ready."),
    Column::integer(
        "Up-to-date",
        "The number of nodes whose daemon pod runs the current template.",
    ),
    Column::integer(
        "Available",
        "The number of nodes whose daemon pod has been ready for minReadySeconds.",
    ),
    Column::text("Node Selector", "The labels of the nodes that run the pod."),
    Column::AGE,
    print::CONTAINERS,
    print::IMAGES,
    Column::wide_text("Selector", "Label selector for pods."),
];

fn default(object: &mut Value) {
    // Upstream's conversion adds the template generation annotation before managed fields are
    // recorded, so the request's field manager owns it.
    set_template_generation(object, template_generation(object));
    let spec = ensure_object(object_mut(object), "spec");
    let strategy = ensure_object(spec, "updateStrategy");
    default_if_empty(strategy, "type", "RollingUpdate");
    if strategy["type"] == "RollingUpdate" {
        let rolling = ensure_object(strategy, "rollingUpdate");
        default_if_null(rolling, "maxUnavailable", 1);
        default_if_null(rolling, "maxSurge", 0);
    }
    default_if_null(spec, "revisionHistoryLimit", 10);
    defaults::workload_template(object);
}

fn template_generation(object: &Value) -> i64 {
    let annotation = Meta::new(object).annotation(TEMPLATE_GENERATION);
    annotation.and_then(|text| text.parse().ok()).unwrap_or_default()
}

fn set_template_generation(object: &mut Value, generation: i64) {
    let annotations = ensure_object(metadata_mut(object), "annotations");
    annotations.insert(TEMPLATE_GENERATION.to_owned(), generation.to_string().into());
}

fn prepare_update(new: &mut Value, old: &Value) {
    let changed = !deep_equal(&new["spec"]["template"], &old["spec"]["template"]);
    set_template_generation(new, template_generation(old) + i64::from(changed));
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<DaemonSetSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let selector_path = SPEC.child("selector");
    let template_path = SPEC.child("template");
    let specified = new.pointer("/spec/selector");
    let selector = specified.filter(|selector| !selector.is_null()).map(|_| &spec.selector);
    label_selector::validate(&mut errors, &selector_path, selector);
    workload::validate_template_matches(&mut errors, &template_path, &spec.template, selector);
    if let Some(selector) = selector.filter(|selector| label_selector::is_empty(selector)) {
        let detail = "empty selector is invalid for daemonset";
        errors.invalid(selector_path, to_value(selector), detail);
    }
    pod_validation::template(&mut errors, &template_path, &spec.template);
    validate_always_running(&mut errors, &template_path, &spec.template, "DaemonSet");
    errors.nonnegative_if_set(SPEC.child("minReadySeconds"), spec.min_ready_seconds);
    let empty = DaemonSetUpdateStrategy::default();
    let strategy = spec.update_strategy.as_ref().unwrap_or(&empty);
    validate_update_strategy(&mut errors, &SPEC.child("updateStrategy"), strategy);
    let path = SPEC.child("revisionHistoryLimit");
    errors.nonnegative_if_set(path, spec.revision_history_limit);
    if let Some(old) = old {
        validate_immutable_in_spec(&mut errors, new, old, "selector");
    }
    errors.0
}

fn validate_update_strategy(
    errors: &mut Errors,
    path: &Path<'_>,
    strategy: &DaemonSetUpdateStrategy,
) {
    let rolling_path = path.child("rollingUpdate");
    match (strategy.type_.or_empty(), &strategy.rolling_update) {
        ("OnDelete", _) => {}
        ("RollingUpdate", None) => errors.required(rolling_path, ""),
        ("RollingUpdate", Some(rolling)) => validate_rolling_update(errors, &rolling_path, rolling),
        _ => errors.not_supported(*path, to_value(strategy), &["OnDelete", "RollingUpdate"]),
    }
}

fn validate_rolling_update(errors: &mut Errors, path: &Path<'_>, rolling: &RollingUpdateDaemonSet) {
    let zero = IntOrString::Int(0);
    let unavailable = rolling.max_unavailable.as_ref().unwrap_or(&zero);
    let surge = rolling.max_surge.as_ref().unwrap_or(&zero);
    let unavailable_path = path.child("maxUnavailable");
    let surge_path = path.child("maxSurge");
    validate_int_or_percent(errors, unavailable_path, unavailable);
    validate_int_or_percent(errors, surge_path, surge);
    validate_at_most_100_percent(errors, unavailable_path, unavailable);
    validate_at_most_100_percent(errors, surge_path, surge);
    match (is_zero(unavailable), is_zero(surge)) {
        (false, false) => {
            let detail = "may not be set when maxUnavailable is non-zero";
            errors.invalid(surge_path, to_value(surge), detail);
        }
        (true, true) => errors.required(unavailable_path, "cannot be 0 when maxSurge is 0"),
        _ => {}
    }
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root("status");
    for field in [
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ] {
        errors.nonnegative(path.child(field), int(new, &format!("/status/{field}")));
    }
    workload::validate_collision_count(&mut errors, new, old);
    errors.0
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let count = |field: &str| int(object, &format!("/status/{field}")).into();
    let [names, images] = print::container_cells(object, "/spec/template");
    let nodes = object.pointer("/spec/template/spec/nodeSelector");
    vec![
        count("desiredNumberScheduled"),
        count("currentNumberScheduled"),
        count("numberReady"),
        count("updatedNumberScheduled"),
        count("numberAvailable"),
        print::labels(nodes).into(),
        names,
        images,
        label_selector::format_at(object, "/spec/selector").into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn daemon() -> Value {
        let mut object = json!({
            "metadata": {"name": "d"},
            "spec": {
                "selector": {"matchLabels": {"app": "d"}},
                "template": {
                    "metadata": {"labels": {"app": "d"}},
                    "spec": {
                        "nodeSelector": {"disk": "ssd"},
                        "containers": [{"name": "d", "image": "nginx:1"}],
                    },
                },
            },
        });
        default(&mut object);
        object
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        assert_eq!(validate(&daemon(), None), []);
        for (pointer, value, expected) in [
            ("/updateStrategy", json!({"type": "Odd"}),
             "spec.updateStrategy: Unsupported value: {\"type\":\"Odd\"}: supported values: \
              \"OnDelete\", \"RollingUpdate\""),
            ("/updateStrategy/rollingUpdate", json!(null), "spec.updateStrategy.rollingUpdate: Required value"),
            ("/updateStrategy/rollingUpdate/maxSurge", json!("10%"),
             "spec.updateStrategy.rollingUpdate.maxSurge: Invalid value: \"10%\": may not be set \
              when maxUnavailable is non-zero"),
            ("/updateStrategy/rollingUpdate/maxUnavailable", json!(0),
             "spec.updateStrategy.rollingUpdate.maxUnavailable: Required value: cannot be 0 when \
              maxSurge is 0"),
            ("/selector", json!({}), "spec.selector: Invalid value: {}: empty selector is invalid for daemonset"),
            ("/template/spec/restartPolicy", json!("OnFailure"),
             "spec.template.spec.restartPolicy: Unsupported value: \"OnFailure\": supported \
              values: \"Always\""),
            ("/revisionHistoryLimit", json!(-1),
             "spec.revisionHistoryLimit: Invalid value: -1: must be greater than or equal to 0"),
        ] {
            let mut object = daemon();
            *object.pointer_mut(&format!("/spec{pointer}")).unwrap() = value;
            assert_eq!(validate(&object, None)[0].to_string(), expected);
        }
    }

    #[test]
    fn template_change_bumps_template_generation() {
        let mut old = daemon();
        KIND.prepare_create(&mut old);
        let generation = |object: &Value| {
            let annotations = &object["metadata"]["annotations"];
            annotations[TEMPLATE_GENERATION].as_str().unwrap().to_owned()
        };
        assert_eq!(generation(&old), "1");
        let mut new = old.clone();
        new["spec"]["minReadySeconds"] = json!(3);
        KIND.prepare_update(&mut new, &old);
        assert_eq!(generation(&new), "1");
        assert_eq!(new["metadata"]["generation"], 2);
        new["spec"]["template"]["spec"]["nodeSelector"] = json!({});
        new["metadata"]["annotations"] = json!({});
        KIND.prepare_update(&mut new, &old);
        assert_eq!(generation(&new), "2");
    }

    #[test]
    fn selector_is_immutable_and_row_shows_counts() {
        let old = daemon();
        let mut new = daemon();
        new["spec"]["selector"]["matchLabels"] = json!({"app": "d", "x": "y"});
        new["spec"]["template"]["metadata"]["labels"] = json!({"app": "d", "x": "y"});
        assert_eq!(
            validate(&new, Some(&old))[0].to_string(),
            "spec.selector: Invalid value: {\"matchLabels\":{\"app\":\"d\",\"x\":\"y\"}}: field is \
             immutable"
        );
        new["status"] = json!({"desiredNumberScheduled": 3, "numberReady": 2});
        let cells = KIND.row(&new, 0);
        assert_eq!(cells[1..4], [json!(3), json!(0), json!(2)]);
        assert_eq!(cells[6], "disk=ssd");
    }
}
