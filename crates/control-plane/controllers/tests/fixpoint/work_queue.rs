//! A model of the manager's work queue: keys from watches, requeued keys, and all keys at startup.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_controllers::{CONTROLLERS, Role, View, WorkKey};
use kontiki_state::{Object, Snapshot};

/// A controller and one of its keys.
pub type WorkItem = (usize, WorkKey);

#[derive(Default)]
pub struct WorkQueue {
    /// The snapshot of the previous step. `None` at startup.
    seen: Option<Snapshot>,
    due: BTreeMap<WorkItem, u64>,
}

impl WorkQueue {
    /// Requeues a key at the given time.
    pub fn requeue_at(&mut self, item: WorkItem, at_ms: u64) {
        let due = self.due.entry(item).or_insert(at_ms);
        *due = at_ms.min(*due);
    }

    /// When the next requeued key is due.
    pub fn next_ms(&self) -> Option<u64> {
        self.due.values().min().copied()
    }

    /// The keys to reconcile now.
    pub fn take(&mut self, view: &View<'_>) -> BTreeSet<WorkItem> {
        let mut items = BTreeSet::new();
        let now = view.snapshot;
        match self.seen.replace(now.clone()) {
            None => items = all_keys(view),
            Some(before) => {
                let changed = now.objects();
                for object in changed.filter(|it| it.revision > before.revision()) {
                    items.extend(match before.get(&object.key) {
                        Some(old) => map_update(view, &old, object),
                        None => map_object(view, object),
                    });
                }
                let gone = before.objects().filter(|it| now.get(&it.key).is_none());
                items.extend(gone.flat_map(|object| map_object(view, object)));
            }
        }
        let is_due = |_: &WorkItem, at: &mut u64| *at <= view.now_ms;
        items.extend(self.due.extract_if(.., is_due).map(|(item, _)| item));
        items
    }
}

fn map_object(view: &View<'_>, object: &Object) -> Vec<WorkItem> {
    let keys_of = |role: Role| {
        let keys = kontiki_controllers::map_object(role, view, object);
        assert!(keys.is_empty() || !role.ignores(object), "{role:?} must not ignore {object:?}");
        keys
    };
    Role::ALL.map(keys_of).concat()
}

fn map_update(view: &View<'_>, previous: &Object, object: &Object) -> Vec<WorkItem> {
    Role::ALL.map(|role| kontiki_controllers::map_update(role, view, previous, object)).concat()
}

/// All keys of all controllers, as after a relist.
pub fn all_keys(view: &View<'_>) -> BTreeSet<WorkItem> {
    let controllers = CONTROLLERS.iter().enumerate();
    let initial_keys =
        controllers.flat_map(|(idx, it)| it.initial_keys().into_iter().map(move |key| (idx, key)));
    let mut items: BTreeSet<WorkItem> = initial_keys.collect();
    let objects = view.snapshot.objects();
    objects.for_each(|object| items.extend(map_object(view, object)));
    items
}
