//! Records the last applied manifest of an object in kubectl's annotation. The next apply compares
//! its manifest with this record to find the fields that it has to remove.

use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::schema::{ListKind, Schema};
use kontiki_base::limits::ANNOTATION_BYTES;
use kontiki_client::json::{items, text};
use kontiki_client::objects::MANAGER;
use serde_json::{Map, Value};

use super::three_way::{item_key, merged_list};

pub(crate) const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Room for the annotations that controllers add later.
const RESERVED_BYTES: usize = 4096;

/// Removes the record from an object. Also removes `annotations` if the record was the only one.
pub(crate) fn remove(object: &mut Value) {
    let Some(Value::Object(metadata)) = object.get_mut("metadata") else {
        return;
    };
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.remove(ANNOTATION);
        if annotations.is_empty() {
            metadata.remove("annotations");
        }
    }
}

pub(crate) fn stored(object: &Value) -> Option<&str> {
    Meta::new(object).annotation(ANNOTATION)
}

/// Returns the manifest with its last-applied annotation. kubectl fails on a manifest that is too
/// large for an annotation, as some CRDs are. This function records its outline instead, or an
/// empty string if even the outline is too large.
pub(super) fn annotate(manifest: &Value, current: &Value, schema: Option<&Schema>) -> Value {
    let mut manifest = manifest.clone();
    let annotations = &mut manifest["metadata"]["annotations"];
    if annotations.is_null() {
        *annotations = Map::new().into();
    }
    let Some(annotations) = annotations.as_object_mut() else {
        return manifest; // The server rejects it.
    };
    annotations.remove(ANNOTATION);
    for value in annotations.values_mut().filter(|it| it.is_null()) {
        *value = "".into();
    }
    let others = current["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| *name != ANNOTATION && !annotations.contains_key(*name));
    let all = annotations.iter().chain(others);
    let n_bytes: usize = all.map(|(name, value)| name.len() + text(value).len()).sum();
    let fits = |record: &String| n_bytes + record.len() + RESERVED_BYTES <= ANNOTATION_BYTES;
    let record = Some(encode(&manifest)).filter(fits).or_else(|| {
        let mut outline = outline(&manifest, schema);
        for field in ["apiVersion", "kind"] {
            outline[field] = manifest[field].clone();
        }
        outline["metadata"]["name"] = manifest["metadata"]["name"].clone();
        Some(encode(&outline)).filter(fits)
    });
    manifest["metadata"]["annotations"][ANNOTATION] = record.unwrap_or_default().into();
    manifest
}

/// Encodes JSON exactly as Go does, so that kubectl finds nothing to change in the record.
fn encode(manifest: &Value) -> String {
    let escaped = ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter();
    escaped.fold(format!("{manifest}\n"), |json, c| {
        json.replace(c, &format!("\\u{:04x}", u32::from(c)))
    })
}

/// The outline of a value: its keys, with all strings emptied. A later apply only needs the keys.
fn outline(value: &Value, schema: Option<&Schema>) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, field)| (name, outline(field, schema.and_then(|it| it.field(name)))))
            .collect(),
        Value::Array(all) => {
            let Some(list) = merged_list(schema) else {
                return Value::Array(Vec::new());
            };
            let item = |item: &Value| match item_key(list, item) {
                Some(key) if item.is_object() => {
                    let mut outline = outline(item, Some(&list.item));
                    key.into_iter().for_each(|(name, value)| outline[name] = value.clone());
                    outline
                }
                _ => item.clone(),
            };
            all.iter().map(item).collect()
        }
        Value::String(_) => "".into(),
        other => other.clone(),
    }
}

/// The previously applied fields of an object; null if there are none. They come from the
/// last-applied annotation, and from the managed fields of Kontiki 0.1, which used server-side
/// apply.
pub(super) fn original(current: &Value, schema: Option<&Schema>) -> Value {
    let record = stored(current).and_then(|it| serde_json::from_str(it).ok());
    let mut original: Value = record.unwrap_or_default();
    for entry in items(&current["metadata"]["managedFields"]) {
        if entry["manager"] == MANAGER
            && entry["operation"] == "Apply"
            && entry["subresource"].is_null()
        {
            add_fields(&mut original, &entry["fieldsV1"], current, schema);
        }
    }
    // An exported manifest has these fields, and removing them from the file must not remove them
    // from the object.
    if let Some(Value::Object(metadata)) = original.get_mut("metadata") {
        metadata.retain(|name, _| {
            !["resourceVersion", "uid", "managedFields"].contains(&name.as_str())
        });
    }
    original
}

