//! Compares the translator with the encoder of trees, on samples of all messages and on mutated
//! input.

use serde_json::{Value, json};

use super::{RECENT, translate};
use crate::protobuf::tests::sample_object;
use crate::protobuf::{Encoder, encode, table};

fn through_tree(json: &[u8]) -> Option<Vec<u8>> {
    encode(&serde_json::from_slice(json).ok()?).ok()
}

/// Asserts that the translator accepts a serialized tree if and only if the encoder accepts the
/// tree, and that both produce the same bytes.
fn assert_same(object: &Value) {
    let json = serde_json::to_vec(object).unwrap();
    assert_eq!(translate(&json), encode(object).ok(), "{object}");
    let text = |field: &str| object[field].as_str().unwrap_or_default();
    let Ok(encoder) = Encoder::new(text("apiVersion"), text("kind")) else {
        return;
    };
    let mut expected = b"head".to_vec();
    let mut actual = b"head".to_vec();
    let written = encoder.write_item(object, &mut expected);
    let length = written.ok().map(|()| expected.len() - b"head".len());
    assert_eq!(encoder.translate_item(&json, &mut actual), length);
    assert_eq!(actual, expected, "{object}");
}

fn pod() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "unknown": [{"a": 1.5, "b": null}, true],
        "metadata": {
            "name": "web", "generation": 10, "creationTimestamp": "2026-11-25T03:17:44Z",
            "labels": {"a": "é\n", "b": "\u{1}\\"},
            "managedFields": [{"manager": "m", "fieldsV1": {"f:a": {".": {}, "k:{\"b\":1}": {}, "k:{#": {}}}}],
        },
        "spec": {
            "hostPID": false, "hostIPC": true,
            "containers": [{
                "name": "app", "args": ["x", "y"], "resources": {"limits": {"cpu": "1"}},
                "livenessProbe": {"httpGet": {"port": 80}, "periodSeconds": -1},
            }],
            "volumes": [{"name": "v", "configMap": {"name": "c", "optional": true}}],
        },
    })
}

/// The JSON pointers of all values below `path`.
fn pointers(value: &Value, path: &str) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(members) => {
            members.iter().map(|(name, child)| (format!("{path}/{name}"), child)).collect()
        }
        Value::Array(items) => (0..)
            .zip(items)
            .map(|(index, child): (usize, _)| (format!("{path}/{index}"), child))
            .collect(),
        _ => Vec::new(),
    };
    children
        .into_iter()
        .flat_map(|(path, child)| pointers(child, &path).into_iter().chain([path]))
        .collect()
}

#[test]
fn every_message_translates_like_its_tree() {
    for message in table::all() {
        assert_same(&sample_object(message));
        assert_same(&json!({"apiVersion": message.package, "kind": message.name}));
    }
}

#[test]
fn values_of_any_type_translate_like_their_tree() {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"a": "AP8=", "b": ""}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "JSONSchemaProps",
        "default": 1, "enum": [{}], "maximum": 2.5, "items": {"type": "string"}, "additionalProperties": true,
    });
    let replacements = json!([
        null, true, 0, -7, i64::MIN, u64::MAX, 0.5, -0.0, 1e300, "", "AP8=", "1969-01-01T00:00:00.5+01:00",
        "\"\\/\u{0}\u{8}\t\n\u{b}\u{c}\r\u{1f}\u{7f}é😀", "x".repeat(20_000), [], [null], ["a", 1], [{}], {},
        {"name": null}, {"": "", "\n": "", "\"": "", "#": "", "\\": "", "a": "", "é": ""},
    ]);
    for object in [pod(), secret, definition] {
        assert!(encode(&object).is_ok(), "{object}");
        assert_same(&object);
        for pointer in pointers(&object, "") {
            for replacement in replacements.as_array().unwrap() {
                let mut changed = object.clone();
                *changed.pointer_mut(&pointer).unwrap() = replacement.clone();
                assert_same(&changed);
            }
        }
    }
}

