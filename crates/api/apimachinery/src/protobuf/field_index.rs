//! Finds the fields of a message by their JSON names.

use super::table::{Content, Field};

/// The maximum number of JSON fields in a message, so that a set of them fits into a `u64`.
pub(super) const MAX_FIELDS: usize = 64;

/// At least half of the slots stay free, which keeps probing short and makes it end.
const N_SLOTS: usize = 2 * MAX_FIELDS;
const FREE: u8 = u8::MAX;

/// A hash table of a message's fields, including those of inlined messages.
#[derive(Debug)]
pub(super) struct FieldIndex {
    /// The fields in the order in which they are encoded. A field's position in here is its *rank*.
    fields: Vec<&'static Field>,
    /// Ranks by the hash of the name, with linear probing.
    slots: [u8; N_SLOTS],
    /// Whether some of the fields belong to an inlined message.
    pub has_inlined: bool,
}

impl FieldIndex {
    pub fn new(fields: &'static [Field]) -> Self {
        let mut index = Self { fields: Vec::new(), slots: [FREE; N_SLOTS], has_inlined: false };
        index.add(fields);
        index
    }

    fn add(&mut self, fields: &'static [Field]) {
        for field in fields {
            if let Content::Inline(inner) = &field.content {
                self.has_inlined = true;
                self.add(inner);
                continue;
            }
            let rank = self.fields.len();
            assert!(
                rank < MAX_FIELDS,
                "a message in messages.txt has more than {MAX_FIELDS} fields"
            );
            let mut slot = first_slot(field.name);
            while self.slots[slot] != FREE {
                slot = (slot + 1) % N_SLOTS;
            }
            self.slots[slot] = rank as u8;
            self.fields.push(field);
        }
    }

    /// The field with this name, and its rank.
    #[inline]
    pub fn find(&self, name: &str) -> Option<(usize, &'static Field)> {
        let mut slot = first_slot(name);
        loop {
            let rank = usize::from(self.slots[slot]);
            // No field has the rank `FREE`.
            let field = *self.fields.get(rank)?;
            if field.name == name {
                return Some((rank, field));
            }
            slot = (slot + 1) % N_SLOTS;
        }
    }
}

/// Hashes a name by its length and its first and last letters, which tell nearly all fields of a
/// message apart.
#[inline]
fn first_slot(name: &str) -> usize {
    let letter = |byte: Option<&u8>| byte.map_or(0, |byte| usize::from(*byte));
    let bytes = name.as_bytes();
    (bytes.len() * 29 + letter(bytes.first()) * 11 + letter(bytes.last())) % N_SLOTS
}
