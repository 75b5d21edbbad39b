//! A stored object: canonical JSON without `resourceVersion`, a header, and the revisions of its
//! creation and of its last change.
//!
//! To answer a read, the revision is inserted into the stored bytes, without decoding and encoding
//! them. Typed values are decoded on first use, shared by all readers, and kept for the most
//! recently read objects. Similar objects share most of their bytes in memory (`content`).

mod content;
mod delta;
mod members;
mod memory;
mod packed;
mod splice;
mod typed;

use std::fmt;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_base::status::Status;
use kontiki_base::storage_policy::DecodedCache;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::content::Content;
pub use self::members::JsonMembers;
pub(crate) use self::packed::Entry;
pub use self::splice::find_member;
use self::typed::{Class, TypedValues};
use crate::{DecodeError, Header, Key, Revision, strings, wire};

/// The version of an encoded object that is followed by its creator. Since format 2.
const WITH_CREATOR: u8 = 2;

/// One revision of one object; immutable, shared by snapshots, rings and readers.
pub struct Object {
    pub key: Key,
    /// The revision of the last change.
    pub revision: Revision,
    /// The revision at which the object was created.
    pub created: Revision,
    /// Metadata that is available without decoding the bytes.
    pub header: Header,
    /// The user who created the object. It is cleared when the history first records a change of
    /// the object, because the history then keeps the name.
    pub creator: Option<Arc<str>>,
    content: Content,
    /// CRC-32 of key, header and bytes.
    checksum: u32,
    /// The position at which `resourceVersion` is inserted, plus one; 0 before it is first needed.
    splice: AtomicU32,
    /// The cached `served_size`, or 0 before it is known.
    served_size: AtomicU32,
    is_marked_healthy: AtomicBool,
    typed: OnceLock<Arc<TypedValues>>,
}

/// The stored bytes do not match the requested type.
#[derive(Debug, Clone, thiserror::Error)]
#[error("failed to decode {key} at revision {revision}: {reason}")]
pub struct Error {
    pub key: Key,
    pub revision: Revision,
    pub reason: String,
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Self::internal(error.to_string())
    }
}

/// The persisted form: only append fields.
#[derive(Serialize)]
struct StoredRef<'a> {
    key: &'a Key,
    revision: Revision,
    created: Revision,
    header: &'a Header,
    bytes: &'a Bytes,
}

#[derive(Deserialize)]
struct Stored {
    key: Key,
    revision: Revision,
    created: Revision,
    header: Header,
    bytes: Bytes,
}

