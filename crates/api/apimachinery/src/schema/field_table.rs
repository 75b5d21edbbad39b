//! The fields of a struct by name. Each step of a write looks up every field of the object, so a
//! lookup compares integers instead of strings.

use std::collections::BTreeMap;
use std::ops::Index;

use super::Field;

/// Larger structs, which only custom kinds have, are searched by bisection.
const MAX_SCANNED_FIELDS: usize = 64;

/// The fields of a struct, sorted by name.
#[derive(Debug)]
pub struct FieldTable {
    entries: Box<[(Box<str>, Field)]>,
    /// The [`tag`] of each entry's name.
    tags: Box<[u32]>,
}

impl FieldTable {
    pub fn get(&self, name: &str) -> Option<&Field> {
        self.get_key_value(name).map(|(_, field)| field)
    }

    pub fn get_key_value(&self, name: &str) -> Option<(&str, &Field)> {
        let idx = if self.entries.len() <= MAX_SCANNED_FIELDS {
            let wanted = tag(name);
            let mut candidates = self.tags.iter().zip(&self.entries);
            candidates.position(|(tag, (key, _))| *tag == wanted && **key == *name)?
        } else {
            let found = self.entries.binary_search_by(|(key, _)| (**key).cmp(name));
            found.ok()?
        };
        let (key, field) = &self.entries[idx];
        Some((key, field))
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| &**name)
    }

    pub fn iter(&self) -> std::slice::Iter<'_, (Box<str>, Field)> {
        self.entries.iter()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// The length and three bytes of a name, which few fields of one struct share.
fn tag(name: &str) -> u32 {
    match name.as_bytes() {
        [] => 0,
        all @ [first, ..] => {
            let len = all.len();
            u32::from_le_bytes([len as u8, *first, all[len / 2], all[len - 1]])
        }
    }
}

impl From<BTreeMap<Box<str>, Field>> for FieldTable {
    fn from(fields: BTreeMap<Box<str>, Field>) -> Self {
        Self {
            tags: fields.keys().map(|name| tag(name)).collect(),
            entries: fields.into_iter().collect(),
        }
    }
}

impl<'a> IntoIterator for &'a FieldTable {
    type Item = &'a (Box<str>, Field);
    type IntoIter = std::slice::Iter<'a, (Box<str>, Field)>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl Index<&str> for FieldTable {
    type Output = Field;

    fn index(&self, name: &str) -> &Field {
        self.get(name).expect("the struct has this field")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::Schema;

    #[test]
    fn names_with_equal_tags_are_told_apart_in_small_and_large_structs() {
        let field = Field {
            schema: Schema::String,
            required: false,
            keeps_zero: false,
            by_value: false,
            retain_keys: false,
            atomic: false,
        };
        let name = |n: usize| format!("a{n:03}-----z");
        for n_fields in [0, 3, MAX_SCANNED_FIELDS, MAX_SCANNED_FIELDS + 1] {
            let fields: BTreeMap<Box<str>, Field> =
                (0..n_fields).map(|n| (name(n).into(), field.clone())).collect();
            let table = FieldTable::from(fields);
            for name in (0..n_fields).map(name) {
                assert_eq!(table.get_key_value(&name).unwrap().0, name);
            }
            assert!(!table.contains_key(&name(n_fields)) && !table.contains_key(""));
        }
    }
}
