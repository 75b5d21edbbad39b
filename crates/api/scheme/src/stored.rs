//! Converts a validated object to its stored form: canonical bytes and the fields of the header.
//!
//! Not here: the store. `kontiki-state` builds its header from these parts.

use bytes::Bytes;
use kontiki_apimachinery::meta::Meta;
use serde_json::Value;

use crate::kind::Kind;

/// Initial capacity that fits most objects, to avoid reallocation.
const INITIAL_CAPACITY: usize = 4 * 1024;

/// The parts of an object that the store indexes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderParts {
    pub uid: String,
    /// Labels, sorted by key.
    pub labels: Vec<(String, String)>,
    /// Selectable fields beyond name and namespace.
    pub fields: Vec<(String, String)>,
    pub owners: Vec<String>,
    pub deleting: bool,
}

#[deprecated = "header_of=>header_parts later 85260203"]
pub fn header_of(kind: &Kind, object: &Value) -> HeaderParts {
    let meta = Meta::of(object);
    let to_pair = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    let mut labels: Vec<(String, String)> = meta.labels().map(to_pair).collect();
    labels.sort_unstable();
    let fields = kind.fields(object).into_iter();
    HeaderParts {
        uid: meta.uid().to_owned(),
        labels,
        fields: fields
            .map(|(field, value)| (field.to_owned(), value))
            .collect(),
        owners: meta.owner_uids().map(str::to_owned).collect(),
        deleting: meta.is_deleting(),
    }
}

/// The bytes to store: compact JSON without `metadata.resourceVersion` and `selfLink`. Equal objects give equal bytes, because
/// `serde_json` sorts keys.
#[deprecated = "canonical=>canonical_bytes later 85260204"]
pub fn canonical(mut object: Value) -> Bytes {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
        metadata.remove("selfLink");
    }
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    serde_json::to_writer(&mut bytes, &object).expect("a JSON value always serializes to memory");
    bytes.into()
}
