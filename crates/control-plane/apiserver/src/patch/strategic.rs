//! Strategic merge patch: like a merge patch, but lists are merged by the key that the kind's
//! schema defines, and there are directives (`$patch`, `$retainKeys`, `$setElementOrder/f`,
//! `$deleteFromPrimitiveList/f`).
//!
//! It follows the behaviour of `apimachinery/pkg/util/strategicpatch`, but only applies patches and
//! does not create them.

use std::collections::{HashMap, HashSet};

use kontiki_apimachinery::size::{Budget, MAX_OBJECTS, Size};
use kontiki_base::limits::REQUEST_BYTES;
use kontiki_base::status::{Reason, Status};
use kontiki_scheme::managed_fields::Shape;
use serde_json::{Map, Value};

use super::order;

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const ELEMENT_ORDER: &str = "$setElementOrder/";
const DELETE_PRIMITIVES: &str = "$deleteFromPrimitiveList/";

type Fields = Map<String, Value>;

/// Applies `patch` to `document` along its schema.
pub(crate) fn apply(shape: Shape<'_>, document: &mut Value, patch: &Value) -> Result<(), Status> {
    let (Value::Object(document), Value::Object(patch)) = (document, patch) else {
        return Err(Status::bad_request("invalid JSON document"));
    };
    // A patch may name one item many times, and each time the lists inside of it are merged again.
    let what = "the items that the patch merges repeatedly";
    let repeats = &mut Budget::new(what, REQUEST_BYTES, MAX_OBJECTS);
    merge_fields(shape, document, patch.clone(), repeats)
}

fn merge_fields(
    shape: Shape<'_>,
    original: &mut Fields,
    mut patch: Fields,
    repeats: &mut Budget,
) -> Result<(), Status> {
    match patch.remove(PATCH) {
        None => {}
        Some(Value::String(directive)) if directive == "replace" => {
            *original =
                without_directives(Value::Object(patch)).as_object().cloned().unwrap_or_default();
            return Ok(());
        }
        Some(Value::String(directive)) if directive == "delete" => {
            original.clear();
            return Ok(());
        }
        Some(Value::String(directive)) if directive == "merge" => {}
        Some(other) => return Err(bad_request(format!("unknown patch type found: {other}"))),
    }
    if let Some(retained) = patch.remove(RETAIN_KEYS) {
        retain(original, &patch, &retained)?;
    }
    let ordered: Vec<String> = patch
        .keys()
        .filter_map(|name| name.strip_prefix(ELEMENT_ORDER).map(str::to_owned))
        .collect();
    for name in ordered {
        merge_ordered(shape, original, &mut patch, &name, repeats)?;
    }
    for (name, value) in patch {
        merge_field(shape, original, name, value, repeats)?;
    }
    Ok(())
}

/// `$retainKeys` lists all keys that are kept, which must include those that the patch sets.
fn retain(original: &mut Fields, patch: &Fields, retained: &Value) -> Result<(), Status> {
    let malformed = || bad_request("invalid patch format of retainKeys");
    let names = retained.as_array().ok_or_else(malformed)?;
    let names: HashSet<&str> = names.iter().filter_map(Value::as_str).collect();
    let is_named = |name: &str| names.contains(name);
    let is_set = |(name, value): (&String, &Value)| !value.is_null() && !name.starts_with('$');
    if patch.iter().any(|field| is_set(field) && !is_named(field.0)) {
        return Err(malformed());
    }
    original.retain(|name, _| is_named(name));
    Ok(())
}

fn merge_field(
    shape: Shape<'_>,
    original: &mut Fields,
    name: String,
    value: Value,
    repeats: &mut Budget,
) -> Result<(), Status> {
    if let Some(name) = name.strip_prefix(DELETE_PRIMITIVES) {
        let deleted = value
            .as_array()
            .ok_or_else(|| bad_request("invalid patch format of primitive list"))?;
        if let Some(items) = original.get_mut(name).and_then(Value::as_array_mut) {
            let deleted: HashSet<&Value> = deleted.iter().collect();
            items.retain(|item| !deleted.contains(item));
        }
        return Ok(());
    }
    let field = shape.field(&name);
    let replaces = field.patch_replaces() || shape.patch_replaces_field(&name);
    match (original.get_mut(&name), value) {
        (_, Value::Null) => {
            original.remove(&name);
        }
        (Some(Value::Object(current)), Value::Object(patch)) if !replaces => {
            merge_fields(field, current, patch, repeats)?;
        }
        (Some(Value::Array(current)), Value::Array(patch)) if field.patch_merges() => {
            // New items are inserted at their position in the patch, before the items that follow
            // them there. So a patch with a single new container inserts it as the first one.
            let before = current.clone();
            let patch_order = patch.clone();
            let merged = merge_items(field, std::mem::take(current), patch, repeats)?;
            *current = order::normalize(merged, &patch_order, &before, field.patch_merge_key());
        }
        // A list or a selector that is replaced as a whole is taken as it is. A null in one of its
        // maps becomes a zero value.
        (Some(current @ Value::Array(_)), value @ Value::Array(_))
        | (Some(current @ Value::Object(_)), value @ Value::Object(_)) => {
            *current = stripped(value, true);
        }
        (_, value) => {
            original.insert(name, without_directives(value));
        }
    }
    Ok(())
}

