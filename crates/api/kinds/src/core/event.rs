//! Event (upstream `pkg/registry/core/event`). The core version is stored; `events_v1` converts to
//! and from `events.k8s.io/v1`.

pub mod events_v1;

use k8s_openapi::api::core::v1::Event;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::text;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::{names, time};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

const MAX_REPORTER_BYTES: usize = 128;
const MAX_REASON_BYTES: usize = 128;
const MAX_NOTE_BYTES: usize = 1024;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "event",
    short_names: &["ev"],
    columns: COLUMNS,
    selectable: SELECTABLE,
    name_rule: names::path_segment,
    create_on_update: true,
    hooks: HOOKS,
    other_versions: &[&events_v1::KIND],
    ..BuiltIn::new::<Event>()
});

const SELECTABLE: &[&str] = &[
    "involvedObject.kind",
    "involvedObject.namespace",
    "involvedObject.name",
    "involvedObject.uid",
    "involvedObject.apiVersion",
    "involvedObject.resourceVersion",
    "involvedObject.fieldPath",
    "reason",
    "reportingComponent",
    "source",
    "type",
];

const HOOKS: Hooks = Hooks { validate, row, fields, ..Hooks::NONE };

const COLUMNS: &[Column] = &[
    Column::text("Last Seen", "The time at which the most recent occurrence was recorded."),
    Column::text("Type", "Type of this event (Normal, Warning)."),
    Column::text("Reason", "The reason for the transition into the object's current status."),
    Column::text("Object", "The object that this event is about."),
    Column::wide_text("Subobject", "The part of the object that this event is about."),
    Column::wide_text("Source", "The component reporting this event."),
    Column::text("Message", "A human-readable description of the status."),
    Column::wide_text("First Seen", "The time at which the event was first recorded."),
    Column::wide_text("Count", "The number of times this event has occurred."),
    Column::NAME.wide(),
];

/// Validation shared by both API versions (upstream's `legacyValidateEvent`).
fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let namespace = Meta::new(new).namespace();
    let involved_namespace = text(new, "/involvedObject/namespace");
    let has_time = !text(new, "/eventTime").is_empty();
    let namespaces_match = match (involved_namespace, has_time) {
        ("", false) => matches!(namespace, "" | "default"),
        ("", true) => matches!(namespace, "default" | "kube-system"),
        (involved_namespace, false) => namespace == involved_namespace,
        (_, true) => true,
    };
    if !namespaces_match {
        let detail = "does not match event.namespace";
        errors.push(FieldError::invalid("involvedObject.namespace", involved_namespace, detail));
    }
    if has_time {
        errors.extend(validate_new_style(new));
    }
    errors.extend(FieldError::check("namespace", namespace, names::dns1123_subdomain));
    errors
}

/// Additional validation of new-style events, which have an `eventTime`.
fn validate_new_style(event: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let reporter = text(event, "/reportingComponent");
    if reporter.is_empty() {
        errors.push(FieldError::required("reportingComponent", ""));
    }
    errors.extend(FieldError::check("reportingComponent", reporter, names::qualified_name));
    for (field, max_bytes) in [
        ("reportingInstance", MAX_REPORTER_BYTES),
        ("action", MAX_REASON_BYTES),
        ("reason", MAX_REASON_BYTES),
        ("message", MAX_NOTE_BYTES),
    ] {
        let text = event[field].as_str().unwrap_or_default();
        if text.is_empty() && field != "message" {
            errors.push(FieldError::required(field, ""));
        }
        if text.len() > max_bytes {
            let detail = format!("can have at most {max_bytes} characters");
            errors.push(FieldError::invalid(field, "", detail));
        }
    }
    errors
}

fn row(object: &Value, now_unix_ms: u64) -> Vec<Value> {
    let age = |pointers: &[&str]| {
        let mut times = pointers.iter().filter_map(|pointer| object.pointer(pointer));
        time::age(times.find(|time| !time.is_null()), now_unix_ms)
    };
    let first = ["/firstTimestamp", "/eventTime"];
    let last = ["/series/lastObservedTime", "/lastTimestamp", "/firstTimestamp", "/eventTime"];
    let count = object
        .pointer("/series/count")
        .or_else(|| object.get("count"))
        .and_then(Value::as_i64)
        .filter(|count| *count != 0)
        .unwrap_or(1);
    let kind = text(object, "/involvedObject/kind").to_lowercase();
    let target = match text(object, "/involvedObject/name") {
        "" => kind,
        name => format!("{kind}/{name}"),
    };
    vec![
        age(&last).into(),
        text(object, "/type").into(),
        text(object, "/reason").into(),
        target.into(),
        text(object, "/involvedObject/fieldPath").into(),
        source(object).into(),
        text(object, "/message").trim().into(),
        age(&first).into(),
        count.into(),
    ]
}

fn source(object: &Value) -> String {
    let either = |old: &str, new: &str| match text(object, old) {
        "" => text(object, new).to_owned(),
        text => text.to_owned(),
    };
    let component = either("/source/component", "/reportingComponent");
    match either("/source/host", "/reportingInstance") {
        instance if instance.is_empty() => component,
        instance => format!("{component}, {instance}"),
    }
}

fn fields(object: &Value) -> Vec<(&'static str, String)> {
    let value = |field: &&'static str| {
        let text = match *field {
            "source" => match text(object, "/source/component") {
                "" => text(object, "/reportingComponent"),
                component => component,
            },
            field => {
                let mut names = field.split('.');
                let item = names.try_fold(object, |value, name| value.get(name));
                item.and_then(Value::as_str).unwrap_or_default()
            }
        };
        (*field, text.to_owned())
    };
    SELECTABLE.iter().map(value).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn row_handles_legacy_and_new_style_events() {
        let old = json!({"metadata": {"name": "e"}, "type": "Normal", "reason": "Started",
            "message": " ok ", "count": 3, "lastTimestamp": "1970-01-01T00:00:30Z",
            "firstTimestamp": "1970-01-01T00:00:00Z", "source": {"component": "a", "host": "h"},
            "involvedObject": {"kind": "Pod", "name": "p", "fieldPath": "f"}});
        assert_eq!(
            KIND.row(&old, 60_000),
            [
                json!("30s"),
                json!("Normal"),
                json!("Started"),
                json!("pod/p"),
                json!("f"),
                json!("a, h"),
                json!("ok"),
                json!("60s"),
                json!(3),
                json!("e"),
            ]
        );
        let new = json!({"eventTime": "1970-01-01T00:00:10.000000Z",
            "series": {"count": 7, "lastObservedTime": "1970-01-01T00:00:50.000000Z"}});
        let cells = KIND.row(&new, 60_000);
        assert_eq!((&cells[0], &cells[7], &cells[8]), (&json!("10s"), &json!("50s"), &json!(7)));
    }

    #[test]
    fn involved_object_must_be_in_the_event_namespace() {
        let event = json!({"metadata": {"namespace": "a"}, "involvedObject": {"namespace": "b"}});
        assert_eq!(
            validate(&event, None)[0].to_string(),
            "involvedObject.namespace: Invalid value: \"b\": does not match event.namespace"
        );
        let event = json!({"metadata": {"namespace": "default"}, "involvedObject": {}});
        assert!(validate(&event, None).is_empty());
    }

    #[test]
    fn fields_select_by_object_and_source() {
        let event = json!({"reportingComponent": "r", "involvedObject": {"name": "p"}});
        let fields = fields(&event);
        assert!(fields.contains(&("involvedObject.name", "p".into())));
        assert!(fields.contains(&("source", "r".into())));
    }
}
