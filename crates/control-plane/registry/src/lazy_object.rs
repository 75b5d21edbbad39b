//! [`LazyObject`]: an object whose managed fields stay JSON text until they are read.
//!
//! As a tree, the managed fields are half of a typical object, and most writes would only build,
//! serialize and free that tree. The stored bytes are the same either way.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use kontiki_apimachinery::json::{write_string, write_value};
use kontiki_apimachinery::meta::{Meta, metadata_mut, validate_managed_fields};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Subresource;
use kontiki_scheme::managed_fields::FieldManager;
use kontiki_state::{JsonMembers, Object};
use serde_json::Value;

use crate::encoding::{TYPICAL_OBJECT_BYTES, canonical_json, json_of, remove_unstored_metadata};
use crate::errors::malformed;

const MANAGED_FIELDS: &str = "managedFields";

/// An object on its way through the write path.
///
/// It dereferences to a tree that may lack `metadata.managedFields`. Call [`Self::whole`] to read
/// or change them.
#[derive(Debug, Clone, Default)]
pub struct LazyObject {
    tree: Value,
    /// The managed fields as canonical JSON, until they are decoded into `tree`.
    managed_fields: Option<Vec<u8>>,
}

impl LazyObject {
    /// A new object whose fields belong to `writer`.
    pub fn created(writer: FieldManager<'_>, mut tree: Value) -> Self {
        let managed_fields = writer.create_detached(&mut tree);
        Self { tree, managed_fields }
    }

    /// Decodes a stored object, including its `resourceVersion`.
    pub(crate) fn stored(stored: &Object) -> Result<Self, Status> {
        let bytes = stored.bytes();
        let mut members = JsonMembers::parse_nested(&bytes, &["metadata"]).map_err(malformed)?;
        let managed_fields = members.object_mut("metadata").and_then(|metadata| {
            let json = metadata.text(MANAGED_FIELDS)?.to_vec();
            metadata.remove(MANAGED_FIELDS);
            Some(json)
        });
        let mut tree = members.to_value().map_err(malformed)?;
        // An object that has not been committed yet has no revision.
        if stored.revision > 0
            && let Some(Value::Object(metadata)) = tree.get_mut("metadata")
        {
            metadata.insert("resourceVersion".into(), stored.revision.to_string().into());
        }
        Ok(Self { tree, managed_fields })
    }

    /// The object with its managed fields. The first call decodes them.
    pub fn whole(&mut self) -> Result<&mut Value, Status> {
        if let Some(json) = &self.managed_fields {
            let entries: Value = serde_json::from_slice(json).map_err(malformed)?;
            metadata_mut(&mut self.tree).insert(MANAGED_FIELDS.into(), entries);
            self.managed_fields = None;
        }
        Ok(&mut self.tree)
    }

    pub fn into_whole(mut self) -> Result<Value, Status> {
        self.whole()?;
        Ok(self.tree)
    }

    /// Records in the managed fields of `new` how it differs from this stored object. Returns false
    /// if the two are equal. Without a subresource, the update may also change the status.
    pub(crate) fn track_update(
        &mut self,
        writer: FieldManager<'_>,
        subresource: Option<Subresource>,
        new: &mut Value,
    ) -> Result<bool, Status> {
        let is_repeated = self.are_entries_repeated_in(new);
        if is_repeated {
            if equal_without_managed_fields(new, &self.tree) {
                return Ok(false);
            }
            // The writer has to find the list in the old object, but reads the entries from `new`.
            metadata_mut(&mut self.tree).insert(MANAGED_FIELDS.into(), Value::Array(Vec::new()));
        } else if *new == *self.whole()? {
            return Ok(false);
        }
        if Meta::new(new).has_managed_fields() {
            let writer = writer.trusting_entries(is_repeated).with_subresource(subresource);
            match subresource {
                Some(_) => writer.update(Some(&self.tree), new),
                None => writer.update_with_status(&self.tree, new),
            }
        }
        Ok(true)
    }

    /// Whether the managed fields of `new` can stand in for this object's undecoded ones. Invalid
    /// entries cannot: validation only tolerates their errors if it finds them in the old object.
    fn are_entries_repeated_in(&self, new: &Value) -> bool {
        let meta = Meta::new(new);
        match (&self.managed_fields, meta.get(MANAGED_FIELDS)) {
            (Some(json), Some(sent)) => {
                *json == json_of(sent) && validate_managed_fields(meta).is_empty()
            }
            _ => false,
        }
    }

    /// The canonical JSON of the whole object.
    pub(crate) fn into_json(self) -> Bytes {
        let Self { mut tree, managed_fields } = self;
        let Some(entries) = managed_fields else {
            return canonical_json(tree);
        };
        remove_unstored_metadata(&mut tree);
        let mut json = Vec::with_capacity(TYPICAL_OBJECT_BYTES);
        write_with_member(&mut json, &tree, "metadata", |json| {
            write_with_member(json, &tree["metadata"], MANAGED_FIELDS, |json| {
                json.extend_from_slice(&entries);
            });
        });
        json.into()
    }
}

