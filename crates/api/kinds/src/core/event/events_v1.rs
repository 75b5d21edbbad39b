//! Event of `events.k8s.io/v1`: the stored event of the core group with other field names and
//! stricter validation.

use k8s_openapi::api::events::v1::Event;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{default_if_null, int, object_mut, text};
use kontiki_apimachinery::{meta, names, time};
use kontiki_scheme::kind::{BuiltIn, Conversion, Hooks, Kind};
use serde_json::Value;

use super::{COLUMNS, HOOKS};
use crate::validation::validate_immutable;

/// Event of `events.k8s.io/v1`.
pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "event",
    short_names: &["ev"],
    columns: COLUMNS,
    selectable: &[
        "regarding.kind",
        "regarding.namespace",
        "regarding.name",
        "regarding.uid",
        "regarding.apiVersion",
        "regarding.resourceVersion",
        "regarding.fieldPath",
        "reason",
        "reportingController",
        "type",
    ],
    name_rule: names::path_segment,
    create_on_update: true,
    hooks: Hooks { validate, ..HOOKS },
    conversion: Some(Conversion {
        stored: &super::KIND,
        from_stored,
        to_stored,
        fields: &[
            ("regarding.kind", "involvedObject.kind"),
            ("regarding.namespace", "involvedObject.namespace"),
            ("regarding.name", "involvedObject.name"),
            ("regarding.uid", "involvedObject.uid"),
            ("regarding.apiVersion", "involvedObject.apiVersion"),
            ("regarding.resourceVersion", "involvedObject.resourceVersion"),
            ("regarding.fieldPath", "involvedObject.fieldPath"),
            ("reportingController", "reportingComponent"),
        ],
    }),
    ..BuiltIn::new::<Event>()
});

/// Renamed fields: (name in this version, stored name).
const RENAMED: &[(&str, &str)] = &[
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];

/// Go's zero time. An event of the core group needs no `eventTime`, but typed clients of this
/// version reject null.
const NO_EVENT_TIME: &str = "0001-01-01T00:00:00.000000Z";

fn from_stored(object: &mut Value) {
    let fields = object_mut(object);
    default_if_null(fields, "eventTime", NO_EVENT_TIME);
    for (served, stored) in RENAMED {
        if let Some(value) = fields.remove(*stored) {
            fields.insert((*served).to_owned(), value);
        }
    }
}

fn to_stored(object: &mut Value) {
    let fields = object_mut(object);
    if let Some(time) = (fields.get_mut("eventTime")).filter(|time| **time == NO_EVENT_TIME) {
        *time = Value::Null;
    }
    for (served, stored) in RENAMED {
        if let Some(value) = fields.remove(*served) {
            fields.insert((*stored).to_owned(), value);
        }
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors((super::HOOKS.validate)(new, old));
    match old {
        None => validate_create(&mut errors, new),
        Some(old) => validate_update(&mut errors, new, old),
    }
    errors.0
}

fn validate_create(errors: &mut Errors, new: &Value) {
    errors.0.extend(meta::validate(new, true, names::name_is_dns_subdomain));
    validate_series(errors, new);
    if text(new, "/eventTime").is_empty() {
        errors.required(Path::root("eventTime"), "");
    }
    let kind = text(new, "/type");
    if !matches!(kind, "Normal" | "Warning") {
        let detail = format!("has invalid value: {kind}");
        errors.invalid(Path::root("type"), "", detail);
    }
    for (field, is_set) in [
        ("firstTimestamp", !text(new, "/firstTimestamp").is_empty()),
        ("lastTimestamp", !text(new, "/lastTimestamp").is_empty()),
        ("count", int(new, "/count") != 0),
        (
            "source",
            !text(new, "/source/component").is_empty() || !text(new, "/source/host").is_empty(),
        ),
    ] {
        if is_set {
            errors.invalid(Path::root(field), "", "needs to be unset");
        }
    }
}

/// An update may only change the series and the metadata.
fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    let part = |object: &Value, field: &str| object.get(field).cloned().unwrap_or_default();
    if part(new, "series") != part(old, "series") {
        validate_series(errors, new);
    }
    for field in [
        "involvedObject",
        "reason",
        "message",
        "source",
        "firstTimestamp",
        "lastTimestamp",
        "count",
        "type",
        "eventTime",
        "action",
        "related",
    ] {
        validate_immutable(errors, Path::root(field), &part(new, field), &part(old, field));
    }
    for (field, stored) in
        [("reportingController", "reportingComponent"), ("reportingInstance", "reportingInstance")]
    {
        validate_immutable(errors, Path::root(field), &part(new, stored), &part(old, stored));
    }
}

