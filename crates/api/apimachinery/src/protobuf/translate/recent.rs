//! Remembers the last values of each field together with their translations.
//!
//! Neighbours in a list mostly have the same owner, and a watch sends several revisions of each
//! object. So most of an object's text was translated a moment ago, and comparing and copying it is
//! much cheaper than reading it again: a LIST of similar pods takes 40% of the CPU time that it
//! would without (`kontiki bench list`).

use std::ops::RangeInclusive;

use crate::protobuf::table::Field;

/// The number of values that are remembered for each field. One object may have several, as in its
/// containers or managed fields.
const VALUES_PER_FIELD: usize = 4;
/// The sizes of the JSON texts that are remembered. Shorter texts are read as quickly as they are
/// compared.
const TEXT_BYTES: RangeInclusive<usize> = 16..=16 * 1024;
/// If the values take more memory than this, all are forgotten.
const CAPACITY_BYTES: usize = 1024 * 1024;

#[derive(Default)]
pub(super) struct RecentValues {
    /// The values by the id of their field, the most recently used first.
    by_field: Vec<Vec<Translation>>,
    size_bytes: usize,
}

#[derive(Default)]
pub(super) struct Translation {
    /// The nesting depth of the value. At another depth, the same text may exceed the nesting
    /// limit.
    depth: usize,
    pub json: Vec<u8>,
    /// The encoded field, including its protobuf tags and lengths.
    pub encoded: Vec<u8>,
}

impl Translation {
    fn size_bytes(&self) -> usize {
        self.json.capacity() + self.encoded.capacity()
    }
}

impl RecentValues {
    /// Finds the value that `input` starts with.
    pub fn find(&mut self, field: &Field, depth: usize, input: &[u8]) -> Option<&Translation> {
        let values = self.by_field.get_mut(field.id)?;
        let index = values
            .iter()
            .position(|value| value.depth == depth && input.starts_with(&value.json))?;
        values[..=index].rotate_right(1);
        values.first()
    }

    /// Remembers a value in place of the least recently used one. It must be an object, an array or
    /// a string: unlike a number, these are never the beginning of a longer value.
    pub fn insert(&mut self, field: &Field, depth: usize, json: &[u8], encoded: &[u8]) {
        if !TEXT_BYTES.contains(&json.len()) {
            return;
        }
        if self.by_field.len() <= field.id {
            self.by_field.resize_with(field.id + 1, Vec::new);
        }
        let values = &mut self.by_field[field.id];
        if values.len() < VALUES_PER_FIELD {
            values.push(Translation::default());
        }
        values.rotate_right(1);
        let value = &mut values[0];
        self.size_bytes -= value.size_bytes();
        value.depth = depth;
        json.clone_into(&mut value.json);
        encoded.clone_into(&mut value.encoded);
        self.size_bytes += value.size_bytes();
        if self.size_bytes > CAPACITY_BYTES {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protobuf::table;

    fn text(n: usize) -> Vec<u8> {
        format!(r#"{{"name":"value-number-{n}"}}"#).into_bytes()
    }

    #[test]
    fn value_is_only_found_for_its_field_and_depth() {
        let fields = table::meta("ObjectMeta").fields();
        let mut recent = RecentValues::default();
        recent.insert(&fields[1], 2, &text(1), b"encoded");
        let input = [&text(1)[..], b",\"more\""].concat();
        let found = recent.find(&fields[1], 2, &input).unwrap();
        assert_eq!(found.encoded, b"encoded");
        assert!(recent.find(&fields[0], 2, &input).is_none());
        assert!(recent.find(&fields[1], 3, &input).is_none());
        assert!(recent.find(&fields[1], 2, &text(10)).is_none());
    }

    #[test]
    fn least_recently_used_value_is_replaced() {
        let field = &table::meta("ObjectMeta").fields()[0];
        let mut recent = RecentValues::default();
        for n in 0..=VALUES_PER_FIELD {
            recent.insert(field, 1, &text(n), b"");
            assert!(recent.find(field, 1, &text(0)).is_some());
        }
        assert!(recent.find(field, 1, &text(1)).is_none());
        assert!(recent.find(field, 1, &text(2)).is_some());
    }

    #[test]
    fn memory_is_bounded() {
        let large = vec![b'x'; *TEXT_BYTES.end()];
        let mut recent = RecentValues::default();
        for field in table::meta("ObjectMeta").fields() {
            for _ in 0..2 * VALUES_PER_FIELD {
                recent.insert(field, 1, &large, &large);
                let values = recent.by_field.iter().flatten();
                let size_bytes: usize = values.map(Translation::size_bytes).sum();
                assert_eq!(size_bytes, recent.size_bytes);
                assert!(size_bytes <= CAPACITY_BYTES);
            }
        }
    }
}
