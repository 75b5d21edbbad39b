//! The latest state of each shared object in one form, ordered by the revision of its last change.
//!
//! The changes that a node lacks are therefore always at the end of the table, however long the
//! node was away and whichever replica served it before. An object that changes often moves to the
//! end, so a slow reader skips its older states. A deleted object leaves a tombstone.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kontiki_base::limits;
use kontiki_base::resources::{ENDPOINT_SLICES, NODES, SERVICES};
use kontiki_proto::node::{FeedObject, FeedSlice, FeedUpdate};
use kontiki_state::{Event, EventKind, Key, Object, Revision, Store, TooOld};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use prost::Message as _;

use super::RESOURCES;
use super::form::Form;
use super::pass::SharedPass;
use super::slice::Slice;

/// A reader that has missed more deletions than this starts over.
pub(super) const MAX_TOMBSTONES: usize = if cfg!(test) { 8 } else { 16_384 };

/// The revision of a change, and a serial number that keeps entries of the same revision apart.
pub(super) type Place = (Revision, u64);

pub(super) struct Table {
    store: Store,
    pub(super) form: Form,
    state: RwLock<State>,
    /// The revision at which the last round ended, and that round's changes. They are `None` if the
    /// table had dropped tombstones that the round needs.
    round: Mutex<(Revision, Option<Arc<SharedPass>>)>,
    /// The encoded pass over all objects, which exists only while sessions read it.
    full_pass: Mutex<Weak<SharedPass>>,
}

#[derive(Default)]
pub(super) struct State {
    is_built: bool,
    /// The table shows the store at this revision.
    pub(super) revision: Revision,
    /// Deletions up to this revision may have no tombstone.
    pub(super) floor: Revision,
    pub(super) entries: BTreeMap<Place, Entry>,
    places: BTreeMap<Key, Place>,
    /// The places of the tombstones, oldest first. A tombstone's entry is gone if its name has been
    /// used again.
    tombstones: VecDeque<Place>,
    next_serial: u64,
    has_changed: bool,
}

pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) content: Content,
}

pub(super) enum Content {
    Json { uid: Arc<str>, json: Bytes },
    Slice(Slice),
    Deleted,
}

impl Table {
    /// An empty table, which is built by the first [`Self::catch_up`].
    pub(super) fn new(store: Store, form: Form) -> Self {
        Self {
            store,
            form,
            state: RwLock::default(),
            round: Mutex::default(),
            full_pass: Mutex::default(),
        }
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub(super) fn is_built(&self) -> bool {
        self.read().is_built
    }

    /// Whether an entry has changed since the last call.
    pub(super) fn take_changed(&self) -> bool {
        std::mem::take(&mut self.state.write().has_changed)
    }

    /// Encodes the changes since the last call. Only for the compact form.
    pub(super) fn end_round(&self, epoch: u64) {
        let from = self.round.lock().0;
        let state = self.read();
        let pass = (from >= state.floor).then(|| SharedPass::round(&state, from, epoch));
        *self.round.lock() = (state.revision, pass.map(Arc::new));
    }

    /// The changes of the last round.
    pub(super) fn round(&self) -> Option<Arc<SharedPass>> {
        self.round.lock().1.clone()
    }

    /// All objects at a revision from which a reader can continue. Only for the compact form.
    pub(super) fn full_pass(&self) -> Arc<SharedPass> {
        let mut shared = self.full_pass.lock();
        let state = self.read();
        let usable = shared.upgrade().filter(|pass| pass.to >= state.floor);
        usable.unwrap_or_else(|| {
            let pass = Arc::new(SharedPass::full(&state));
            *shared = Arc::downgrade(&pass);
            pass
        })
    }

    /// Whether the store may have changed a Service after a revision.
    pub(super) fn has_services_after(&self, revision: Revision) -> bool {
        let events = self.store.events_since(SERVICES, revision, 1);
        !events.is_ok_and(|events| events.is_empty())
    }

    /// Applies the store's changes since the last call.
    pub(super) fn catch_up(&self) {
        let mut state = self.state.write();
        let revision = self.store.revision();
        if state.is_built
            && let Ok(events) = self.events(state.revision, revision)
        {
            for event in events {
                if event.kind == EventKind::Deleted {
                    state.delete(&event.object.key, event.revision);
                } else {
                    state.put(&event.object, self.form);
                }
            }
            state.revision = revision;
        } else {
            *state = self.build();
        }
    }

    /// The events of all shared resources between two revisions, oldest first.
    fn events(&self, after: Revision, through: Revision) -> Result<Vec<Arc<Event>>, TooOld> {
        let mut events = Vec::new();
        for resource in RESOURCES {
            let mut cursor = after;
            while cursor < through {
                let batch = self.store.events_since(resource, cursor, limits::WATCH_BATCH)?;
                cursor = batch.last().map_or(through, |last| last.revision);
                events.extend(batch.into_iter().filter(|it| it.revision <= through));
            }
        }
        events.sort_by_key(|event| event.revision);
        Ok(events)
    }

    fn build(&self) -> State {
        let snapshot = self.store.snapshot();
        let mut state = State {
            is_built: true,
            revision: snapshot.revision(),
            floor: snapshot.revision(),
            has_changed: true,
            ..State::default()
        };
        for resource in RESOURCES {
            for object in snapshot.list(resource, None, None) {
                state.put(&object, self.form);
            }
        }
        state
    }
}

impl State {
    pub(super) fn entries_after(&self, place: Place) -> impl Iterator<Item = (&Place, &Entry)> {
        self.entries.range((Bound::Excluded(place), Bound::Unbounded))
    }

