//! Converts a validated object to its stored form: canonical bytes and the fields of the header.
//!
//! Not here: the store. `kontiki-state` builds its header from these parts.

use bytes::Bytes;
use kontiki_apimachinery::meta::Meta;
use serde_json::Value;

use crate::kind::Kind;

/// Room for most objects, so that few are copied while they are written.
const USUAL_BYTES: usize = 4 * 1024;

/// What the store indexes of one object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HeaderParts {
    /// Uid.
    pub uid: String,
    /// Labels, sorted by key.
    pub labels: Vec<(String, String)>,
    /// Selectable fields beyond name and namespace.
    pub fields: Vec<(String, String)>,
    /// Uids of the owners.
    pub owners: Vec<String>,
    /// Whether a deletion is under way.
    pub deleting: bool,
}

/// The header parts of an object.
pub fn header_of(kind: &Kind, object: &Value) -> HeaderParts {
    let meta = Meta::of(object);
    let own = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
    let mut labels: Vec<(String, String)> = meta.labels().map(own).collect();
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

/// The bytes to store: compact JSON with `apiVersion`, `kind` and all but `metadata.resourceVersion`; equal objects
/// give equal bytes, as `serde_json` sorts keys.
pub fn canonical(mut object: Value) -> Bytes {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
        metadata.remove("selfLink");
    }
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    // Writing a tree to memory does not fail.
    let _ = serde_json::to_writer(&mut bytes, &object);
    bytes.into()
}
