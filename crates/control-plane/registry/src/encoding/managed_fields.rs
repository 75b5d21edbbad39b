//! Decodes and encodes objects whose managed fields stay JSON text.

use bytes::Bytes;
use kontiki_apimachinery::json::{write_string, write_value};
use kontiki_apimachinery::meta::Meta;
use kontiki_scheme::managed_fields::ManagedFieldsJson;
use kontiki_state::{JsonMembers, Object};
use serde_json::Value;

use super::{TYPICAL_OBJECT_BYTES, canonical_json, json_of, remove_unstored_metadata};

/// Decodes a stored object without `resourceVersion`, and leaves its managed fields as text.
pub(crate) fn detach_managed_fields(
    stored: &Object,
) -> serde_json::Result<(Value, Option<ManagedFieldsJson>)> {
    let bytes = stored.bytes();
    let mut members = JsonMembers::parse_nested(&bytes, &["metadata"])?;
    let entries = members.object_mut("metadata").and_then(|metadata| {
        let json = metadata.text("managedFields")?.to_vec();
        metadata.remove("managedFields");
        Some(ManagedFieldsJson::stored(json))
    });
    Ok((members.to_value()?, entries))
}

/// Decodes a stored object whose managed fields are those of `new`, without the `fieldsV1` of each entry. These are half of a
/// typical tree. Returns `None` if the managed fields differ.
pub(crate) fn outline_like(stored: &Object, new: &Value) -> Option<Value> {
    let sent = Meta::new(new).get("managedFields")?;
    let bytes = stored.bytes();
    let mut members = JsonMembers::parse_nested(&bytes, &["metadata"]).ok()?;
    let metadata = members.object_mut("metadata")?;
    if metadata.text("managedFields")? != json_of(sent) {
        return None;
    }
    metadata.remove("managedFields");
    let outline = |entry: &Value| {
        let fields = entry.as_object()?.iter();
        let kept = fields.filter(|(name, _)| *name != "fieldsV1");
        Some(Value::Object(kept.map(|(name, value)| (name.clone(), value.clone())).collect()))
    };
    let entries: Option<Vec<Value>> = sent.as_array()?.iter().map(outline).collect();
    let mut old = members.to_value().ok()?;
    old["metadata"]["managedFields"] = entries?.into();
    old["metadata"]["resourceVersion"] = stored.revision.to_string().into();
    Some(old)
}

/// The bytes that `canonical_json` would give if `entries` were in the object's metadata.
pub(super) fn canonical_json_with(mut object: Value, entries: &ManagedFieldsJson) -> Bytes {
    // A webhook that was configured during the write may have set its own.
    if Meta::new(&object).has_managed_fields() {
        return canonical_json(object);
    }
    remove_unstored_metadata(&mut object);
    let mut json = Vec::with_capacity(TYPICAL_OBJECT_BYTES);
    write_with_member(&mut json, &object, "metadata", |json| {
        write_with_member(json, &object["metadata"], "managedFields", |json| {
            json.extend_from_slice(entries.as_bytes());
        });
    });
    json.into()
}

/// Writes the members of `object` in their order. The value of the member `name` comes from `write_member`.
fn write_with_member(
    json: &mut Vec<u8>,
    object: &Value,
    name: &str,
    write_member: impl FnOnce(&mut Vec<u8>),
) {
    let members = || object.as_object().into_iter().flatten();
    json.push(b'{');
    for (key, value) in members().take_while(|(key, _)| key.as_str() < name) {
        write_key(json, key);
        write_value(json, value);
        json.push(b',');
    }
    write_key(json, name);
    write_member(json);
    for (key, value) in members().skip_while(|(key, _)| key.as_str() <= name) {
        json.push(b',');
        write_key(json, key);
        write_value(json, value);
    }
    json.push(b'}');
}

