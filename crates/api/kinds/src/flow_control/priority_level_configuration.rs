//! PriorityLevelConfiguration (upstream `ValidatePriorityLevelConfiguration`).

use k8s_openapi::api::flowcontrol::v1::{
    LimitResponse, LimitedPriorityLevelConfiguration, PriorityLevelConfiguration,
    PriorityLevelConfigurationSpec, QueuingConfiguration,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{
    child_mut, decode, default_if_null, default_if_zero, ensure_object, object_mut, semantic_eq,
};
use kontiki_apimachinery::meta::{Meta, StatusMetadata};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use super::flow_schema::{validate_conditions, validate_status};
use crate::flow_control::bootstrap;
use crate::flow_control::bootstrap::EXEMPT;
use crate::validation::{SPEC, decode_new, invalid_row};

const MAX_QUEUES: i32 = 10_000_000;
/// The hash bits available to shuffle sharding.
const MAX_HASH_BITS: f64 = 60.0;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "prioritylevelconfiguration",
    namespaced: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::text(
            "Type",
            "`type` indicates whether this priority level is subject to limitation on request execution.",
        ),
        Column::text(
            "NominalConcurrencyShares",
            "The number of execution seats nominally reserved for this priority level, as shares.",
        ),
        Column::text("Queues", "`queues` is the number of queues for this priority level."),
        Column::text(
            "HandSize",
            "`handSize` is a small positive number that configures the shuffle sharding of requests into queues.",
        ),
        Column::text(
            "QueueLengthLimit",
            "`queueLengthLimit` is the maximum number of requests allowed to be waiting in a given queue of this \
             priority level at a time; excess requests are rejected.",
        ),
        Column::AGE,
    ],
    has_generation: true,
    hooks: Hooks { default, validate, validate_status, row, ..Hooks::NONE },
    ..BuiltIn::new::<PriorityLevelConfiguration>()
});

