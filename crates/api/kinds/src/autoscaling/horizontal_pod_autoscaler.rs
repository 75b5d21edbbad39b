//! HorizontalPodAutoscaler: defaults and table columns. `autoscaling/v2` is the storage version;
//! `v1` converts to and from it.

mod cell;
pub mod v1;
mod validate;

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use kontiki_apimachinery::json::{
    Fields, child_mut, default_if_null, ensure_object, int, object_mut, text,
};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::{Value, json};

use crate::validation::is_empty_list;

/// HorizontalPodAutoscaler, `autoscaling/v2`.
pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "horizontalpodautoscaler",
    short_names: &["hpa"],
    categories: &["all"],
    subresources: &[Subresource::Status],
    columns: COLUMNS,
    hooks: HOOKS,
    other_versions: &[&v1::KIND],
    ..BuiltIn::new::<HorizontalPodAutoscaler>()
});

const HOOKS: Hooks = Hooks {
    default,
    validate: validate::validate,
    validate_status: validate::validate_status,
    row,
    ..Hooks::NONE
};

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Reference", "The kind and name of the scale target."),
    Column::text("Targets", "Each metric's current value and its target."),
    Column::text("MinPods", "The minimum number of replicas."),
    Column::text("MaxPods", "The maximum number of replicas."),
    Column::text("Replicas", "The last observed number of replicas."),
    Column::AGE,
];

/// The target CPU utilization in percent if the spec has no metrics.
const DEFAULT_CPU_UTILIZATION: i64 = 80;

fn default(object: &mut Value) {
    let spec = ensure_object(object_mut(object), "spec");
    default_if_null(spec, "minReplicas", 1);
    if is_empty_list(spec, "metrics") {
        spec.insert("metrics".to_owned(), json!([default_metric()]));
    }
    if let Some(behavior) = child_mut(spec, "behavior") {
        let scale_up_policies = json!([
            {"type": "Pods", "value": 4, "periodSeconds": 15},
            {"type": "Percent", "value": 100, "periodSeconds": 15},
        ]);
        let up = ensure_object(behavior, "scaleUp");
        default_if_null(up, "stabilizationWindowSeconds", 0);
        default_scaling_rules(up, scale_up_policies);
        // The scale-down stabilization window gets no default here: it is a setting of the
        // controller.
        let scale_down_policies = json!([{"type": "Percent", "value": 100, "periodSeconds": 15}]);
        default_scaling_rules(ensure_object(behavior, "scaleDown"), scale_down_policies);
    }
}

fn default_scaling_rules(rules: &mut Fields, policies: Value) {
    default_if_null(rules, "selectPolicy", "Max");
    default_if_null(rules, "policies", policies);
}

fn default_metric() -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "target": {
        "type": "Utilization", "averageUtilization": DEFAULT_CPU_UTILIZATION,
    }}})
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let reference = format!(
        "{}/{}",
        text(object, "/spec/scaleTargetRef/kind"),
        text(object, "/spec/scaleTargetRef/name")
    );
    let min = object.pointer("/spec/minReplicas").and_then(Value::as_i64);
    vec![
        reference.into(),
        cell::targets(object).into(),
        min.map_or("<unset>".to_owned(), |min| min.to_string()).into(),
        int(object, "/spec/maxReplicas").into(),
        int(object, "/status/currentReplicas").into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_match_upstream() {
        let mut object = json!({"spec": {"maxReplicas": 3, "behavior": {
            "scaleUp": {"policies": []}, "scaleDown": {"stabilizationWindowSeconds": 60},
        }}});
        default(&mut object);
        assert_eq!(
            object["spec"],
            json!({
                "minReplicas": 1,
                "maxReplicas": 3,
                "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": {
                    "type": "Utilization", "averageUtilization": 80,
                }}}],
                "behavior": {
                    "scaleUp": {
                        "policies": [], "selectPolicy": "Max", "stabilizationWindowSeconds": 0,
                    },
                    "scaleDown": {
                        "policies": [{"type": "Percent", "value": 100, "periodSeconds": 15}],
                        "selectPolicy": "Max",
                        "stabilizationWindowSeconds": 60,
                    },
                },
            })
        );
    }

    #[test]
    fn row_shows_targets() {
        let object = json!({
            "metadata": {"name": "web"},
            "spec": {
                "scaleTargetRef": {"kind": "Deployment", "name": "web"},
                "maxReplicas": 5,
                "metrics": [
                    {"type": "Resource", "resource": {"name": "cpu",
                        "target": {"type": "Utilization", "averageUtilization": 50}}},
                    {"type": "Pods", "pods": {"metric": {"name": "rps"},
                        "target": {"type": "AverageValue", "averageValue": "10"}}},
                    {"type": "Object", "object": {"target": {"type": "Value", "value": "1"}}},
                ],
            },
            "status": {"currentReplicas": 2, "currentMetrics": [
                {"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 7}}},
            ]},
        });
        let cells = KIND.row(&object, 0);
        assert_eq!(
            cells[1..6],
            [
                json!("Deployment/web"),
                json!("cpu: 7%/50%, <unknown>/10 + 1 more..."),
                json!("<unset>"),
                json!(5),
                json!(2),
            ]
        );
    }
}