#[derive(Deserialize)]
struct Creator(#[serde(deserialize_with = "strings::interned")] Arc<str>);

impl Object {
    /// An object that is only needed for a moment, such as a converted one. `bytes` are canonical
    /// JSON without `resourceVersion`.
    pub fn new(
        key: Key,
        revision: Revision,
        created: Revision,
        header: Header,
        bytes: Bytes,
    ) -> Self {
        let checksum = checksum(&key, &header, &bytes);
        let content = Content::whole(bytes);
        Self::from_content(key, revision, created, header, content, checksum)
    }

    /// Like `new`, for an object that stays in memory.
    pub(crate) fn stored(
        key: Key,
        revision: Revision,
        created: Revision,
        header: Header,
        bytes: Bytes,
    ) -> Self {
        let checksum = checksum(&key, &header, &bytes);
        let content = Content::shared(&key, &header, bytes);
        Self::from_content(key, revision, created, header, content, checksum)
    }

    /// Like `stored`, for the record of a change, which repeats the bytes of the `changed` object.
    pub(crate) fn record(key: Key, revision: Revision, bytes: Bytes, changed: &Self) -> Self {
        let header = Header::default();
        let Some(content) = changed.content.share_base(&bytes) else {
            return Self::stored(key, revision, revision, header, bytes);
        };
        let checksum = checksum(&key, &header, &bytes);
        Self::from_content(key, revision, revision, header, content, checksum)
    }

    /// The same content under a later revision, such as that of its deletion.
    pub fn with_revision(&self, revision: Revision) -> Self {
        debug_assert!(revision >= self.revision);
        let key = self.key.clone();
        let header = self.header.clone();
        let content = self.content.clone();
        Self::from_content(key, revision, self.created, header, content, self.checksum)
            .with_creator(self.creator.clone())
    }

    pub(crate) fn with_creator(self, creator: Option<Arc<str>>) -> Self {
        Self { creator, ..self }
    }

    fn from_content(
        key: Key,
        revision: Revision,
        created: Revision,
        header: Header,
        content: Content,
        checksum: u32,
    ) -> Self {
        debug_assert!(created <= revision, "{key}: created {created} after revision {revision}");
        Self {
            key,
            revision,
            created,
            header,
            creator: None,
            content,
            checksum,
            splice: AtomicU32::new(0),
            served_size: AtomicU32::new(0),
            is_marked_healthy: AtomicBool::new(false),
            typed: OnceLock::new(),
        }
    }

    /// Canonical JSON without `resourceVersion`. Each call may have to decompress it.
    pub fn bytes(&self) -> Bytes {
        self.content.bytes()
    }

    /// The length of `bytes`.
    pub fn size_bytes(&self) -> usize {
        self.content.size_bytes()
    }

    /// The size of the object in an encoding other than JSON, if a reader has stored it with
    /// [`Self::remember_served_size`]. Unlike [`Self::project`], this cache allocates nothing and
    /// is never evicted.
    pub fn served_size(&self) -> Option<usize> {
        let size_bytes = self.served_size.load(Ordering::Relaxed);
        (size_bytes > 0).then_some(size_bytes as usize)
    }

    /// Sets [`Self::served_size`]. It only lives in memory.
    pub fn remember_served_size(&self, size_bytes: usize) {
        let size_bytes = u32::try_from(size_bytes).unwrap_or(0);
        self.served_size.store(size_bytes, Ordering::Relaxed);
    }

    /// Whether a reader has called [`Self::mark_healthy`] for this revision. A periodic scan of all
    /// objects uses the mark to skip healthy ones. [`Self::project`] cannot serve that purpose,
    /// because its cache is too small for a large cluster.
    pub fn is_marked_healthy(&self) -> bool {
        self.is_marked_healthy.load(Ordering::Relaxed)
    }

    /// Records that this revision shows no problem, now or later. The mark only lives in memory.
    pub fn mark_healthy(&self) {
        self.is_marked_healthy.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_bytes(&self, bytes: &[u8]) -> bool {
        self.size_bytes() == bytes.len() && self.bytes() == bytes
    }

    /// JSON with `metadata.resourceVersion`.
    pub fn json(&self) -> Bytes {
        let mut out = Vec::new();
        self.write_json(&mut out);
        out.into()
    }

    /// Like `json`, but appends to `out`, which saves lists a copy.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        self.write_with_revision(&self.bytes(), out);
    }

    fn write_with_revision(&self, bytes: &[u8], out: &mut Vec<u8>) {
        out.reserve(bytes.len() + 48);
        // An object that was never stored has no revision.
        let offset = if self.revision > 0 { self.splice_offset(bytes) } else { None };
        let Some(offset) = offset else {
            out.extend_from_slice(bytes);
            return;
        };
        out.extend_from_slice(&bytes[..offset]);
        out.extend_from_slice(b"\"resourceVersion\":\"");
        // Writing to memory does not fail.
        let _ = write!(out, "{}", self.revision);
        out.extend_from_slice(if bytes[offset] == b'}' { b"\"" } else { b"\"," });
        out.extend_from_slice(&bytes[offset..]);
    }

    /// Like `json`, but without managed fields, for callers that do not write the object back.
    /// Decoded, the managed fields would take more memory than everything else; upstream's
    /// informers drop them too.
    pub fn json_without_managed_fields(&self) -> Bytes {
        let bytes = self.bytes();
        let mut out = Vec::new();
        self.write_with_revision(&bytes, &mut out);
        let members = self.splice_offset(&bytes);
        if let Some(range) = members.and_then(|from| splice::managed_fields(&out, from)) {
            out.drain(range);
        }
        out.into()
    }

    /// Decodes the whole object, including `resourceVersion`.
    pub fn try_value(&self) -> Result<serde_json::Value, Error> {
        serde_json::from_slice(&self.json()).map_err(|error| self.decode_error(&error))
    }

    /// Like [`Self::try_value`], but returns null if the bytes cannot be decoded. Code that reads
    /// many objects then finds no fields in the broken object, and continues. Do not base an update
    /// on the result.
    pub fn value(&self) -> serde_json::Value {
        self.try_value().unwrap_or_default()
    }

    fn decode_error(&self, error: &serde_json::Error) -> Error {
        Error { key: self.key.clone(), revision: self.revision, reason: error.to_string() }
    }

    /// The object as a `T`, without managed fields. It is decoded on first use and shared.
    pub fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Result<Arc<T>, Error> {
        let class = match self.key.resource.storage_policy().decoded_cache {
            DecodedCache::Shared => self.class(),
            DecodedCache::Large => Class::Large,
            DecodedCache::ShortLived => Class::ShortLived,
        };
        self.cached(class, |object| {
            kontiki_base::json::from_slice(&object.json_without_managed_fields())
                .map_err(|error| object.decode_error(&error))
        })
    }

    /// A value derived from the object, computed on first use and shared: controllers and the
    /// scheduler use this for the fields that they need.
    pub fn project<T: Send + Sync + 'static, E>(
        &self,
        make: impl FnOnce(&Self) -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        self.cached(self.class(), make)
    }

    fn class(&self) -> Class {
        if self.key.namespace.is_empty() { Class::ClusterScoped } else { Class::Namespaced }
    }

    fn cached<T: Send + Sync + 'static, E>(
        &self,
        class: Class,
        make: impl FnOnce(&Self) -> Result<T, E>,
    ) -> Result<Arc<T>, E> {
        let typed = self.typed.get_or_init(Arc::default);
        match typed.find() {
            Some(found) => Ok(found),
            None => Ok(typed.keep(Arc::new(make(self)?), class)),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let stored = StoredRef {
            key: &self.key,
            revision: self.revision,
            created: self.created,
            header: &self.header,
            bytes: &self.bytes(),
        };
        let size_hint = self.size_bytes() + self.header.size_bytes() + 256;
        let Some(creator) = &self.creator else {
            return wire::encode(&stored, size_hint);
        };
        let mut encoded = wire::encode(&(stored, creator), size_hint + creator.len());
        encoded[0] = WITH_CREATOR;
        encoded
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (stored, creator) = match bytes {
            [WITH_CREATOR, body @ ..] => {
                let (stored, Creator(creator)) = wire::decode_body(body)?;
                (stored, Some(creator))
            }
            _ => (wire::decode(bytes)?, None),
        };
        let Stored { key, revision, created, header, bytes } = stored;
        if created > revision || revision == 0 {
            let reason = format!("{key}: created at {created}, but its revision is {revision}");
            return Err(DecodeError::Invalid(reason));
        }
        Ok(Self::stored(key, revision, created, header, bytes).with_creator(creator))
    }

    /// A hash of the whole object, which is the same on all replicas.
    pub fn digest(&self) -> u64 {
        let revisions = mix(self.revision.rotate_left(32) ^ mix(self.created));
        let creator = self.creator.as_deref().map(str::as_bytes);
        let creator = u64::from(creator.map_or(0, crc32fast::hash)) << 32;
        mix((u64::from(self.checksum) | creator) ^ revisions)
    }

    fn splice_offset(&self, bytes: &[u8]) -> Option<usize> {
        let cached = self.splice.load(Ordering::Relaxed);
        if cached != 0 {
            return Some(cached as usize - 1);
        }
        let offset = splice::metadata_offset(bytes)?;
        debug_assert!(offset < bytes.len());
        self.splice.store(u32::try_from(offset + 1).ok()?, Ordering::Relaxed);
        Some(offset)
    }
}