fn default(level: &mut Value) {
    let spec = ensure_object(object_mut(level), "spec");
    if spec.get("type").and_then(Value::as_str) == Some("Exempt") {
        ensure_object(spec, "exempt");
    }
    if let Some(exempt) = child_mut(spec, "exempt") {
        default_if_null(exempt, "nominalConcurrencyShares", 0);
        default_if_null(exempt, "lendablePercent", 0);
    }
    let Some(limited) = child_mut(spec, "limited") else {
        return;
    };
    default_if_null(limited, "nominalConcurrencyShares", 30);
    default_if_null(limited, "lendablePercent", 0);
    let response = child_mut(limited, "limitResponse");
    if let Some(queuing) = response.and_then(|response| child_mut(response, "queuing")) {
        default_if_zero(queuing, "handSize", 8);
        default_if_zero(queuing, "queues", 64);
        default_if_zero(queuing, "queueLengthLimit", 50);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let name = Meta::new(new).name();
    let Some(spec) = decode_new::<PriorityLevelConfigurationSpec>(&mut errors, new, old, "/spec")
    else {
        return errors.0;
    };
    let kind = spec.type_.as_str();
    if (name == EXEMPT) != (kind == "Exempt") {
        let detail = "type must be 'Exempt' if and only if name is 'exempt'";
        errors.invalid(SPEC.child("type"), kind, detail);
    }
    let exempt_path = SPEC.child("exempt");
    let limited_path = SPEC.child("limited");
    match kind {
        "Exempt" => {
            if spec.limited.is_some() {
                errors.forbidden(limited_path, "must be nil if the type is not Limited");
            }
            match &spec.exempt {
                None => errors.required(exempt_path, "must not be empty when type is Exempt"),
                Some(exempt) => {
                    validate_shares(&mut errors, &exempt_path, exempt.nominal_concurrency_shares);
                    validate_lendable_percent(&mut errors, &exempt_path, exempt.lendable_percent);
                }
            }
        }
        "Limited" => {
            if spec.exempt.is_some() {
                errors.forbidden(exempt_path, "must be nil if the type is Limited");
            }
            match &spec.limited {
                None => errors.required(limited_path, "must not be empty when type is Limited"),
                Some(value) => validate_limited(&mut errors, &limited_path, value),
            }
        }
        other => errors.not_supported(SPEC.child("type"), other, &["Exempt", "Limited"]),
    }
    validate_mandatory_spec(&mut errors, name, new);
    validate_conditions(&mut errors, new);
    errors.0
}

/// The spec of a mandatory level is fixed, except for `spec.exempt` of the exempt level.
fn validate_mandatory_spec(errors: &mut Errors, name: &str, new: &Value) {
    let Some(fixed) = bootstrap::mandatory_priority_level(name) else {
        return;
    };
    let mut specified = new["spec"].clone();
    let mut detail = format!("spec of '{name}' must equal the fixed value");
    if name == EXEMPT {
        specified["exempt"] = fixed["exempt"].clone();
        detail =
            format!("spec of '{name}' except the 'spec.exempt' field must equal the fixed value");
    }
    if !semantic_eq(&specified, &fixed) {
        errors.invalid(SPEC, new["spec"].clone(), detail);
    }
}

fn validate_shares(errors: &mut Errors, path: &Path<'_>, shares: Option<i32>) {
    if let Some(shares) = shares.filter(|shares| *shares < 0) {
        let path = path.child("nominalConcurrencyShares");
        errors.invalid(path, shares, "must be a non-negative integer");
    }
}

fn validate_lendable_percent(errors: &mut Errors, path: &Path<'_>, percent: Option<i32>) {
    if let Some(percent) = percent.filter(|percent| !(0..=100).contains(percent)) {
        let path = path.child("lendablePercent");
        errors.invalid(path, percent, "must be between 0 and 100, inclusive");
    }
}

fn validate_limited(
    errors: &mut Errors,
    path: &Path<'_>,
    limited: &LimitedPriorityLevelConfiguration,
) {
    validate_shares(errors, path, limited.nominal_concurrency_shares);
    let response = &limited.limit_response;
    validate_limit_response(errors, &path.child("limitResponse"), response);
    validate_lendable_percent(errors, path, limited.lendable_percent);
    if let Some(percent) = limited.borrowing_limit_percent.filter(|percent| *percent < 0) {
        let detail = "if specified, must be a non-negative integer";
        errors.invalid(path.child("borrowingLimitPercent"), percent, detail);
    }
}

fn validate_limit_response(errors: &mut Errors, path: &Path<'_>, response: &LimitResponse) {
    let queuing_path = path.child("queuing");
    match (response.type_.as_str(), &response.queuing) {
        ("Reject", Some(_)) => {
            let detail = "must be nil if limited.limitResponse.type is not Limited";
            errors.forbidden(queuing_path, detail);
        }
        ("Reject", None) => {}
        ("Queue", None) => {
            let detail = "must not be empty if limited.limitResponse.type is Limited";
            errors.required(queuing_path, detail);
        }
        ("Queue", Some(value)) => validate_queuing(errors, &queuing_path, value),
        (other, _) => errors.not_supported(path.child("type"), other, &["Queue", "Reject"]),
    }
}

fn validate_queuing(errors: &mut Errors, path: &Path<'_>, queuing: &QueuingConfiguration) {
    const POSITIVE: &str = "must be positive";
    let length = queuing.queue_length_limit.unwrap_or_default();
    if length <= 0 {
        errors.invalid(path.child("queueLengthLimit"), length, POSITIVE);
    }
    let queues = queuing.queues.unwrap_or_default();
    if queues <= 0 {
        errors.invalid(path.child("queues"), queues, POSITIVE);
    } else if queues > MAX_QUEUES {
        let detail = format!("must not be greater than {MAX_QUEUES}");
        errors.invalid(path.child("queues"), queues, detail);
    }
    let hand = queuing.hand_size.unwrap_or_default();
    let hand_path = path.child("handSize");
    let entropy_bits = (f64::from(queues.max(1)).log2() * f64::from(hand)).ceil();
    if hand <= 0 {
        errors.invalid(hand_path, hand, POSITIVE);
    } else if hand > queues {
        let detail = format!("should not be greater than queues ({queues})");
        errors.invalid(hand_path, hand, detail);
    } else if entropy_bits > MAX_HASH_BITS {
        let detail = format!(
            "required entropy bits of deckSize {queues} and handSize {hand} should not be greater than {MAX_HASH_BITS}"
        );
        errors.invalid(hand_path, hand, detail);
    }
}

fn row(level: &Value, _: u64) -> Vec<Value> {
    let Ok(spec) = decode::<PriorityLevelConfigurationSpec>(level.get("spec")) else {
        return invalid_row(&KIND);
    };
    let limited = spec.limited.unwrap_or_default();
    let queuing = limited.limit_response.queuing.unwrap_or_default();
    let number = |number: Option<i32>| number.map_or_else(|| "<none>".into(), Value::from);
    vec![
        spec.type_.into(),
        number(limited.nominal_concurrency_shares),
        number(queuing.queues),
        number(queuing.hand_size),
        number(queuing.queue_length_limit),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, created};

    fn level() -> Value {
        json!({"spec": {"type": "Limited", "limited": {
            "limitResponse": {"type": "Queue", "queuing": {}},
        }}})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        const QUEUING: &str = "/spec/limited/limitResponse/queuing";
        check_creates(&KIND, &level(), &[
            ("/spec/type", json!("Exempt"),
             "spec.type: Invalid value: \"Exempt\": type must be 'Exempt' if and only if name is 'exempt'"),
            ("/spec/type", json!("Wild"),
             "spec.type: Unsupported value: \"Wild\": supported values: \"Exempt\", \"Limited\""),
            ("/spec/limited", Value::Null, "spec.limited: Required value: must not be empty when type is Limited"),
            ("/spec/limited/nominalConcurrencyShares", json!(-1),
             "spec.limited.nominalConcurrencyShares: Invalid value: -1: must be a non-negative integer"),
            ("/spec/limited/lendablePercent", json!(101),
             "spec.limited.lendablePercent: Invalid value: 101: must be between 0 and 100, inclusive"),
            ("/spec/limited/limitResponse/type", json!("Reject"),
             "spec.limited.limitResponse.queuing: Forbidden: must be nil if limited.limitResponse.type is not \
              Limited"),
            (&format!("{QUEUING}/queues"), json!(7),
             "spec.limited.limitResponse.queuing.handSize: Invalid value: 8: should not be greater than queues \
              (7)"),
            (&format!("{QUEUING}/handSize"), json!(11),
             "spec.limited.limitResponse.queuing.handSize: Invalid value: 11: required entropy bits of deckSize \
              64 and handSize 11 should not be greater than 60"),
        ]);
    }

    #[test]
    fn the_mandatory_levels_are_fixed() {
        let mut exempt =
            created(&KIND, &json!({"metadata": {"name": "exempt"}, "spec": {"type": "Exempt"}}));
        assert_eq!(KIND.validate(&exempt, None), []);
        exempt["spec"]["exempt"]["lendablePercent"] = json!(50);
        assert_eq!(KIND.validate(&exempt, None), []);
        let mut other = level();
        other["metadata"] = json!({"name": "catch-all"});
        let errors = KIND.validate(&created(&KIND, &other), None);
        let text = errors[0].to_string();
        assert!(text.ends_with("spec of 'catch-all' must equal the fixed value"), "{text}");
    }

    #[test]
    fn row_shows_limits() {
        let level = created(&KIND, &level());
        assert_eq!(
            KIND.row(&level, 0)[1..6],
            [json!("Limited"), json!(30), json!(64), json!(8), json!(50)]
        );
        let exempt = json!({"metadata": {"name": "exempt"}, "spec": {"type": "Exempt"}});
        assert_eq!(KIND.row(&exempt, 0)[2], "<none>");
    }
}
