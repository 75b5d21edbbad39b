//! Changes that every node needs: Services, EndpointSlices, and the fields of Nodes from which routes are made. They are read
//! and encoded once for all sessions.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::limits;
use kontiki_base::resources::{ENDPOINT_SLICES, NODES, ResourceId, SERVICES};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_state::{Event, EventKind, Object, Revision, Snapshot, Store, Subscription, TooOld};
use serde_json::json;
use tokio::sync::{Notify, broadcast};

use crate::assignment::ingress::IngressRoutes;
use crate::assignment::{change, probed, removal, subscribe_all};

/// Resources that go to every node, in the order of a complete assignment: the largest last.
const RESOURCES: [&ResourceId; 3] = [SERVICES, ENDPOINT_SLICES, NODES];
/// The number of batches by which a session may lag behind. After that, everything is sent again.
const MAX_LAG_BATCHES: usize = 256;

#[derive(Debug)]
pub(crate) enum Batch {
    Changes(Vec<AssignmentChange>),
    /// Changes of ingress routes and certificates up to a revision.
    Ingress(Revision, Vec<AssignmentChange>),
    /// The watch history was compacted, so sessions must start over from a snapshot.
    Reset,
}

pub(crate) struct Feed {
    batches: broadcast::Sender<Arc<Batch>>,
    pub(crate) routes: Arc<IngressRoutes>,
}

impl Feed {
    /// Follows a store until the feed is dropped.
    pub(crate) fn start(store: Store) -> Self {
        let (batches, _) = broadcast::channel(MAX_LAG_BATCHES);
        let (changed, subscriptions) = subscribe_all(&store, RESOURCES);
        let cursors = [store.revision(); RESOURCES.len()];
        let routes = IngressRoutes::start(store.clone(), &batches);
        let follower = Follower {
            store,
            cursors,
            batches: batches.clone().downgrade(),
        };
        spawn(TaskKind::Session, follower.run(changed, subscriptions));
        Self { batches, routes }
    }

    /// Returns all future batches. Callers take a snapshot afterwards, and skip changes that it already contains.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<Batch>> {
        self.batches.subscribe()
    }
}

struct Follower {
    store: Store,
    cursors: [Revision; RESOURCES.len()],
    batches: broadcast::WeakSender<Arc<Batch>>,
}

impl Follower {
    async fn run(mut self, changed: Arc<Notify>, _subscriptions: [Subscription; RESOURCES.len()]) {
        loop {
            tokio::select! {
                biased;
                () = changed.notified() => {}
                // Checks whether the dispatcher has been dropped.
                () = tokio::time::sleep(std::time::Duration::from_secs(60)) => {}
            }
            let Some(batches) = self.batches.upgrade() else {
                return;
            };
            for index in 0..RESOURCES.len() {
                while let Some(batch) = self.step(index) {
                    // Fails only if there is no session.
                    let _ = batches.send(Arc::new(batch));
                }
            }
        }
    }

    fn step(&mut self, index: usize) -> Option<Batch> {
        loop {
            let (resource, cursor) = (RESOURCES[index], self.cursors[index]);
            match self
                .store
                .events_since(resource, cursor, limits::WATCH_BATCH)
            {
                Ok(events) => {
                    self.cursors[index] = events.last()?.revision;
                    debug_assert!(self.cursors[index] > cursor, "the cursor must advance");
                    let changes: Vec<_> = events.iter().filter_map(|e| change_for(e)).collect();
                    if !changes.is_empty() {
                        return Some(Batch::Changes(changes));
                    }
                }
                Err(TooOld { .. }) => {
                    self.cursors = [self.store.revision(); RESOURCES.len()];
                    return Some(Batch::Reset);
                }
            }
        }
    }
}

/// Everything that goes to every node.
pub(crate) fn complete(snapshot: &Snapshot) -> Vec<AssignmentChange> {
    RESOURCES
        .iter()
        .flat_map(|resource| snapshot.list(resource, None, None))
        .map(|object| change(&object, shared_json(&object)))
        .collect()
}

/// The change to send for an event, or `None` if no field that nodes receive has changed.
fn change_for(event: &Event) -> Option<AssignmentChange> {
    let object = &event.object;
    if event.kind == EventKind::Deleted {
        return Some(removal(&object.key, &object.header.uid, event.revision));
    }
    let json = shared_json(object);
    let old_node = event.previous.as_ref().filter(|_| is_node(object));
    let is_changed = old_node.is_none_or(|previous| {
        shared_json(previous) != json || previous.header.uid != object.header.uid
    });
    is_changed.then(|| change(object, json))
}

fn is_node(object: &Object) -> bool {
    object.key.resource == NODES
}

fn shared_json(object: &Object) -> Bytes {
    if is_node(object) {
        route_json(object)
    } else {
        object.json_without_managed_fields()
    }
}

struct RouteJson(Bytes);

/// The name, pod CIDRs and addresses of a node: enough for a route. Every change goes to all nodes, so heartbeats and conditions
/// are left out, except that a node that answers probes is marked as ready.
fn route_json(node: &Object) -> Bytes {
    let Ok(route) = node.project(|node| {
        let value = node.value();
        let take = |pointer: &str| value.pointer(pointer);
        let mut route = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": take("/metadata/name"), "uid": take("/metadata/uid"), "annotations": crate::announcement::for_peers(&value)},
            "spec": {"podCIDR": take("/spec/podCIDR"), "podCIDRs": take("/spec/podCIDRs")},
            "status": {"addresses": take("/status/addresses")},
        });
        if probed::answers_probes(&value) {
            route["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
        }
        Ok::<_, Infallible>(RouteJson(route.to_string().into()))
    });
    route.0.clone()
}