fn checksum(key: &Key, header: &Header, bytes: &[u8]) -> u32 {
    // The parts are concatenated first, because the CRC of short pieces is not computed in
    // hardware.
    let mut head = Vec::with_capacity(header.size_bytes() + key.name.len() + 128);
    for part in [key.resource.as_str(), &key.namespace, &key.name, &header.uid] {
        head.extend_from_slice(part.as_bytes());
        head.push(0xff);
    }
    for (name, value) in header.pairs() {
        head.extend_from_slice(name.as_bytes());
        head.push(0xfe);
        head.extend_from_slice(value.as_bytes());
    }
    for owner in &header.owners {
        head.extend_from_slice(owner.as_bytes());
    }
    head.push(u8::from(header.deleting));
    let mut crc = crc32fast::Hasher::new();
    crc.update(&head);
    crc.update(bytes);
    crc.finalize()
}

/// splitmix64's finalizer: spreads each input bit over the whole word.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.revision == other.revision
            && self.created == other.created
            && self.key == other.key
            && self.header == other.header
            && self.creator == other.creator
            && self.has_bytes(&other.bytes())
    }
}

impl Eq for Object {}

impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.key, self.revision)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::{NODES, PODS};

    use super::*;

    fn object(json: &str) -> Object {
        let key = Key::new(PODS, "default", "web");
        Object::new(key, 42, 7, Header::default(), Bytes::copy_from_slice(json.as_bytes()))
    }

    #[test]
    fn revision_is_spliced_into_the_top_level_metadata_only() {
        let plain = object(r#"{"kind":"Pod","metadata":{"name":"web"}}"#);
        let expected = r#"{"kind":"Pod","metadata":{"resourceVersion":"42","name":"web"}}"#;
        assert_eq!(plain.json(), expected);
        assert_eq!(plain.json(), expected, "the cached offset must give the same result");
        let empty = object(r#"{"metadata":{}}"#);
        assert_eq!(empty.json(), r#"{"metadata":{"resourceVersion":"42"}}"#);
        let nested = object(r#"{"data":{"metadata":{"x":"\"metadata\":{\\"}},"metadata":{"a":1}}"#);
        assert_eq!(nested.value()["metadata"]["resourceVersion"], "42");
        assert!(nested.value()["data"]["metadata"].get("resourceVersion").is_none());
        assert_eq!(object("{}").json(), "{}", "claims have no metadata");
        assert_eq!(
            object(r#"{"metadata":{"#).json(),
            r#"{"metadata":{"#,
            "truncated JSON must be left unchanged"
        );
    }

    #[test]
    fn managed_fields_are_stripped_from_the_metadata_only() {
        let entries = r#""managedFields":[{"fieldsV1":{"f:a":{"k:{\"x\":\"]\"}":{}}}},{}]"#;
        let rest = r#""labels":{"managedFields":"[x]"}"#;
        for (metadata, lean) in [
            (format!("{rest},{entries},\"name\":\"web\""), format!("{rest},\"name\":\"web\"")),
            (format!("{rest},{entries}"), rest.to_owned()),
            (rest.to_owned(), rest.to_owned()),
        ] {
            let object = object(&format!("{{\"metadata\":{{{metadata}}},\"x\":{{{entries}}}}}"));
            let expected = format!(
                "{{\"metadata\":{{\"resourceVersion\":\"42\",{lean}}},\"x\":{{{entries}}}}}"
            );
            assert_eq!(object.json_without_managed_fields(), expected);
        }
        let only = object(&format!("{{\"metadata\":{{{entries}}}}}"));
        assert_eq!(only.json_without_managed_fields(), r#"{"metadata":{"resourceVersion":"42"}}"#);
        let cut = object(r#"{"metadata":{"managedFields":[{"a":"#);
        assert_eq!(
            cut.json_without_managed_fields(),
            cut.json(),
            "truncated JSON must be left unchanged"
        );
    }

    #[test]
    fn broken_json_is_an_error_that_names_the_object() {
        let broken = object(r#"{"metadata":{"#);
        let status = Status::from(broken.try_value().unwrap_err());
        assert!(status.message.contains("pods/default/web at revision 42"), "{status}");
        assert!(broken.value().is_null());
    }

    #[test]
    fn served_size_belongs_to_one_revision() {
        let object = object(r#"{"metadata":{"name":"web"}}"#);
        assert_eq!(object.served_size(), None);
        object.remember_served_size(13);
        assert_eq!(object.served_size(), Some(13));
        assert_eq!(object.with_revision(100).served_size(), None);
    }

    #[test]
    fn typed_values_are_decoded_once_per_type() {
        // Use a Node, because other tests may evict the typed values of namespaced objects at any
        // time.
        let mut object = object(r#"{"metadata":{"name":"web"}}"#);
        object.key = Key::new(NODES, "", "web");
        let first = object.typed::<serde_json::Value>().unwrap();
        let second = object.typed::<serde_json::Value>().unwrap();
        assert!(Arc::ptr_eq(&first, &second));
        let size = object.project(|o| Ok::<_, Error>(o.size_bytes())).unwrap();
        assert_eq!(*size, 27);
        assert!(
            object.typed::<Vec<u8>>().unwrap_err().to_string().contains(&object.key.to_string())
        );
    }

    #[test]
    fn encoding_round_trips_and_rejects_malformed_input() {
        let object = object(r#"{"metadata":{"name":"web"}}"#);
        let bytes = object.encode();
        let back = Object::decode(&bytes).unwrap();
        assert_eq!(back, object);
        assert_eq!(back.digest(), object.digest());
        assert_eq!(Object::decode(&[]), Err(DecodeError::Empty));
        assert_eq!(Object::decode(&[9, 1]), Err(DecodeError::Version(9)));
        for cut in 1..bytes.len() {
            assert!(Object::decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }
}
