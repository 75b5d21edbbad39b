//! Lists all objects of a set of resources, one slice at a time.
//!
//! A new leader has to read every object, which takes many seconds in a large cluster. Between two
//! slices, a loop can process new events, do its work, or be stopped. Each slice is read from the
//! newest snapshot; changes behind the sweep's position arrive as events of the feed.

use std::collections::VecDeque;
use std::sync::Arc;

use kontiki_base::resources::ResourceId;
use kontiki_state::{Object, Snapshot};

/// The number of objects in one slice. Decoding them takes a few milliseconds.
pub const SLICE_SIZE: usize = 256;

/// The position of a listing that is in progress.
#[derive(Default)]
pub struct Sweep {
    /// The resource that is being read, and the last object that was returned of it.
    current: Option<(ResourceId, Option<Arc<Object>>)>,
    waiting: VecDeque<ResourceId>,
}

impl Sweep {
    /// Adds resources at the end. One that is being read is finished first and then read again, so
    /// that a sweep gets to the last object however often this is called.
    pub fn add(&mut self, resources: impl IntoIterator<Item = ResourceId>) {
        for resource in resources {
            if !self.waiting.contains(&resource) {
                self.waiting.push_back(resource);
            }
        }
    }

    pub fn is_done(&self) -> bool {
        self.current.is_none() && self.waiting.is_empty()
    }

    /// The next objects, at most `SLICE_SIZE`.
    pub fn next_slice(&mut self, snapshot: &Snapshot) -> Vec<Arc<Object>> {
        let mut slice = Vec::new();
        while let Some((resource, last)) = self.next_position() {
            let after = last.as_ref().map(|it| (&*it.key.namespace, &*it.key.name));
            let objects = snapshot.list(&resource, None, after);
            slice.extend(objects.take(SLICE_SIZE - slice.len()));
            if slice.len() == SLICE_SIZE {
                self.current = Some((resource, slice.last().cloned()));
                break;
            }
        }
        slice
    }

    fn next_position(&mut self) -> Option<(ResourceId, Option<Arc<Object>>)> {
        self.current.take().or_else(|| Some((self.waiting.pop_front()?, None)))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use kontiki_state::{Command, Header, Key, Op, Proposal, Store};

    use super::*;

    fn store_with(counts: &[(&str, usize)]) -> Store {
        let store = Store::default();
        for (resource, count) in counts {
            for n in 0..*count {
                let op = Op::Create {
                    key: Key::new(
                        ResourceId::new(resource),
                        format!("ns-{}", n % 3),
                        n.to_string(),
                    ),
                    header: Header::default(),
                    bytes: "{}".into(),
                };
                let proposals = vec![Proposal::batch(vec![op])];
                let index = store.snapshot().index() + 1;
                store.apply(index, 1, &Command::Batch { proposals });
            }
        }
        store
    }

    fn drain(sweep: &mut Sweep, snapshot: &Snapshot) -> Vec<Key> {
        let mut keys = Vec::new();
        while !sweep.is_done() {
            let slice = sweep.next_slice(snapshot);
            assert!(slice.len() <= SLICE_SIZE);
            keys.extend(slice.iter().map(|object| object.key.clone()));
        }
        keys
    }

    #[test]
    fn each_object_is_listed_once() {
        let store =
            store_with(&[("nodes", SLICE_SIZE), ("pods", 2 * SLICE_SIZE + 1), ("secrets", 1)]);
        let snapshot = store.snapshot();
        let mut sweep = Sweep::default();
        sweep.add(["leases", "nodes", "pods", "pods", "secrets"].map(ResourceId::new));
        let all: Vec<Key> = snapshot.objects().map(|it| it.key.clone()).collect();
        assert_eq!(drain(&mut sweep, &snapshot), all);
    }

    #[test]
    fn readded_resource_is_finished_and_then_listed_again() {
        let snapshot = store_with(&[("pods", SLICE_SIZE + 1)]).snapshot();
        let mut sweep = Sweep::default();
        sweep.add([PODS.clone()]);
        assert_eq!(sweep.next_slice(&snapshot).len(), SLICE_SIZE);
        sweep.add([PODS.clone()]);
        let all: Vec<Key> = snapshot.objects().map(|it| it.key.clone()).collect();
        assert_eq!(drain(&mut sweep, &snapshot), [&all[SLICE_SIZE..], &all].concat());
    }
}
