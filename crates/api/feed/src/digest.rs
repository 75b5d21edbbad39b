//! The digests by which a node tells a replica what it already has. They depend only on content, so
//! they are valid on every replica, and after restarts and restores.

use kontiki_proto::node::AssignmentChange;
use sha2::{Digest as _, Sha256};

/// A node names only those of its own objects whose JSON has at least this size. Smaller objects
/// are sent again.
pub const MIN_OBJECT_BYTES: usize = 512;
/// A node names at most this many of its own objects, which keeps its Hello small.
pub const MAX_OBJECTS: usize = 8192;

/// The first eight bytes of the SHA-256 hash of some fields.
pub fn of_fields<T: AsRef<[u8]>>(fields: impl IntoIterator<Item = T>) -> u64 {
    let mut hasher = Sha256::new();
    for field in fields {
        let field = field.as_ref();
        hasher.update((field.len() as u64).to_le_bytes());
        hasher.update(field);
    }
    let hash = hasher.finalize();
    u64::from_le_bytes(std::array::from_fn(|idx| hash[idx]))
}

/// The digest of an object's resource, namespace, name and JSON.
pub fn of_object(object: &AssignmentChange) -> u64 {
    let AssignmentChange { resource, namespace, name, object_json, .. } = object;
    of_fields([resource.as_bytes(), namespace.as_bytes(), name.as_bytes(), &object_json[..]])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Agents and replicas of different releases compare these digests.
    #[test]
    fn digest_of_an_object_is_stable() {
        let object = AssignmentChange {
            resource: "pods".into(),
            namespace: "default".into(),
            name: "web".into(),
            uid: "not part of the digest".into(),
            revision: 7,
            object_json: "{}".into(),
        };
        assert_eq!(of_object(&object), 0xee9c_6c47_c81d_3a07);
    }
}
