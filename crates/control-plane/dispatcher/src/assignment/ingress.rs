//! Computes the routes and certificates that nodes need to serve Ingresses and Gateways. They are
//! computed once for all sessions.
//!
//! A node gets derived objects under pseudo-resources, not the Ingresses and Secrets themselves. If
//! a pod on the node uses the same Secret, that Secret is assigned and removed independently. A
//! Secret for basic authentication must be in the namespace of its Ingress. The node gets only the
//! password hashes from that Secret, as part of the routes.
//!
//! When Ingresses, Secrets or ACME challenges change, only the objects derived from them are
//! recomputed. After any other relevant change, everything is recomputed and compared with the
//! previous result. The changes go out with the next round of the feed.

mod buckets;
mod desired;
pub(crate) mod reader;

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::{
    CONFIG_MAPS, INGRESS_CLASSES, INGRESSES, NAMESPACES, NODES, ResourceId, SECRETS, SERVICES,
};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::certificates::challenges_key;
use kontiki_queries::{GatewayIndex, IngressIndex, is_cluster_settings};
use kontiki_routes::{NODE_LABEL, gateway};
use kontiki_state::{Collection, Difference, Key, Revision, Snapshot, Store};
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};

use self::buckets::{Batch, Buckets};
use self::desired::{ChangedInputs, Desired};
use crate::assignment::subscribe_all;

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// The number of batches by which a session may lag behind. After that, it gets a complete
/// assignment.
const MAX_LAG_BATCHES: usize = 256;
/// The resources whose changes may change routes or certificates. Gateways also depend on the
/// nodes' addresses and ports, but their statuses follow those.
const WATCHED_RESOURCES: [&ResourceId; 16] = [
    INGRESSES,
    INGRESS_CLASSES,
    SECRETS,
    CONFIG_MAPS,
    SERVICES,
    NAMESPACES,
    gateway::CLASSES,
    gateway::GATEWAYS,
    gateway::LISTENER_SETS,
    gateway::HTTP_ROUTES,
    gateway::GRPC_ROUTES,
    gateway::TLS_ROUTES,
    gateway::TCP_ROUTES,
    gateway::UDP_ROUTES,
    gateway::BACKEND_TLS_POLICIES,
    gateway::GRANTS,
];

/// The routes and certificates that follow from this replica's store.
pub(crate) struct IngressRoutes {
    store: Store,
    /// Locked before `buckets`.
    state: Mutex<RouteState>,
    buckets: Mutex<Buckets>,
    /// Notified when there are changes for the next round of the feed.
    has_changes: Notify,
    batches: broadcast::Sender<Arc<Batch>>,
}

#[derive(Default)]
struct RouteState {
    /// `None` until the routes are first computed.
    revision: Option<Revision>,
    gateway_api: GatewayIndex,
    ingresses: IngressIndex,
    /// The objects that the routes were computed from, besides those in the two indexes.
    classes: Collection,
    config_maps: Collection,
    secrets: Collection,
    desired: Desired,
}

impl IngressRoutes {
    /// Follows a store until the routes are dropped.
    pub(crate) fn start(store: Store) -> Arc<Self> {
        let ingress_routes = Arc::new(Self {
            store,
            state: Mutex::default(),
            buckets: Mutex::default(),
            has_changes: Notify::new(),
            batches: broadcast::Sender::new(MAX_LAG_BATCHES),
        });
        let (changed, subscriptions) = subscribe_all(&ingress_routes.store, WATCHED_RESOURCES);
        // A replica without sessions has the routes ready too, for when another replica fails.
        changed.notify_one();
        let follower = Arc::downgrade(&ingress_routes);
        spawn(TaskKind::Session, async move {
            let _subscriptions = subscriptions;
            loop {
                changed.notified().await;
                tokio::time::sleep(DEBOUNCE).await;
                let Some(ingress_routes) = follower.upgrade() else {
                    return;
                };
                ingress_routes.refresh();
            }
        });
        ingress_routes
    }

    /// Waits until routes or certificates have changed. Only the feed calls this. Cancel safe.
    pub(super) async fn changed(&self) {
        self.has_changes.notified().await;
    }

    /// Encodes the changes since the last call, unless no session needs them.
    pub(super) fn take_batch(&self) -> Option<Batch> {
        let mut buckets = self.buckets.lock();
        if self.batches.receiver_count() == 0 {
            buckets.skip_batch();
        }
        buckets.take_batch()
    }

    /// Lets sessions read a batch. It does not wake them.
    pub(super) fn publish(&self, batch: Batch) {
        // Fails only if there is no session.
        let _ = self.batches.send(Arc::new(batch));
    }

    /// Brings the buckets up to date with the store.
    fn refresh(&self) {
        let mut state = self.state.lock();
        let changes = state.update(&self.store.snapshot());
        if !changes.is_empty() {
            self.buckets.lock().apply(changes);
            self.has_changes.notify_one();
        }
    }
}

impl RouteState {
    /// Catches up with a snapshot, and returns the changes of routes and certificates.
    fn update(&mut self, snapshot: &Snapshot) -> Vec<AssignmentChange> {
        let previous = self.revision.replace(snapshot.revision());
        if previous == self.revision {
            return Vec::new();
        }
        let ingresses = self.ingresses.update(snapshot);
        let has_gateway_api_changed = self.gateway_api.update(snapshot);
        let classes = changed_keys(&mut self.classes, snapshot, INGRESS_CLASSES);
        let config_maps = changed_keys(&mut self.config_maps, snapshot, CONFIG_MAPS);
        let secrets = changed_keys(&mut self.secrets, snapshot, SECRETS);
        let needs_rebuild = previous.is_none()
            || has_gateway_api_changed
            || !classes.is_empty()
            || config_maps
                .iter()
                .any(|key| is_cluster_settings(key) || self.desired.ca_config_maps.contains(key));
        if !needs_rebuild {
            let challenges = config_maps.contains(&challenges_key());
            let changed = ChangedInputs { ingresses, secrets, challenges };
            let updated =
                self.desired.update(snapshot, &self.ingresses, &self.gateway_api, changed);
            if let Some(changes) = updated {
                return changes;
            }
        }
        self.desired.rebuild(snapshot, &self.gateway_api)
    }
}

/// Replaces `seen` with the objects of `resource` in a snapshot, and returns the keys that differ.
fn changed_keys(seen: &mut Collection, snapshot: &Snapshot, resource: &ResourceId) -> Vec<Key> {
    let previous = std::mem::replace(seen, snapshot.collection(resource));
    let objects = previous.diff(seen).filter_map(|Difference { old, new }| new.or(old));
    objects.map(|object| object.key.clone()).collect()
}

/// Whether a node may serve Ingresses. An administrator can turn that off with a label.
pub(crate) fn may_serve(snapshot: &Snapshot, node: &str) -> bool {
    let node = snapshot.find(NODES, "", node);
    node.is_some_and(|node| node.header.label(NODE_LABEL) != Some("false"))
}

#[cfg(test)]
mod resume_tests;
#[cfg(test)]
mod tests;