/// Merges a list whose final order is specified by `$setElementOrder/name`.
fn merge_ordered(
    shape: Shape<'_>,
    original: &mut Fields,
    patch: &mut Fields,
    name: &str,
    repeats: &mut Budget,
) -> Result<(), Status> {
    let malformed = || bad_request("invalid patch format of setElementOrder list");
    let patch_order = patch.remove(&format!("{ELEMENT_ORDER}{name}"));
    let Some(Value::Array(patch_order)) = patch_order else {
        return Err(malformed());
    };
    let field = shape.field(name);
    let before = original.get(name).and_then(Value::as_array).cloned();
    let deleted = patch.remove(&format!("{DELETE_PRIMITIVES}{name}"));
    if let Some(deleted) = deleted {
        merge_field(shape, original, format!("{DELETE_PRIMITIVES}{name}"), deleted, repeats)?;
    }
    match patch.remove(name) {
        Some(value @ Value::Array(_)) => {
            merge_field(shape, original, name.to_owned(), value, repeats)?;
        }
        Some(value) => return merge_field(shape, original, name.to_owned(), value, repeats),
        None => {}
    }
    if let Some(items) = original.get_mut(name).and_then(Value::as_array_mut) {
        let merged = std::mem::take(items);
        let before = before.unwrap_or_default();
        *items = order::normalize(merged, &patch_order, &before, field.patch_merge_key());
    }
    Ok(())
}

fn merge_items(
    shape: Shape<'_>,
    original: Vec<Value>,
    patch: Vec<Value>,
    repeats: &mut Budget,
) -> Result<Vec<Value>, Status> {
    let Some(merge_key) = shape.patch_merge_key() else {
        return Ok(union(original, patch));
    };
    if patch.iter().chain(&original).all(|item| !item.is_object()) {
        return Ok(union(original, patch));
    }
    let mut items = original;
    let mut deleted = HashSet::new();
    let mut plain = Vec::with_capacity(patch.len());
    let mut replaces = false;
    for item in patch {
        match item.get(PATCH).and_then(Value::as_str) {
            None => plain.push(item),
            Some("replace") => replaces = true,
            Some("delete") => {
                deleted.insert(key_of(&item, merge_key)?);
            }
            Some("merge") => {
                return Err(bad_request("merging list cannot yet be specified in the patch"));
            }
            Some(other) => return Err(bad_request(format!("unknown patch type found: {other}"))),
        }
    }
    let is_deleted = |item: &Value| item.get(merge_key).is_some_and(|key| deleted.contains(key));
    items.retain(|item| !is_deleted(item));
    if replaces {
        return Ok(plain.into_iter().map(without_directives).collect());
    }
    let mut positions: HashMap<Value, usize> = HashMap::with_capacity(items.len());
    for (position, item) in items.iter().enumerate() {
        if let Some(key) = item.get(merge_key) {
            positions.entry(key.clone()).or_insert(position);
        }
    }
    let mut named = HashSet::with_capacity(plain.len());
    for item in plain {
        let key = key_of(&item, merge_key)?;
        let current = positions.get(&key).and_then(|position| items.get_mut(*position));
        if !named.insert(key.clone()) {
            repeats.charge(current.as_deref().map(Size::measure).unwrap_or_default())?;
        }
        match (current, item) {
            (Some(Value::Object(current)), Value::Object(patch)) => {
                merge_fields(shape.item(), current, patch, repeats)?;
            }
            (_, item) => {
                positions.insert(key, items.len());
                items.push(without_directives(item));
            }
        }
    }
    Ok(items)
}

fn union(mut original: Vec<Value>, patch: Vec<Value>) -> Vec<Value> {
    original.extend(patch);
    let mut seen = HashSet::with_capacity(original.len());
    let is_first: Vec<bool> = original.iter().map(|item| seen.insert(item)).collect();
    let mut is_first = is_first.into_iter();
    original.retain(|_| is_first.next().unwrap_or(true));
    original
}

fn key_of(item: &Value, merge_key: &str) -> Result<Value, Status> {
    item.get(merge_key).cloned().ok_or_else(|| {
        let message = format!("map: {item} does not contain declared merge key: {merge_key}");
        Status::new(Reason::Invalid, message)
    })
}

/// Removes nulls and directives from a new value, where they have nothing to act on.
fn without_directives(value: Value) -> Value {
    stripped(value, false)
}