fn validate_series(errors: &mut Errors, event: &Value) {
    if event.get("series").is_none_or(Value::is_null) {
        return;
    }
    if int(event, "/series/count") < 2 {
        errors.invalid(Path::root("series.count"), "", "should be at least 2");
    }
    if time::is_unset(text(event, "/series/lastObservedTime")) {
        errors.required(Path::root("series.lastObservedTime"), "");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    fn event() -> Value {
        json!({
            "apiVersion": "events.k8s.io/v1",
            "kind": "Event",
            "metadata": {"name": "e", "namespace": "default"},
            "eventTime": "2026-01-01T00:00:00.000000Z",
            "regarding": {"kind": "Pod", "namespace": "default", "name": "p"},
            "reportingController": "example.com/x",
            "reportingInstance": "x-1",
            "action": "Start",
            "reason": "Started",
            "note": "it runs",
            "type": "Normal",
        })
    }

    fn errors_for(new: &Value, old: Option<&Value>) -> Vec<String> {
        let stored = |object: &Value| {
            let mut object = object.clone();
            KIND.to_stored(&mut object);
            object
        };
        texts(&validate(&stored(new), old.map(stored).as_ref()))
    }

    #[test]
    fn conversion_renames_fields() {
        let mut object = event();
        KIND.to_stored(&mut object);
        assert_eq!(object["apiVersion"], "v1");
        assert_eq!(object["message"], "it runs");
        assert_eq!(object["involvedObject"]["name"], "p");
        assert_eq!(object["reportingComponent"], "example.com/x");
        KIND.from_stored(&mut object);
        let mut expected = event();
        KIND.complete(&mut expected);
        assert_eq!(object, expected);
    }

    #[test]
    fn missing_event_time_is_served_as_zero_and_stored_as_null() {
        let mut object = json!({"eventTime": null});
        KIND.from_stored(&mut object);
        assert_eq!(object["eventTime"], NO_EVENT_TIME);
        KIND.to_stored(&mut object);
        assert_eq!(object["eventTime"], Value::Null);
    }

    #[test]
    #[rustfmt::skip]
    fn create_validation_is_strict() {
        assert_eq!(errors_for(&event(), None), [""; 0]);
        for (pointer, value, expected) in [
            ("/type", json!("Odd"), "type: Invalid value: \"\": has invalid value: Odd"),
            ("/reportingInstance", json!(""), "reportingInstance: Required value"),
            ("/action", json!("x".repeat(129)), "action: Invalid value: \"\": can have at most 128 characters"),
            ("/note", json!("x".repeat(1025)), "message: Invalid value: \"\": can have at most 1024 characters"),
            ("/series", json!({"count": 1}), "series.count: Invalid value: \"\": should be at least 2"),
            ("/deprecatedCount", json!(3), "count: Invalid value: \"\": needs to be unset"),
            ("/eventTime", json!(null), "eventTime: Required value"),
        ] {
            let mut object = event();
            object[&pointer[1..]] = value;
            assert_eq!(errors_for(&object, None)[0], expected);
        }
    }

    #[test]
    fn update_may_only_change_the_series() {
        let mut new = event();
        new["series"] = json!({"count": 2, "lastObservedTime": "2026-01-01T00:00:01.000000Z"});
        assert_eq!(errors_for(&new, Some(&event())), [""; 0]);
        new["note"] = json!("else");
        new["reportingController"] = json!("example.com/y");
        assert_eq!(
            errors_for(&new, Some(&event())),
            [
                "message: Invalid value: \"else\": field is immutable",
                "reportingController: Invalid value: \"example.com/y\": field is immutable",
            ]
        );
    }
}