/// Adds a set of managed fields to an outline: `f:` names a field, `k:` the keys of a list's item,
/// and `v:` a value of a set.
fn add_fields(outline: &mut Value, set: &Value, current: &Value, schema: Option<&Schema>) {
    for (element, below) in set.as_object().into_iter().flatten() {
        match element.split_once(':') {
            Some(("f", name)) => {
                if !outline.is_object() {
                    *outline = Map::new().into();
                }
                if below.as_object().is_some_and(Map::is_empty) && is_single_value(schema, name) {
                    outline[name] = current[name].clone();
                }
                add_fields(
                    &mut outline[name],
                    below,
                    &current[name],
                    schema.and_then(|it| it.field(name)),
                );
            }
            Some(("k" | "v", json)) => {
                let Ok(mut item) = serde_json::from_str::<Value>(json) else {
                    continue;
                };
                let has_key = |it: &&Value| {
                    item.as_object()
                        .is_some_and(|key| key.iter().all(|(name, value)| it[name] == *value))
                };
                if let Some(stored) = items(current).iter().find(has_key) {
                    add_fields(
                        &mut item,
                        below,
                        stored,
                        schema.and_then(Schema::list).map(|it| &it.item),
                    );
                }
                // The annotation may have the same item. The three-way patch considers both.
                match outline {
                    Value::Array(items) => items.push(item),
                    _ => *outline = Value::Array(vec![item]),
                }
            }
            _ => {}
        }
    }
}

/// Whether server-side apply owns a field as a whole, like the selector of a Service, and so does
/// not list its keys.
fn is_single_value(parent: Option<&Schema>, name: &str) -> bool {
    let Some(Schema::Object(parent)) = parent.map(Schema::resolved) else {
        return true;
    };
    parent.fields.get(name).is_none_or(|field| match field.schema.resolved() {
        _ if field.atomic => true,
        Schema::Object(object) => object.atomic,
        Schema::List(list) => list.kind == ListKind::Atomic,
        Schema::Map(_) => false,
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn record_has_the_bytes_that_kubectl_writes() {
        let manifest =
            json!({"kind": "A", "metadata": {"annotations": {ANNOTATION: "old"}}, "x": "<a&b>"});
        assert_eq!(
            stored(&annotate(&manifest, &Value::Null, None)).unwrap(),
            "{\"kind\":\"A\",\"metadata\":{\"annotations\":{}},\"x\":\"\\u003ca\\u0026b\\u003e\"}\n"
        );
    }

    #[test]
    fn large_manifest_is_recorded_by_its_keys() {
        let large = "x".repeat(ANNOTATION_BYTES);
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"},
            "spec": {"containers": [{"name": "c", "image": "i", "args": [large]}]}});
        let schema = kontiki_kinds::by_gvk("v1", "Pod").unwrap().built_in_schema().unwrap();
        let recorded = original(&annotate(&pod, &Value::Null, Some(schema)), Some(schema));
        assert_eq!(
            recorded["spec"],
            json!({"containers": [{"name": "c", "image": "", "args": []}]})
        );
    }

    #[test]
    fn fields_of_kontikis_server_side_apply_count_as_applied() {
        let entry = |manager: &str, operation: &str, fields: Value| json!({"manager": manager, "operation": operation, "fieldsV1": fields});
        let own = json!({"f:spec": {"f:selector": {}, "f:ports": {"k:{\"port\":80}": {".": {}, "f:name": {}}}},
            "f:metadata": {"f:labels": {}, "f:finalizers": {"v:\"a\"": {}}}});
        let managed_fields = [
            entry(MANAGER, "Apply", own),
            entry(MANAGER, "Update", json!({"f:spec": {"f:type": {}}})),
            entry("helm", "Apply", json!({"f:metadata": {"f:labels": {"f:foreign": {}}}})),
        ];
        let current = json!({
            "metadata": {"annotations": {ANNOTATION: "{\"old\":1}"}, "labels": {"foreign": "1"}, "managedFields": managed_fields},
            "spec": {"selector": {"app": "web"}, "type": "ClusterIP", "ports": [{"port": 80, "name": "http", "targetPort": 80}]},
        });
        let schema = kontiki_kinds::by_gvk("v1", "Service").unwrap().built_in_schema().unwrap();
        assert_eq!(
            original(&current, Some(schema)),
            json!({"old": 1, "metadata": {"labels": null, "finalizers": ["a"]},
                "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "name": "http"}]}})
        );
    }
}