fn stripped(value: Value, keeps_nulls: bool) -> Value {
    match value {
        Value::Object(fields) => {
            let is_plain = |(name, value): &(String, Value)| {
                (keeps_nulls || !value.is_null()) && (!name.starts_with('$') || !is_directive(name))
            };
            let fields = fields.into_iter().filter(is_plain);
            Value::Object(
                fields.map(|(name, value)| (name, stripped(value, keeps_nulls))).collect(),
            )
        }
        Value::Array(items) => {
            let items = items.into_iter().filter(|item| item.get(PATCH).is_none());
            Value::Array(items.map(|item| stripped(item, keeps_nulls)).collect())
        }
        scalar => scalar,
    }
}

fn is_directive(name: &str) -> bool {
    name == PATCH
        || name == RETAIN_KEYS
        || name.starts_with(ELEMENT_ORDER)
        || name.starts_with(DELETE_PRIMITIVES)
}

fn bad_request(message: impl Into<String>) -> Status {
    Status::bad_request(message)
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use kontiki_kinds::built_in;
    use serde_json::json;

    use super::*;

    fn pod(spec: Value) -> Value {
        json!({"metadata": {"finalizers": ["a", "b"]}, "spec": spec})
    }

    fn patched(original: &Value, patch: &Value) -> Result<Value, Status> {
        let kind = built_in::by_resource(PODS).unwrap();
        let mut document = original.clone();
        apply(Shape::new(&kind.schema()), &mut document, patch)?;
        Ok(document)
    }

    #[test]
    fn merges_lists_by_key_and_applies_directives() {
        let two = json!([{"name": "a", "image": "1", "args": ["x"]}, {"name": "b", "image": "2"}]);
        let spec = pod(json!({"containers": two, "nodeSelector": {"k": "v", "l": "w"}}));
        let cases = [
            (
                json!({"containers": [{"name": "b", "image": "3"}]}),
                json!([{"name": "a", "image": "1", "args": ["x"]}, {"name": "b", "image": "3"}]),
            ),
            (
                json!({"containers": [{"name": "c"}, {"name": "b", "image": null}]}),
                json!([{"name": "c"}, {"name": "a", "image": "1", "args": ["x"]}, {"name": "b"}]),
            ),
            (
                json!({"containers": [{"name": "a", "$patch": "delete"}]}),
                json!([{"name": "b", "image": "2"}]),
            ),
            (json!({"containers": [{"$patch": "replace"}, {"name": "c"}]}), json!([{"name": "c"}])),
            (
                json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}],
                "containers": [{"name": "b", "image": "3"}]}),
                json!([{"name": "b", "image": "3"}, {"name": "a", "image": "1", "args": ["x"]}]),
            ),
            (
                json!({"containers": [{"name": "a", "args": ["y"], "image": null}]}),
                json!([{"name": "a", "args": ["y"]}, {"name": "b", "image": "2"}]),
            ),
        ];
        for (patch, expected) in cases {
            let out = patched(&spec, &json!({"spec": patch})).unwrap();
            assert_eq!(out["spec"]["containers"], expected, "{patch}");
        }
        let map = json!({"spec": {"nodeSelector": {"k": null, "m": "x"}}});
        assert_eq!(
            patched(&spec, &map).unwrap()["spec"]["nodeSelector"],
            json!({"l": "w", "m": "x"})
        );
        let map = json!({"spec": {"nodeSelector": {"$patch": "replace", "m": "x"}}});
        assert_eq!(patched(&spec, &map).unwrap()["spec"]["nodeSelector"], json!({"m": "x"}));
        let map = json!({"spec": {"nodeSelector": {"$retainKeys": ["k"], "k": "z"}}});
        assert_eq!(patched(&spec, &map).unwrap()["spec"]["nodeSelector"], json!({"k": "z"}));
    }

    #[test]
    fn merges_deletes_and_orders_primitive_lists() {
        let cases = [
            (json!({"finalizers": ["c", "a"]}), json!(["c", "a", "b"])),
            (json!({"$deleteFromPrimitiveList/finalizers": ["a"]}), json!(["b"])),
            (
                json!({"$setElementOrder/finalizers": ["c", "b"], "finalizers": ["c"],
                "$deleteFromPrimitiveList/finalizers": ["a"]}),
                json!(["c", "b"]),
            ),
        ];
        for (patch, expected) in cases {
            let out = patched(&pod(json!({})), &json!({"metadata": patch})).unwrap();
            assert_eq!(out["metadata"]["finalizers"], expected, "{patch}");
        }
    }

    #[test]
    fn rejects_malformed_directives() {
        let spec = pod(json!({"containers": [{"name": "a"}]}));
        let cases = [
            (json!({"containers": [{"image": "x"}]}), Reason::Invalid),
            (json!({"containers": [{"name": "a", "$patch": "frob"}]}), Reason::BadRequest),
            (json!({"$patch": "frob"}), Reason::BadRequest),
            (json!({"$retainKeys": ["a"], "hostname": "h"}), Reason::BadRequest),
            (json!({"$setElementOrder/containers": 1}), Reason::BadRequest),
        ];
        for (patch, reason) in cases {
            let status = patched(&spec, &json!({"spec": patch})).unwrap_err();
            assert_eq!(status.reason, reason, "{patch}");
        }
    }
}
