//! The form in which a tree keeps an object.
//!
//! An `Object` and its header take more memory than the delta of a small object, and the header
//! only repeats what the JSON contains. So a tree keeps an object *packed* if its storage policy
//! asks for it: header and JSON are in one delta, and each read builds an `Object` from it.

use std::fmt;
use std::sync::{Arc, OnceLock};

use super::content::Content;
use super::{Object, checksum};
use crate::tree::Path;
use crate::{Key, Revision};

/// An object in a tree. Its methods take the path under which it is stored.
#[derive(Clone)]
pub(crate) enum Entry {
    Plain(Arc<Object>),
    Packed(Arc<PackedObject>),
}

pub(crate) struct PackedObject {
    revision: Revision,
    created: Revision,
    content: Content,
    /// Only set by `Entry::borrow_object`.
    unpacked: OnceLock<Arc<Object>>,
}

impl Object {
    /// Whether a tree keeps this object packed, and not the object itself.
    pub(crate) fn is_packable(&self) -> bool {
        self.content.has_header() && self.creator.is_none()
    }
}

impl Entry {
    pub(crate) fn new(object: &Arc<Object>) -> Self {
        if !object.is_packable() {
            return Self::Plain(Arc::clone(object));
        }
        Self::Packed(Arc::new(PackedObject {
            revision: object.revision,
            created: object.created,
            content: object.content.clone(),
            unpacked: OnceLock::new(),
        }))
    }

    pub(crate) fn object(&self, path: &Path) -> Arc<Object> {
        match self {
            Self::Plain(object) => Arc::clone(object),
            Self::Packed(packed) => packed.unpack(path),
        }
    }

    /// Like `object`, but caches the unpacked form, so a packed object then takes the memory of
    /// both forms while it is stored.
    pub(crate) fn borrow_object(&self, path: &Path) -> &Arc<Object> {
        match self {
            Self::Plain(object) => object,
            Self::Packed(packed) => packed.unpacked.get_or_init(|| packed.unpack(path)),
        }
    }

    /// The object, unless it is packed.
    pub(crate) fn plain(&self) -> Option<&Arc<Object>> {
        match self {
            Self::Plain(object) => Some(object),
            Self::Packed(_) => None,
        }
    }
}

impl PackedObject {
    fn unpack(&self, path: &Path) -> Arc<Object> {
        let (resource, header, bytes) = self.content.unpack();
        let key = Key::new(resource, Arc::clone(&path.namespace), Arc::clone(&path.name));
        let checksum = checksum(&key, &header, &bytes);
        Arc::new(Object::from_content(
            key,
            self.revision,
            self.created,
            header,
            self.content.clone(),
            checksum,
        ))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Plain(one), Self::Plain(other)) => one == other,
            (Self::Packed(one), Self::Packed(other)) => {
                Arc::ptr_eq(one, other)
                    || ((one.revision, one.created) == (other.revision, other.created)
                        && one.content.expand() == other.content.expand())
            }
            _ => false,
        }
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(object) => fmt::Debug::fmt(object, f),
            Self::Packed(packed) => write!(f, "packed@{}", packed.revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::{Random as _, SeededRandom};
    use kontiki_base::resources::EVENTS;
    use serde_json::json;

    use super::*;
    use crate::{Command, Fields, Header, Op, Precondition, Proposal, State};

    fn event(namespace: &str, seed: u64, revision: Revision) -> Object {
        let random = SeededRandom::new(seed);
        let new_uid = || format!("{:016x}{:016x}", random.bits(), random.bits());
        let uid = new_uid();
        let pod_uid = new_uid();
        let pod = format!("web-{seed}");
        let name = format!("{pod}.{:016x}", random.bits());
        let json = json!({
            "involvedObject": {"kind": "Pod", "name": pod, "namespace": namespace, "uid": pod_uid},
            "message": "Started container. ".repeat(30),
            "metadata": {"name": name, "namespace": namespace, "uid": uid},
            "reason": "Started",
        });
        let header = Header {
            uid: uid.into(),
            labels: [("team".into(), "a".into())].into(),
            fields: Fields::new(&[("involvedObject.uid", &*pod_uid), ("reason", "Started")]),
            owners: vec!["owner".into()],
            deleting: false,
        };
        let key = Key::new(EVENTS, namespace, name);
        Object::stored(key, revision, 1, header, json.to_string().into())
    }

    fn apply(state: &mut State, op: Op) -> crate::Applied {
        let proposals = vec![Proposal::batch(vec![op])];
        let applied = state.apply(state.position().index + 1, 1, Command::Batch { proposals });
        state.validate().unwrap();
        applied
    }

    #[test]
    fn packed_event_keeps_a_small_delta_and_not_its_object() {
        let [_base, object] = [1, 2].map(|seed| Arc::new(event("packed-size", seed, 7)));
        let entry = Entry::new(&object);
        let path = Path::from_key(&object.key);
        assert_eq!(Arc::strong_count(&object), 1);
        assert!(size_of::<PackedObject>() <= 64);
        // Two uids, which the header and the JSON share, and a name.
        let n_bytes = object.content.delta_bytes().unwrap();
        assert!(n_bytes < 140, "{n_bytes}");
        assert_eq!(entry.object(&path), object);
        assert_eq!(entry.object(&path).digest(), object.digest());
        assert_eq!(entry.borrow_object(&path).encode(), object.encode());
    }

    #[test]
    fn event_with_a_creator_is_not_packed() {
        let object = Arc::new(event("packed-creator", 1, 7).with_creator(Some("ann".into())));
        assert_eq!(Entry::new(&object).plain(), Some(&object));
    }

    #[test]
    fn packed_events_are_found_compared_and_deleted() {
        let mut state = State::new();
        let mut written = Vec::new();
        for seed in 1..=3 {
            let new = event("packed", seed, 1);
            let key = new.key.clone();
            let header = new.header.clone();
            let bytes = new.bytes();
            written.extend(apply(&mut state, Op::Create { key, header, bytes }).puts);
        }
        let snapshot = state.snapshot();
        assert!(snapshot.list(EVENTS, None, None).eq(written.clone()));
        assert_eq!(Vec::from_iter(snapshot.by_owner("owner")), written);
        assert_eq!(snapshot.by_field(EVENTS, "reason", "Started"), written);
        let labelled = snapshot.by_labels(EVENTS, "packed", &[("team", "a")]);
        assert_eq!(labelled, written);

        let decode = |object: &Arc<Object>| Object::decode(&object.encode()).unwrap();
        let loaded = State::load(state.position(), written.iter().map(decode)).unwrap();
        assert_eq!(loaded.hash(), state.hash());
        let before = loaded.snapshot().collection(EVENTS);
        let key = written[1].key.clone();
        let pre = Precondition::NONE;
        apply(&mut state, Op::Delete { key, pre });
        let after = state.snapshot().collection(EVENTS);
        let differences: Vec<_> = before.diff_cloned(&after).collect();
        assert_eq!(differences, [(Some(Arc::clone(&written[1])), None)]);
    }
}
