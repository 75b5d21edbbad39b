//! LimitRange: defaults, validation and table columns (upstream `ValidateLimitRange`).
//!
//! The LimitRanger admission plugin in `kontiki_policy` applies the ranges to pods and claims.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{LimitRange, LimitRangeItem, LimitRangeSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{ensure_object, items_mut, object_mut};
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_apimachinery::names;
use kontiki_apimachinery::pod::resources;
use kontiki_apimachinery::pod::resources::parse;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_scheme::kind::{BuiltIn, Hooks, Kind};
use serde_json::Value;

use crate::rbac::role;
use crate::validation::{SPEC, decode_new};

type ResourceList = BTreeMap<String, RawQuantity>;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "limitrange",
    short_names: &["limits"],
    columns: role::COLUMNS,
    create_on_update: true,
    hooks: Hooks { default, prepare_create, validate, row: role::row, ..Hooks::NONE },
    ..BuiltIn::new::<LimitRange>()
});

/// For containers, `default` falls back to `max`, and `defaultRequest` to `default` and then to
/// `min`.
fn default(object: &mut Value) {
    let spec = ensure_object(object_mut(object), "spec");
    for item in items_mut(spec, "limits") {
        if item.get("type").is_none_or(|kind| kind != "Container") {
            continue;
        }
        for (from, to) in
            [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")]
        {
            let amounts = item.get(from).and_then(Value::as_object).cloned();
            let target = ensure_object(item, to);
            for (name, amount) in amounts.into_iter().flatten() {
                target.entry(name).or_insert(amount);
            }
        }
        for field in ["default", "defaultRequest"] {
            if ensure_object(item, field).is_empty() {
                item.remove(field);
            }
        }
    }
}

/// Uses the UID as the name of a LimitRange that has none. Upstream does this only for this kind.
fn prepare_create(object: &mut Value) {
    let meta = Meta::new(object);
    if meta.name().is_empty() {
        let uid = meta.uid().to_owned();
        metadata_mut(object).insert("name".to_owned(), uid.into());
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<LimitRangeSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let mut seen = BTreeSet::new();
    for (path, item) in SPEC.child("limits").items(&spec.limits) {
        validate_limit_type(&mut errors, path.child("type"), &item.type_);
        if !seen.insert(item.type_.as_str()) {
            errors.duplicate(path.child("type"), item.type_.as_str());
        }
        validate_resource_names(&mut errors, &path, item);
        validate_amounts(&mut errors, &path, item);
    }
    errors.0
}

fn validate_limit_type(errors: &mut Errors, path: Path<'_>, name: &str) {
    let malformed = names::qualified_name(name);
    if !malformed.is_empty() {
        errors.invalid_each(path, name, malformed);
    } else if !name.contains('/') && !matches!(name, "Pod" | "Container" | "PersistentVolumeClaim")
    {
        let detail = "must be a standard limit type or fully qualified";
        errors.invalid(path, name, detail);
    }
}

fn validate_resource_names(errors: &mut Errors, path: &Path<'_>, item: &LimitRangeItem) {
    let is_pod = item.type_ == "Pod";
    let is_for_containers = matches!(item.type_.as_str(), "Pod" | "Container");
    for (field, amounts) in [
        ("max", &item.max),
        ("min", &item.min),
        ("default", &item.default),
        ("defaultRequest", &item.default_request),
        ("maxLimitRequestRatio", &item.max_limit_request_ratio),
    ] {
        let path = path.child(field);
        let names = amounts.iter().flatten().map(|(name, _)| name);
        if is_pod && field.starts_with("default") {
            if names.count() > 0 {
                errors.forbidden(path, "may not be specified when `type` is 'Pod'");
            }
            continue;
        }
        for name in names {
            if is_for_containers {
                resources::validate_container_name(errors, path.key(name), name);
            } else {
                resources::validate_name(errors, path.key(name), name);
            }
        }
    }
    let limits_storage = |amounts: &Option<ResourceList>| {
        amounts.as_ref().is_some_and(|amounts| amounts.contains_key("storage"))
    };
    if item.type_ == "PersistentVolumeClaim"
        && !limits_storage(&item.min)
        && !limits_storage(&item.max)
    {
        let detail =
            "either minimum or maximum storage value is required, but neither was provided";
        errors.required(path.child("limits"), detail);
    }
}

/// The quantities that a `LimitRangeItem` has for one resource.
struct Bounds {
    min: Option<Quantity>,
    max: Option<Quantity>,
    limit: Option<Quantity>,
    request: Option<Quantity>,
    max_ratio: Option<Quantity>,
}

fn validate_amounts(errors: &mut Errors, path: &Path<'_>, item: &LimitRangeItem) {
    let lists =
        [&item.max, &item.min, &item.default, &item.default_request, &item.max_limit_request_ratio];
    let names: BTreeSet<&String> = lists.into_iter().flatten().flat_map(BTreeMap::keys).collect();
    let is_pod = item.type_ == "Pod";
    for name in names {
        let get = |amounts: &Option<ResourceList>| parse(amounts.as_ref()?.get(name)?);
        let bounds = Bounds {
            min: get(&item.min),
            max: get(&item.max),
            limit: if is_pod { None } else { get(&item.default) },
            request: if is_pod { None } else { get(&item.default_request) },
            max_ratio: get(&item.max_limit_request_ratio),
        };
        validate_order(errors, path, name, &bounds);
        validate_ratio(errors, path, name, &bounds);
        if !resources::may_overcommit(name)
            && let (Some(limit), Some(request)) = (&bounds.limit, &bounds.request)
            && limit != request
        {
            let detail = format!(
                "default value {limit} must equal to defaultRequest value {request} in {name}"
            );
            let path = path.child("defaultRequest");
            errors.invalid(path.key(name), request.to_string(), detail);
        }
    }
}

/// Requires `min <= defaultRequest <= default <= max`.
fn validate_order(errors: &mut Errors, path: &Path<'_>, name: &str, bounds: &Bounds) {
    let min = ("min", bounds.min);
    let max = ("max", bounds.max);
    let limit = bounds.limit;
    let request = ("default request", bounds.request);
    // Each row also has whether the error shows the lower or the higher value, and the field to
    // report.
    for ((low_name, low), (high_name, high), shows_low, field) in [
        (min, max, true, "min"),
        (min, request, false, "defaultRequest"),
        (request, max, true, "defaultRequest"),
        (request, ("default limit", limit), true, "defaultRequest"),
        (min, ("default", limit), true, "default"),
        (("default", limit), max, false, "default"),
    ] {
        let (Some(low), Some(high)) = (low, high) else {
            continue;
        };
        if low > high {
            let shown = if shows_low { low } else { high };
            let detail = format!("{low_name} value {low} is greater than {high_name} value {high}");
            errors.invalid(path.child(field).key(name), shown.to_string(), detail);
        }
    }
}

fn validate_ratio(errors: &mut Errors, path: &Path<'_>, name: &str, bounds: &Bounds) {
    let Some(ratio) = &bounds.max_ratio else {
        return;
    };
    let path = path.child("maxLimitRequestRatio");
    let path = path.key(name);
    if to_f64(*ratio) < 1.0 {
        let detail = format!("ratio {ratio} is less than 1");
        errors.invalid(path, ratio.to_string(), detail);
    }
    if let (Some(min), Some(max)) = (&bounds.min, &bounds.max) {
        let max_ratio = to_f64(*max) / to_f64(*min);
        if to_f64(*ratio) > max_ratio {
            let detail = format!("ratio {ratio} is greater than max/min = {max_ratio:.6}");
            errors.invalid(path, ratio.to_string(), detail);
        }
    }
}

fn to_f64(amount: Quantity) -> f64 {
    amount.milli_value() as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_defaults_follow_from_bounds() {
        let mut object = json!({"spec": {"limits": [
            {"type": "Container", "max": {"cpu": "2"}, "min": {"cpu": "1", "memory": "1Gi"}},
            {"type": "Pod", "max": {"cpu": "2"}},
        ]}});
        default(&mut object);
        let limits = &object["spec"]["limits"];
        assert_eq!(limits[0]["default"], json!({"cpu": "2"}));
        assert_eq!(limits[0]["defaultRequest"], json!({"cpu": "2", "memory": "1Gi"}));
        assert_eq!(limits[1].get("default"), None);
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        for (item, expected) in [
            (json!({"type": "Node"}),
             "spec.limits[0].type: Invalid value: \"Node\": must be a standard limit type or \
              fully qualified"),
            (json!({"type": "Pod", "default": {"cpu": "1"}}),
             "spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'"),
            (json!({"type": "Container", "max": {"storage": "1"}}),
             "spec.limits[0].max[storage]: Invalid value: \"storage\": must be a standard \
              resource for containers"),
            (json!({"type": "PersistentVolumeClaim"}),
             "spec.limits[0].limits: Required value: either minimum or maximum storage value is \
              required, but neither was provided"),
            (json!({"type": "Pod", "min": {"cpu": "2"}, "max": {"cpu": "1"}}),
             "spec.limits[0].min[cpu]: Invalid value: \"2\": min value 2 is greater than max \
              value 1"),
            (json!({"type": "Container", "default": {"cpu": "3"}, "max": {"cpu": "1"}}),
             "spec.limits[0].default[cpu]: Invalid value: \"1\": default value 3 is greater than \
              max value 1"),
            (json!({"type": "Container", "default": {"cpu": "1"}, "defaultRequest": {"cpu": "2"}}),
             "spec.limits[0].defaultRequest[cpu]: Invalid value: \"2\": default request value 2 \
              is greater than default limit value 1"),
            (json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "500m"}}),
             "spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: \"500m\": ratio 500m is \
              less than 1"),
            (json!({"type": "Pod", "min": {"cpu": "1"}, "max": {"cpu": "2"},
                 "maxLimitRequestRatio": {"cpu": "3"}}),
             "spec.limits[0].maxLimitRequestRatio[cpu]: Invalid value: \"3\": ratio 3 is greater \
              than max/min = 2.000000"),
        ] {
            let errors = validate(&json!({"spec": {"limits": [item]}}), None);
            assert_eq!(errors[0].to_string(), expected);
        }
        let duplicated = json!({"spec": {"limits": [{"type": "Pod"}, {"type": "Pod"}]}});
        assert_eq!(
            validate(&duplicated, None)[0].to_string(),
            "spec.limits[1].type: Duplicate value: \"Pod\""
        );
    }

    #[test]
    fn row_shows_creation_time() {
        let object =
            json!({"metadata": {"name": "l", "creationTimestamp": "2026-01-01T00:00:00Z"}});
        assert_eq!(KIND.row(&object, 0), ["l", "2026-01-01T00:00:00Z"]);
    }
}