impl From<Value> for LazyObject {
    fn from(tree: Value) -> Self {
        Self { tree, managed_fields: None }
    }
}

impl Deref for LazyObject {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.tree
    }
}

impl DerefMut for LazyObject {
    fn deref_mut(&mut self) -> &mut Value {
        &mut self.tree
    }
}

fn equal_without_managed_fields(a: &Value, b: &Value) -> bool {
    fn others<'a>(object: &'a Value, name: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
        object.as_object().into_iter().flatten().filter(move |(other, _)| *other != name)
    }
    others(&a["metadata"], MANAGED_FIELDS).eq(others(&b["metadata"], MANAGED_FIELDS))
        && others(a, "metadata").eq(others(b, "metadata"))
}

/// Writes the members of `object` in their order. The value of the member `name` comes from
/// `write_member`.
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
    use serde_json::json;

    use super::*;
    use crate::{header_of, key_of, render};

    const TIME: &str = "2026-01-01T00:00:00Z";
    const SAMPLES_PER_KIND: u64 = 20;
    const MAX_SAMPLE_DEPTH: usize = 8;
    /// Only a few strings, so that the keys of list items repeat. Some sort differently once they
    /// are escaped.
    const TEXTS: [&str; 8] = ["", "a", "a\"", "a#", "a\n", "\\{", ".", "é\u{1}"];

    /// A random value of a schema, with zero values, nulls and empty containers.
    fn sample(schema: &Schema, random: &dyn Random, depth: usize) -> Value {
        let text = || TEXTS[random.below(TEXTS.len() as u64) as usize];
        if depth > MAX_SAMPLE_DEPTH || (depth > 1 && random.below(16) == 0) {
            return Value::Null;
        }
        match schema.resolved() {
            Schema::Object(object) => {
                let mut members = serde_json::Map::new();
                for (name, field) in object.fields.iter() {
                    if name.as_ref() != "managedFields" && (depth == 0 || random.below(2) == 0) {
                        members.insert(name.to_string(), sample(&field.schema, random, depth + 1));
                    }
                }
                Value::Object(members)
            }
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

    /// Compares both ways to encode a new object. Returns whether its managed fields were written
    /// as text.
    fn assert_same_bytes(kind: &Kind, manager: &str, object: Value) -> bool {
        let writer = FieldManager::new(kind, manager, TIME);
        let mut tree = object.clone();
        writer.update(None, &mut tree);
        let mut lazy = LazyObject::created(writer, object);
        let is_text = lazy.managed_fields.is_some();
        assert_eq!(lazy.clone().into_whole().unwrap(), tree, "{kind:?}");
        // Validation also completes the object after the managed fields have been set.
        kind.complete(&mut tree);
        kind.complete(&mut lazy);
        assert_eq!(lazy.into_json(), canonical_json(tree), "{kind:?}");
        is_text
    }

    #[test]
    fn managed_fields_as_text_give_the_bytes_of_the_tree_for_every_kind() {
        let random = SeededRandom::new(1);
        for kind in KINDS.iter() {
            for n in 0..SAMPLES_PER_KIND {
                let mut object = sample(&kind.schema(), &random, 0);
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

    #[test]
    fn update_is_tracked_alike_with_and_without_decoding_the_stored_entries() {
        let kind = &config_map::KIND;
        let entry = |manager: &str, fields: Value| {
            json!({"manager": manager, "operation": "Update", "apiVersion": "v1", "time": TIME,
                "fieldsType": "FieldsV1", "fieldsV1": fields})
        };
        let entries = [
            entry("data", json!({"f:data": {"f:a": {}, "f:b": {}}})),
            entry("list", json!({"f:metadata": {"f:managedFields": {}}})),
        ];
        let object = json!({"metadata": {"name": "a", "managedFields": entries},
            "data": {"a": "1", "b": "1"}});
        let stored = render(key_of(kind, &object), header_of(kind, &object), object, 7, 7);
        type Edit = fn(&mut Value);
        // Each edit, whether it is a change, and whether the stored entries stay text.
        let edits: [(Edit, bool, bool); 3] = [
            (|_| (), false, true),
            (|new| new["data"]["a"] = "2".into(), true, true),
            (|new| new["metadata"]["managedFields"][0]["manager"] = "other".into(), true, false),
        ];
        for (edit, is_change, stays_text) in edits {
            let track = |old: &mut LazyObject| {
                let mut new = stored.value();
                edit(&mut new);
                let tracked = old.track_update(FieldManager::new(kind, "m", TIME), None, &mut new);
                assert_eq!(tracked.unwrap(), is_change);
                new
            };
            let mut lazy = LazyObject::stored(&stored).unwrap();
            assert_eq!(track(&mut lazy), track(&mut LazyObject::from(stored.value())));
            assert_eq!(lazy.managed_fields.is_some(), stays_text);
            assert_eq!(lazy.into_whole().unwrap(), stored.value());
        }
    }
}
