//! Sets and keyed lists (upstream's `schema/listtype`): checks that their items are unique,
//! finds an item's old value, and compares values regardless of the order of keyed lists.

use std::collections::HashMap;
use std::hash::Hash;

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Path;
use kontiki_apimachinery::schema::{Key, ListKind};
use serde_json::Value;

use super::structural::Structural;
use super::validate::MAX_REPORTED;

/// Reports duplicate items in lists of type `set` and `map`.
pub fn validate(schema: &Structural, value: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    walk(&Path::EMPTY, schema, value, &mut errors);
    errors
}

fn walk(path: &Path<'_>, schema: &Structural, value: &Value, errors: &mut Vec<FieldError>) {
    if !schema.has_unique_items {
        return;
    }
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                if let Some(child) = schema.properties.get(name.as_str()) {
                    walk(&path.child(name), child, value, errors);
                } else if let Some(child) = schema.additional_schema() {
                    walk(&path.key(name), child, value, errors);
                }
            }
        }
        Value::Array(items) => {
            let is_keyed = matches!(schema.list, Some(ListKind::Map(_)));
            let is_malformed = |item: &Value| is_keyed && !item.is_object() && !item.is_null();
            if errors.len() < MAX_REPORTED
                && let Some(idx) = items.iter().position(is_malformed)
            {
                let detail = "must be an object for an array of list-type map";
                errors.push(FieldError::invalid(path.index(idx).to_string(), &items[idx], detail));
            }
            for (idx, identity_value) in duplicates(schema, items, MAX_REPORTED - errors.len()) {
                errors.push(FieldError::duplicate(path.index(idx).to_string(), identity_value));
            }
            if let Some(child) = &schema.items {
                for (idx, item) in items.iter().enumerate() {
                    walk(&path.index(idx), child, item, errors);
                }
            }
        }
        _ => {}
    }
}

/// Up to `limit` duplicates of a list: their index, and their value or key.
fn duplicates(schema: &Structural, items: &[Value], limit: usize) -> Vec<(usize, Value)> {
    match &schema.list {
        Some(ListKind::Set) => second_occurrences(items.iter().enumerate())
            .take(limit)
            .map(|idx| (idx, items[idx].clone()))
            .collect(),
        Some(ListKind::Map(keys)) => {
            let identities = (items.iter().enumerate()).filter(|(_, item)| item.is_object()).map(
                |(idx, item)| (idx, keys.iter().map(|key| key.value_in(item)).collect::<Vec<_>>()),
            );
            let identity_value = |item: &Value| -> Value {
                (keys.iter())
                    .filter_map(|key| Some((key.name.to_string(), key.value_in(item)?.clone())))
                    .collect()
            };
            second_occurrences(identities)
                .take(limit)
                .map(|idx| (idx, identity_value(&items[idx])))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// The indexes at which an identity occurs for the second time, so that each duplicate is reported
/// once.
fn second_occurrences<T: Hash + Eq>(
    identities: impl Iterator<Item = (usize, T)>,
) -> impl Iterator<Item = usize> {
    let mut counts: HashMap<T, usize> = HashMap::new();
    identities.filter_map(move |(idx, identity)| {
        let count = counts.entry(identity).or_default();
        *count += 1;
        (*count == 2).then_some(idx)
    })
}

/// The items of a list before an update, by their keys. Only the items of keyed lists have an old
/// value.
#[derive(Default)]
pub(super) struct OldItems<'a> {
    keys: &'a [Key],
    by_key: HashMap<Vec<&'a Value>, &'a Value>,
}

impl<'a> OldItems<'a> {
    pub(super) fn new(schema: &'a Structural, old: Option<&'a Value>) -> Self {
        let (Some(ListKind::Map(keys)), Some(Value::Array(items))) = (&schema.list, old) else {
            return Self::default();
        };
        // Reversed, so that the first of two items with one key wins.
        let by_key =
            (items.iter().rev()).filter_map(|item| Some((key_of(keys, item)?, item))).collect();
        Self { keys, by_key }
    }

    /// The old value of an item.
    pub(super) fn find(&self, item: &'a Value) -> Option<&'a Value> {
        self.by_key.get(&key_of(self.keys, item)?).copied()
    }
}

/// Whether an update leaves a value as it is. The order of a keyed list has no meaning.
pub(super) fn is_unchanged(schema: &Structural, new: &Value, old: Option<&Value>) -> bool {
    match (new, old, &schema.list, &schema.items) {
        (Value::Object(fields), Some(Value::Object(old)), ..) => {
            fields.len() == old.len()
                && fields.iter().all(|(name, value)| match schema.field(name) {
                    Some(child) => is_unchanged(child, value, old.get(name)),
                    None => old.get(name) == Some(value),
                })
        }
        _ if old == Some(new) => true,
        (Value::Array(items), Some(Value::Array(before)), Some(ListKind::Map(_)), Some(child))
            if items.len() == before.len() =>
        {
            let old_items = OldItems::new(schema, old);
            items.iter().all(|item| is_unchanged(child, item, old_items.find(item)))
        }
        _ => false,
    }
}

/// `None` if a field of the key is missing.
fn key_of<'a>(keys: &'a [Key], item: &'a Value) -> Option<Vec<&'a Value>> {
    keys.iter().map(|key| key.value_in(item)).collect()
}
