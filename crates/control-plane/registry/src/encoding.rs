//! Encodes objects for the store: a key, a header with the indexed fields, and canonical JSON.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_apimachinery::json::write_value;
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_apimachinery::size::Size;
use kontiki_base::limits::OBJECT_BYTES;
use kontiki_base::resources::PODS;
use kontiki_base::status::{Reason, Status};
use kontiki_scheme::kind::Kind;
use kontiki_state::{Header, Key, Object, Op, OpResult, Precondition, Revision};
use serde_json::Value;

use crate::errors::malformed;
use crate::pod_header;
use crate::validation::Validated;

/// `serde_json` decodes at most 127 levels, the innermost of which can be an empty object. Requests
/// are limited to far less, but managed fields add a few levels.
const MAX_STORED_DEPTH: usize = 126;
/// Enough for most objects, so that the buffer seldom grows.
pub(crate) const TYPICAL_OBJECT_BYTES: usize = 4 * 1024;
/// Enough for the status of most pods.
const TYPICAL_MEMBER_BYTES: usize = 2 * 1024;

/// A validated object in its stored form. Cheap to copy, unlike a JSON tree.
#[derive(Debug)]
pub struct Encoded {
    key: Key,
    header: Header,
    bytes: Bytes,
    claims: Vec<Op>,
}

impl Validated {
    /// Fails if the object is too large or too deep for the store.
    pub fn encode(self) -> Result<Encoded, Status> {
        if Size::measure(&self.object).depth > MAX_STORED_DEPTH {
            let message = format!("the object would be nested deeper than {MAX_STORED_DEPTH}");
            return Err(Status::bad_request(message));
        }
        let key = key_of(&self.kind, &self.object);
        let header = header_of(&self.kind, &self.object);
        let encoded = Encoded::new(key, header, self.object.into_json())?;
        Ok(Encoded { claims: self.claims, ..encoded })
    }
}

impl Encoded {
    pub(crate) fn new(key: Key, header: Header, bytes: Bytes) -> Result<Self, Status> {
        if bytes.len() > OBJECT_BYTES {
            let message = format!("Request entity too large: limit is {OBJECT_BYTES}");
            return Err(Status::new(Reason::RequestEntityTooLarge, message));
        }
        Ok(Self { key, header, bytes, claims: Vec::new() })
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The operations that create the object. The first is about the object itself.
    pub fn create(&self) -> Vec<Op> {
        self.with_claims(Op::Create {
            key: self.key.clone(),
            header: self.header.clone(),
            bytes: self.bytes.clone(),
        })
    }

    /// The operations that replace the object if it is still at `revision`. The first is about the
    /// object itself.
    pub fn update(&self, revision: Revision) -> Vec<Op> {
        self.with_claims(Op::Update {
            key: self.key.clone(),
            pre: Precondition::revision(revision),
            header: self.header.clone(),
            bytes: self.bytes.clone(),
        })
    }

    fn with_claims(&self, op: Op) -> Vec<Op> {
        std::iter::once(op).chain(self.claims.iter().cloned()).collect()
    }

    /// The object as it is stored after `result`. `created` is its first revision, unless this
    /// write has created it.
    pub fn into_object(self, result: &OpResult, created: Option<Revision>) -> Arc<Object> {
        let revision = match result {
            OpResult::Done { object: Some(object), .. } => return Arc::clone(object),
            OpResult::Done { revision, .. } => *revision,
            _ => 0,
        };
        Arc::new(Object::new(
            self.key,
            revision,
            created.unwrap_or(revision),
            self.header,
            self.bytes,
        ))
    }

    /// The object as a tree, for responses about objects that are not in the store: dry runs and
    /// removals.
    pub fn into_value(self, revision: Option<Revision>) -> Result<Value, Status> {
        let mut value = serde_json::from_slice(&self.bytes).map_err(malformed)?;
        if let Some(revision) = revision {
            metadata_mut(&mut value).insert("resourceVersion".into(), revision.to_string().into());
        }
        Ok(value)
    }
}

/// Gives the stored form to an object that is only computed for a response, such as metrics or a
/// converted version.
pub fn render(
    key: Key,
    header: Header,
    value: Value,
    revision: Revision,
    created: Revision,
) -> Arc<Object> {
    Arc::new(Object::new(key, revision, created, header, canonical_json(value)))
}

pub fn key_of(kind: &Kind, object: &Value) -> Key {
    let meta = Meta::new(object);
    Key::new(kind.resource().clone(), meta.namespace(), meta.name())
}

/// The fields of an object that selectors, indexes and the garbage collector read without decoding
/// it.
pub fn header_of(kind: &Kind, object: &Value) -> Header {
    let meta = Meta::new(object);
    let mut labels: Vec<_> = meta.labels().map(|(key, value)| (key.into(), value.into())).collect();
    labels.sort_unstable();
    let mut fields = kind.fields(object);
    if kind.resource() == PODS {
        for field in pod_header::private_fields(object) {
            fields.push(field);
        }
    }
    Header {
        uid: meta.uid().into(),
        labels: labels.into(),
        fields: kontiki_state::Fields::new(&fields),
        owners: meta.owner_uids().map(Arc::from).collect(),
        deleting: meta.is_deleting(),
    }
}

/// Compact JSON without `metadata.resourceVersion`. Equal objects give equal bytes, because
/// `serde_json` sorts keys.
pub(crate) fn canonical_json(mut object: Value) -> Bytes {
    remove_unstored_metadata(&mut object);
    let mut bytes = Vec::with_capacity(TYPICAL_OBJECT_BYTES);
    write_value(&mut bytes, &object);
    bytes.into()
}

/// The canonical JSON of a part of an object.
pub(crate) fn json_of(value: &Value) -> Vec<u8> {
    let mut json = Vec::with_capacity(match value {
        Value::Object(_) | Value::Array(_) => TYPICAL_MEMBER_BYTES,
        _ => 0,
    });
    write_value(&mut json, value);
    json
}

pub(crate) fn remove_unstored_metadata(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
        metadata.remove("selfLink");
    }
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::core::secret;
    use serde_json::json;

    use super::*;

    #[test]
    fn equal_objects_have_equal_bytes() {
        let one = json!({"kind": "A", "metadata": {"resourceVersion": "9", "name": "x"}});
        let two = json!({"metadata": {"name": "x"}, "kind": "A"});
        assert_eq!(canonical_json(one), canonical_json(two.clone()));
        assert_eq!(&canonical_json(two)[..], br#"{"kind":"A","metadata":{"name":"x"}}"#);
    }

    #[test]
    fn header_contains_the_indexed_fields() {
        let secret = json!({"type": "Opaque", "metadata": {"uid": "u", "deletionTimestamp": "t",
            "labels": {"b": "2", "a": "1"}, "ownerReferences": [{"uid": "o"}]}});
        let expected = Header {
            uid: "u".into(),
            labels: [("a".into(), "1".into()), ("b".into(), "2".into())].into(),
            fields: kontiki_state::Fields::new(&[("type", "Opaque")]),
            owners: vec!["o".into()],
            deleting: true,
        };
        assert_eq!(header_of(&secret::KIND, &secret), expected);
    }
}