#[test]
fn damaged_json_is_declined_or_translates_like_its_tree() {
    let json = serde_json::to_vec(&pod()).unwrap();
    let mut n_translated = 0;
    for position in 0..json.len() {
        let (head, tail) = json.split_at(position);
        assert_eq!(translate(head), None);
        let replaced = b"\"\\,}0az \n\xff".iter().map(|byte| [head, &[*byte], &tail[1..]].concat());
        for damaged in replaced.chain([[head, &tail[1..]].concat()]) {
            if let Some(translated) = translate(&damaged) {
                let text = String::from_utf8_lossy(&damaged);
                assert_eq!(Some(translated), through_tree(&damaged), "{text}");
                n_translated += 1;
            }
        }
    }
    assert!(n_translated > json.len(), "{n_translated}");
}

#[test]
fn recent_values_of_pods_are_copied() {
    let (_, field) = table::root("v1", "Pod").unwrap().index().find("spec").unwrap();
    let spec = pod()["spec"].to_string();
    assert_same(&pod());
    RECENT.with_borrow_mut(|recent| {
        assert!(recent.find(field, 1, spec.as_bytes()).is_some());
        recent.insert(field, 1, spec.as_bytes(), b"copied");
    });
    let translated = translate(pod().to_string().as_bytes()).unwrap();
    RECENT.take();
    assert!(translated.windows(6).any(|it| it == b"copied"));
}

#[test]
fn equal_text_in_other_fields_translates_like_its_tree() {
    let map = json!({"key": "a longer value"});
    let time = "2026-11-25T03:17:44Z";
    let probe = json!({"httpGet": {"path": "/healthz", "port": 80}});
    let containers = json!([{"name": "app", "livenessProbe": probe, "readinessProbe": probe}]);
    assert_same(&json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"labels": map, "annotations": map, "creationTimestamp": time, "deletionTimestamp": time},
        "spec": {
            "nodeSelector": map, "overhead": map,
            "containers": containers, "initContainers": containers, "ephemeralContainers": containers,
        },
    }));
}

#[test]
fn credentials_are_not_remembered() {
    const AUTHENTICATION: &str = "authentication.k8s.io/v1";
    let token = json!({"token": "c2VjcmV0LXRleHQ="});
    let metadata = json!({"annotations": token});
    for (api_version, kind, name, value) in [
        ("v1", "Secret", "data", &token),
        ("v1", "Secret", "metadata", &metadata),
        ("meta.k8s.io/v1", "PartialObjectMetadata", "metadata", &metadata),
        (AUTHENTICATION, "TokenRequest", "status", &token),
        (AUTHENTICATION, "TokenReview", "spec", &token),
    ] {
        let object = json!({"apiVersion": api_version, "kind": kind, name: value});
        assert!(translate(object.to_string().as_bytes()).is_some(), "{object}");
        let index = table::root(api_version, kind).unwrap().index();
        let (_, field) = index.find(name).unwrap();
        let mut recent = RECENT.take();
        let text = value.to_string();
        assert!(recent.find(field, 1, text.as_bytes()).is_none(), "{object}");
    }
}

#[test]
fn members_of_messages_may_have_any_order() {
    let json = br#"{"kind":"Pod","apiVersion":"v1","spec":{},"metadata":{"resourceVersion":"7","name":"a"}}"#;
    assert_eq!(translate(json).unwrap(), through_tree(json).unwrap());
}

#[test]
fn json_that_a_tree_would_normalize_is_declined() {
    let revision = |members: &str| {
        format!(r#"{{"apiVersion":"apps/v1","kind":"ControllerRevision",{members}}}"#)
    };
    let nested = |depth| format!(r#""data":{}{}"#, "[".repeat(depth), "]".repeat(depth));
    assert!(translate(revision(&nested(99)).as_bytes()).is_some());
    for members in [
        r#""kind":"Deployment""#,
        r#""revision":1,"revision":null"#,
        r#""revision":-0"#,
        r#""revision":01"#,
        r#""revision":1}{"#,
        r#""metadata":{"labels":{"b":"","a":""}}"#,
        r#""metadata":{"labels":{"a":"","a":""}}"#,
        r##""data":{"#":1,"\"":2}"##,
        r#""data":{"a":1.50}"#,
        r#""data":{"a":"\/"}"#,
        r#""data":{"a":"\u000a"}"#,
        r#""data":{"a":"\u001F"}"#,
        r#""data":{"$serde_json::private::RawValue":"1"}"#,
        r#""unknown":1e999"#,
        r#""unknown":"\ud800""#,
        &nested(100),
        &nested(100_000),
    ] {
        assert_eq!(translate(revision(members).as_bytes()), None, "{members}");
    }
}