fn write_key(json: &mut Vec<u8>, key: &str) {
    write_string(json, key);
    json.push(b':');
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::schema::Schema;
    use kontiki_base::random::{Random, SeededRandom};
    use kontiki_kinds::KINDS;
    use kontiki_kinds::core::config_map;
    use kontiki_scheme::kind::Kind;
    use kontiki_scheme::managed_fields::FieldManager;
    use serde_json::json;

    use super::*;

    const TIME: &str = "2026-01-01T00:00:00Z";
    const SAMPLES_PER_KIND: u64 = 20;
    const MAX_SAMPLE_DEPTH: usize = 8;
    /// Few, so that the keys of list items repeat. Some sort differently once they are escaped.
    const TEXTS: [&str; 8] = ["", "a", "a\"", "a#", "a\n", "\\{", ".", "é\u{1}"];

    /// A random value of a schema, with zero values, nulls and empty containers.
    fn sample(schema: &Schema, random: &dyn Random, depth: usize) -> Value {
        let text = || TEXTS[random.below(TEXTS.len() as u64) as usize];
        if depth > MAX_SAMPLE_DEPTH || (depth > 1 && random.below(16) == 0) {
            return Value::Null;
        }
        match schema.resolved() {
            Schema::Object(object) => object
                .fields
                .iter()
                .filter(|(name, _)| &**name != "managedFields")
                .filter(|_| depth == 0 || random.below(2) == 0)
                .map(|(name, field)| (name.to_string(), sample(&field.schema, random, depth + 1)))
                .collect(),
            Schema::Map(item) => {
                (0..random.below(4)).map(|_| (text(), sample(item, random, depth + 1))).collect()
            }
            Schema::List(list) => {
                (0..random.below(4)).map(|_| sample(&list.item, random, depth + 1)).collect()
            }
            Schema::Bool => (random.below(2) == 0).into(),
            Schema::Int32 | Schema::Int64 | Schema::Double => (random.below(3) * 5).into(),
            Schema::Any | Schema::Deduced => json!({"a": {"b": [text()]}}),
            _ => text().into(),
        }
    }

    /// Compares both ways to encode a new object. Returns whether its managed fields were written as text.
    fn assert_same_bytes(kind: &Kind, manager: &str, mut object: Value) -> bool {
        let writer = FieldManager::new(kind, manager, TIME);
        let mut tree = object.clone();
        writer.update(None, &mut tree);
        let entries = writer.create_detached(&mut object);
        // Validation does this after the managed fields have been set.
        kind.complete(&mut tree);
        kind.complete(&mut object);
        let bytes = match &entries {
            Some(entries) => canonical_json_with(object, entries),
            None => canonical_json(object),
        };
        assert_eq!(bytes, canonical_json(tree), "{kind:?}");
        entries.is_some()
    }

    #[test]
    fn managed_fields_as_text_give_the_bytes_of_the_tree_for_every_kind() {
        let random = SeededRandom::new(1);
        for kind in KINDS.iter() {
            for n in 0..SAMPLES_PER_KIND {
                let mut object = sample(kind.schema(), &random, 0);
                object["metadata"]["labels"] = json!({"app": "web"});
                if n % 2 == 0 {
                    kind.complete(&mut object);
                }
                let manager = TEXTS[n as usize % TEXTS.len()];
                let is_text = assert_same_bytes(kind, manager, object);
                assert_eq!(is_text, kind.is_stored(), "{kind:?}");
            }
        }
    }

    #[test]
    fn managed_fields_that_need_validation_or_are_empty_stay_in_the_tree() {
        let kind = &config_map::KIND;
        let object = json!({"metadata": {"name": "a"}, "data": {"a": "1"}});
        assert!(assert_same_bytes(kind, &"m".repeat(128), object.clone()));
        assert!(!assert_same_bytes(kind, &"m".repeat(129), object.clone()));
        let mut exported = object;
        FieldManager::new(kind, "other", TIME).update(None, &mut exported);
        assert!(!assert_same_bytes(kind, "m", exported));
        assert!(!assert_same_bytes(kind, "m", json!({"metadata": {"name": "a"}})));
    }
}
