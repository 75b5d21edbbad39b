//! The selectable fields of a header, packed to save memory.
//!
//! All objects of a kind have the same field names, so they share one list of them. An object's own
//! values are in one string. This only affects memory: fields are encoded as a list of names and
//! values.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Capacity of the pool of name lists, of which a kind has one or a few. When it is full, it is
/// emptied, and later objects share a new copy.
const MAX_NAME_LISTS: usize = 256;
/// A length is written in this base, lowest digit first, and the base is added to every digit but
/// the last. Each digit is therefore an ASCII character.
const BASE: u8 = 64;

/// The names and values of selectable fields, in the order in which they were added.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Fields {
    /// `None` if there are no fields.
    names: Option<Arc<Names>>,
    /// The value of each name, preceded by its length.
    values: Box<str>,
}

#[derive(PartialEq, Eq)]
struct Names(Box<[Box<str>]>);

impl Names {
    fn shared<'a>(names: impl ExactSizeIterator<Item = &'a str> + Clone) -> Arc<Self> {
        static POOL: Mutex<Vec<Arc<Names>>> = Mutex::new(Vec::new());
        let mut pool = POOL.lock();
        let is_equal = |list: &&Arc<Self>| {
            list.0.len() == names.len() && list.0.iter().map(|name| &**name).eq(names.clone())
        };
        if let Some(found) = pool.iter().find(is_equal) {
            return Arc::clone(found);
        }
        if pool.len() >= MAX_NAME_LISTS {
            pool.clear();
        }
        let list = Arc::new(Self(names.map(Box::from).collect()));
        pool.push(Arc::clone(&list));
        list
    }
}

impl Fields {
    pub fn new(pairs: &[(impl AsRef<str>, impl AsRef<str>)]) -> Self {
        let names = pairs.iter().map(|(name, _)| name.as_ref());
        Self {
            names: (!pairs.is_empty()).then(|| Names::shared(names)),
            values: pack(pairs.iter().map(|(_, value)| value.as_ref())),
        }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.values().nth(self.position(name)?)
    }

    /// Sets or adds a field.
    pub fn set(&mut self, name: &str, value: &str) {
        match self.position(name) {
            Some(position) if self.values().nth(position) == Some(value) => {}
            Some(position) => {
                let values = self.values().enumerate();
                self.values = pack(values.map(|(i, old)| if i == position { value } else { old }));
            }
            None => *self = Self::new(&self.iter().chain([(name, value)]).collect::<Vec<_>>()),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.names().iter().map(|name| &**name).zip(self.values())
    }

    /// The heap memory that these fields do not share with others.
    pub fn memory_bytes(&self) -> usize {
        self.values.len()
    }

    fn names(&self) -> &[Box<str>] {
        self.names.as_ref().map_or(&[], |names| &names.0)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.names().iter().position(|it| **it == *name)
    }

    fn values(&self) -> impl Iterator<Item = &str> + Clone {
        let mut rest = &*self.values;
        std::iter::from_fn(move || {
            let (value, after) = split_first(rest)?;
            rest = after;
            Some(value)
        })
    }
}

fn pack<'a>(values: impl Iterator<Item = &'a str> + Clone) -> Box<str> {
    let sizes = values.clone().map(|it| digits(it.len()).count() + it.len());
    let mut packed = String::with_capacity(sizes.sum());
    for value in values {
        packed.extend(digits(value.len()));
        packed.push_str(value);
    }
    packed.into_boxed_str()
}

fn digits(length: usize) -> impl Iterator<Item = char> {
    let base = usize::from(BASE);
    std::iter::successors(Some(length), move |rest| (*rest >= base).then(|| rest / base))
        .map(move |rest| char::from((rest % base) as u8 + if rest < base { 0 } else { BASE }))
}

/// Splits packed values into the first value and the rest.
fn split_first(packed: &str) -> Option<(&str, &str)> {
    let mut length = 0;
    let mut weight = 1;
    for (idx, digit) in packed.bytes().enumerate() {
        length += usize::from(digit % BASE) * weight;
        if digit < BASE {
            return packed[idx + 1..].split_at_checked(length);
        }
        weight *= usize::from(BASE);
    }
    None
}

impl FromIterator<(Arc<str>, Arc<str>)> for Fields {
    fn from_iter<I: IntoIterator<Item = (Arc<str>, Arc<str>)>>(pairs: I) -> Self {
        Self::new(&Vec::from_iter(pairs))
    }
}

impl fmt::Debug for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut list = to.serialize_seq(Some(self.names().len()))?;
        for pair in self.iter() {
            list.serialize_element(&pair)?;
        }
        list.end()
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Vec::<(&str, &str)>::deserialize(from).map(|pairs| Self::new(&pairs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    #[test]
    fn fields_are_read_and_encoded_like_a_list_of_pairs() {
        let mut pairs: Vec<(String, String)> = Vec::new();
        let mut fields = Fields::default();
        for length in [0, 1, 63, 64, 65, 4095, 4096, 300_000] {
            let encoded = wire::encode(&pairs, 0);
            assert_eq!(wire::encode(&fields, 0), encoded);
            assert_eq!(wire::decode::<Fields>(&encoded).unwrap(), fields);
            let name = length.to_string();
            let value = "@".repeat(length);
            assert_eq!(fields.get(&name), None);
            fields.set(&name, &value);
            pairs.push((name, value));
            let middle = pairs.len() / 2;
            if middle + 1 < pairs.len() {
                pairs[middle].1.push('é');
                fields.set(&pairs[middle].0, &pairs[middle].1);
            }
            for (name, value) in &pairs {
                assert_eq!(fields.get(name), Some(value.as_str()));
            }
        }
        assert_eq!(fields, Fields::new(&pairs));
    }

    #[test]
    fn names_are_shared_and_a_short_value_takes_one_more_byte() {
        let [first, second] =
            ["Pulled", "Started"].map(|reason| Fields::new(&[("reason", reason), ("source", "")]));
        assert!(std::ptr::eq(first.names(), second.names()));
        assert_eq!((first.memory_bytes(), second.memory_bytes()), (8, 9));
        assert_eq!(size_of::<Fields>(), size_of::<Vec<()>>());
    }
}
