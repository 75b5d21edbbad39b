//! PodDisruptionBudget: validation and table columns (upstream `pkg/apis/policy`).
//!
//! The disruption controller counts the pods, and the API server handles evictions.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path, to_value};
use kontiki_apimachinery::json::{decode, int, list};
use kontiki_apimachinery::{conditions, label_selector, names};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::{Value, json};

use crate::pod_spec::workload::{validate_at_most_100_percent, validate_int_or_percent};
use crate::validation::{SPEC, decode_new, invalid_row};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "poddisruptionbudget",
    short_names: &["pdb"],
    subresources: &[Subresource::Status],
    columns: &[
        Column::NAME,
        Column::text("Min Available", "The number of pods that must stay available."),
        Column::text("Max Unavailable", "The number of pods that may be unavailable."),
        Column::integer("Allowed Disruptions", "The number of pods that may be evicted now."),
        Column::AGE,
    ],
    name_rule: names::path_segment,
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks { validate, validate_status, row, ..Hooks::NONE },
    ..BuiltIn::new::<PodDisruptionBudget>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<PodDisruptionBudgetSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    if spec.min_available.is_some() && spec.max_unavailable.is_some() {
        let detail = "minAvailable and maxUnavailable cannot be both set";
        errors.invalid(SPEC, to_value(&spec), detail);
    }
    for (field, threshold) in
        [("minAvailable", &spec.min_available), ("maxUnavailable", &spec.max_unavailable)]
    {
        if let Some(threshold) = threshold {
            validate_int_or_percent(&mut errors, SPEC.child(field), threshold);
            validate_at_most_100_percent(&mut errors, SPEC.child(field), threshold);
        }
    }
    label_selector::validate(&mut errors, &SPEC.child("selector"), spec.selector.as_ref());
    errors.one_of_if_set(
        SPEC.child("unhealthyPodEvictionPolicy"),
        spec.unhealthy_pod_eviction_policy.as_deref(),
        &["AlwaysAllow", "IfHealthyBudget"],
    );
    errors.0
}

fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let path = Path::root("status");
    conditions::validate(&mut errors, &path.child("conditions"), new, "/status/conditions");
    for field in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        errors.nonnegative(path.child(field), int(new, &format!("/status/{field}")));
    }
    errors.0
}

/// The condition that is true while the budget allows an eviction.
pub const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// Updates the `DisruptionAllowed` condition from `status.disruptionsAllowed`.
pub fn update_condition(budget: &mut Value, now: &str) {
    let (status, reason) = if int(budget, "/status/disruptionsAllowed") > 0 {
        ("True", "SufficientPods")
    } else {
        ("False", "InsufficientPods")
    };
    set_condition(budget, status, reason, "", now);
}

/// Sets the `DisruptionAllowed` condition. `lastTransitionTime` only changes with the status.
pub fn set_condition(budget: &mut Value, status: &str, reason: &str, message: &str, now: &str) {
    let generation = int(budget, "/status/observedGeneration");
    let mut condition = json!({
        "type": DISRUPTION_ALLOWED,
        "status": status,
        "reason": reason,
        "message": message,
        "observedGeneration": generation,
        "lastTransitionTime": now,
    });
    let mut conditions = list(budget, "/status/conditions").to_vec();
    match conditions.iter_mut().find(|existing| existing["type"] == DISRUPTION_ALLOWED) {
        Some(existing) => {
            if existing["status"] == *status {
                condition["lastTransitionTime"] = existing["lastTransitionTime"].clone();
            }
            *existing = condition;
        }
        None => conditions.push(condition),
    }
    budget["status"]["conditions"] = conditions.into();
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let Ok(spec) = decode::<PodDisruptionBudgetSpec>(object.get("spec")) else {
        return invalid_row(&KIND);
    };
    let threshold = |threshold: &Option<IntOrString>| match threshold {
        None => "N/A".to_owned(),
        Some(IntOrString::Int(number)) => number.to_string(),
        Some(IntOrString::String(text)) => text.clone(),
    };
    vec![
        threshold(&spec.min_available).into(),
        threshold(&spec.max_unavailable).into(),
        int(object, "/status/disruptionsAllowed").into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        for (spec, expected) in [
            (json!({"minAvailable": 1, "maxUnavailable": 1}),
             "spec: Invalid value: {\"maxUnavailable\":1,\"minAvailable\":1}: minAvailable and \
              maxUnavailable cannot be both set"),
            (json!({"minAvailable": -1}), "spec.minAvailable: Invalid value: -1: must be greater than or equal to 0"),
            (json!({"maxUnavailable": "101%"}), "spec.maxUnavailable: Invalid value: \"101%\": must not be greater than 100%"),
            (json!({"unhealthyPodEvictionPolicy": "Never"}),
             "spec.unhealthyPodEvictionPolicy: Unsupported value: \"Never\": supported values: \
              \"AlwaysAllow\", \"IfHealthyBudget\""),
        ] {
            let errors = validate(&json!({"spec": spec}), None);
            assert_eq!(errors[0].to_string(), expected);
        }
        let good = json!({"spec": {"minAvailable": "50%", "selector": {}}});
        assert_eq!(validate(&good, None), []);
    }

    #[test]
    fn invalid_status_is_rejected_and_row_shows_thresholds() {
        let budget = json!({"metadata": {"name": "b"}, "spec": {"maxUnavailable": "30%"},
            "status": {"disruptionsAllowed": -1, "conditions": [{"type": "X"}]}});
        let errors = validate_status(&budget, &budget);
        assert_eq!(errors.len(), 4, "{errors:?}");
        assert_eq!(KIND.row(&budget, 0)[1..4], [json!("N/A"), json!("30%"), json!(-1)]);
    }
}