    /// Stores an object. It keeps its place if nothing that nodes receive has changed.
    fn put(&mut self, object: &Object, form: Form) {
        let new = if form == Form::Compact && object.key.resource == ENDPOINT_SLICES {
            Content::Slice(Slice::new(object))
        } else {
            Content::Json { uid: Arc::clone(&object.header.uid), json: form.json(object) }
        };
        let place = self.places.get(&object.key).copied();
        let content = match place.and_then(|place| self.entries.get_mut(&place)) {
            Some(entry) => {
                if !entry.content.update(new) {
                    return;
                }
                std::mem::replace(&mut entry.content, Content::Deleted)
            }
            None => new,
        };
        self.append(&object.key, object.revision, content);
    }

    fn delete(&mut self, key: &Key, revision: Revision) {
        let place = self.append(key, revision, Content::Deleted);
        self.tombstones.push_back(place);
        if self.tombstones.len() > MAX_TOMBSTONES
            && let Some(oldest) = self.tombstones.pop_front()
            && let Some(entry) = self.entries.remove(&oldest)
        {
            self.places.remove(&entry.key);
            self.floor = self.floor.max(oldest.0);
        }
    }

    fn append(&mut self, key: &Key, revision: Revision, content: Content) -> Place {
        let place = (revision, self.next_serial);
        self.next_serial += 1;
        if let Some(old) = self.places.insert(key.clone(), place) {
            self.entries.remove(&old);
        }
        let key = key.clone();
        self.entries.insert(place, Entry { key, content });
        self.has_changed = true;
        place
    }
}

impl Entry {
    /// Appends the changes that a node at revision `known` lacks to an encoded `FeedUpdate`.
    pub(super) fn encode_since(&self, known: Revision, encoded: &mut Vec<u8>) {
        if let Content::Slice(slice) = &self.content {
            return slice.encode_since(known, encoded);
        }
        let json = self.content.json().map(|(_, json)| json.clone());
        let object = FeedObject {
            namespace: String::from(&*self.key.namespace),
            name: String::from(&*self.key.name),
            json: json.unwrap_or_default(),
        };
        let mut update = FeedUpdate::default();
        match &self.key.resource {
            SERVICES => update.services.push(object),
            NODES => update.nodes.push(object),
            _ => update.slices.push(FeedSlice {
                namespace: object.namespace,
                name: object.name,
                deleted: true,
                ..FeedSlice::default()
            }),
        }
        encoded.extend(update.encode_to_vec());
    }
}

impl Content {
    /// Returns whether nodes see a difference.
    fn update(&mut self, new: Self) -> bool {
        match (self, new) {
            (Self::Slice(old), Self::Slice(new)) => old.update(new),
            (old, new) => {
                let has_changed = old.json().is_none() || old.json() != new.json();
                *old = new;
                has_changed
            }
        }
    }

    /// The uid and the JSON.
    pub(super) fn json(&self) -> Option<(&str, &Bytes)> {
        match self {
            Self::Json { uid, json } => Some((&**uid, json)),
            Self::Slice(_) | Self::Deleted => None,
        }
    }
}
