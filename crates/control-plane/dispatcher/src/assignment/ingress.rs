//! Computes the routes and certificates that nodes need to serve Ingresses and Gateways. They are
//! computed once for all sessions.
//!
//! A node gets derived objects under pseudo-resources, not the Ingresses and Secrets themselves. If
//! a pod on the node uses the same Secret, that Secret is assigned and removed independently. A
//! Secret for basic authentication must be in the namespace of its Ingress. The node gets only the
//! password hashes from that Secret, as part of the routes.
//!
//! When Ingresses or Secrets change, only the objects derived from them are recomputed. After any
//! other relevant change, everything is recomputed and compared with the previous result.

mod desired;

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::limits;
use kontiki_base::resources::{
    CONFIG_MAPS, INGRESS_CLASSES, INGRESSES, NAMESPACES, NODES, ResourceId, SECRETS, SERVICES,
};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::{GatewayIndex, IngressIndex, is_cluster_settings};
use kontiki_routes::{NODE_LABEL, gateway};
use kontiki_state::{Key, Revision, Snapshot, Store};
use parking_lot::Mutex;
use tokio::sync::broadcast;

use self::desired::Desired;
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

/// Changes of routes and certificates up to a revision.
pub(crate) struct Batch {
    pub(crate) revision: Revision,
    pub(crate) changes: Vec<AssignmentChange>,
}

/// The routes and certificates that follow from this replica's store.
pub(crate) struct IngressRoutes {
    store: Store,
    batches: broadcast::Sender<Arc<Batch>>,
    state: Mutex<RouteState>,
}

#[derive(Default)]
struct RouteState {
    revision: Revision,
    gateway_api: GatewayIndex,
    ingresses: IngressIndex,
    desired: Desired,
}

impl IngressRoutes {
    /// Follows a store until the routes are dropped.
    pub(crate) fn start(store: Store) -> Arc<Self> {
        let ingress_routes = Arc::new(Self {
            store,
            batches: broadcast::Sender::new(MAX_LAG_BATCHES),
            state: Mutex::default(),
        });
        let (changed, subscriptions) = subscribe_all(&ingress_routes.store, WATCHED_RESOURCES);
        let follower = Arc::downgrade(&ingress_routes);
        spawn(TaskKind::Session, async move {
            let _subscriptions = subscriptions;
            loop {
                changed.notified().await;
                tokio::time::sleep(DEBOUNCE).await;
                let Some(ingress_routes) = follower.upgrade() else {
                    return;
                };
                ingress_routes.refresh(&mut ingress_routes.state.lock());
            }
        });
        ingress_routes
    }

    /// Subscribes to all future batches. Callers then call [`Self::complete`], and skip the batches
    /// that its result already contains.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<Batch>> {
        self.batches.subscribe()
    }

    /// All routes and certificates, and their revision. Later batches are newer.
    pub(crate) fn complete(&self) -> (Revision, Vec<AssignmentChange>) {
        let mut state = self.state.lock();
        self.refresh(&mut state);
        (state.revision, state.desired.objects.values().cloned().collect())
    }

    fn refresh(&self, state: &mut RouteState) {
        let snapshot = self.store.snapshot();
        let ingresses = state.ingresses.update(&snapshot);
        let has_changed = state.gateway_api.update(&snapshot) || self.other_inputs_changed(state);
        let secrets = if has_changed { None } else { self.changed_since(SECRETS, state.revision) };
        let desired = &mut state.desired;
        let changes = secrets
            .and_then(|secrets| desired.update(&snapshot, &state.ingresses, &ingresses, secrets))
            .unwrap_or_else(|| desired.rebuild(&snapshot, &state.gateway_api));
        state.revision = snapshot.revision();
        if !changes.is_empty() {
            // Fails only if there is no session.
            let _ = self.batches.send(Arc::new(Batch { revision: state.revision, changes }));
        }
    }

    /// Whether an IngressClass, the settings, or a ConfigMap whose content is sent to nodes has
    /// changed.
    fn other_inputs_changed(&self, state: &RouteState) -> bool {
        let is_relevant = |key: &Key| {
            key.resource == INGRESS_CLASSES
                || is_cluster_settings(key)
                || state.desired.config_maps.contains(key)
        };
        [INGRESS_CLASSES, CONFIG_MAPS].into_iter().any(|resource| {
            self.changed_since(resource, state.revision).is_none_or(|it| it.iter().any(is_relevant))
        })
    }

    /// Returns the keys of `resource` that have changed since `revision`, or `None` if there were
    /// too many changes to list.
    fn changed_since(&self, resource: &ResourceId, revision: Revision) -> Option<Vec<Key>> {
        let events = self.store.events_since(resource, revision, limits::WATCH_BATCH).ok()?;
        let keys = events.iter().map(|event| event.object.key.clone());
        (events.len() < limits::WATCH_BATCH).then(|| keys.collect())
    }
}

/// Whether a node may serve Ingresses. An administrator can turn that off with a label.
pub(crate) fn may_serve(snapshot: &Snapshot, node: &str) -> bool {
    let node = snapshot.find(NODES, "", node);
    node.is_some_and(|node| node.header.label(NODE_LABEL) != Some("false"))
}

#[cfg(test)]
mod tests;
