//! Routes and certificates that nodes need to serve Ingresses and Gateways. They are computed once
//! for all sessions.
//!
//! A node gets derived objects under pseudo-resources, not the Ingresses and Secrets themselves. A
//! Secret that one of its pods also refers to is therefore assigned and removed independently. Of a
//! Secret for basic authentication, which must be in the namespace of its Ingress, a node gets only
//! the password hashes, as part of the routes.
//!
//! Level-triggered: after any relevant change, everything is computed again and compared with the
//! previous result.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::limits;
use kontiki_base::resources::{INGRESS_CLASSES, INGRESSES, NAMESPACES, NODES, ResourceId, SECRETS};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::SnapshotResolver;
use kontiki_routes::ingress::Claim;
use kontiki_routes::{
    CERTIFICATES, Certificate, Host, NODE_LABEL, ROUTES, created, gateway, ingress,
};
use kontiki_state::{Key, Object, Revision, Snapshot, Store};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::broadcast;

use crate::assignment::{removal, removals, subscribe_all};

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// The number of batches by which a session may lag behind. After that, it gets a complete
/// assignment.
const MAX_LAG_BATCHES: usize = 256;
/// A Secret with more hosts is sent as several certificates, so that each fits into a message.
const MAX_CERTIFICATE_HOSTS: usize = 4096;
const INPUT_RESOURCES: [&ResourceId; 8] = [
    INGRESSES,
    INGRESS_CLASSES,
    SECRETS,
    gateway::CLASSES,
    gateway::GATEWAYS,
    gateway::HTTP_ROUTES,
    gateway::GRANTS,
    NAMESPACES,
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
    objects: Assignments,
    secrets: BTreeSet<Key>,
}

impl IngressRoutes {
    /// Follows a store until the routes are dropped.
    pub(crate) fn start(store: Store) -> Arc<Self> {
        let ingress_routes = Arc::new(Self {
            store,
            batches: broadcast::Sender::new(MAX_LAG_BATCHES),
            state: Mutex::default(),
        });
        let (changed, subscriptions) = subscribe_all(&ingress_routes.store, INPUT_RESOURCES);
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
        (state.revision, state.objects.values().cloned().collect())
    }

    fn refresh(&self, state: &mut RouteState) {
        let snapshot = self.store.snapshot();
        if self.inputs_changed(state) {
            let (desired, secrets) = compute(&snapshot);
            let mut changes = removals(state.objects.keys(), &desired, snapshot.revision());
            for (key, change) in &desired {
                let old = state.objects.get(key);
                if old.is_none_or(|old| old.object_json != change.object_json) {
                    changes.push(change.clone());
                }
            }
            if !changes.is_empty() {
                let revision = snapshot.revision();
                // Fails only if there is no session.
                let _ = self.batches.send(Arc::new(Batch { revision, changes }));
            }
            (state.objects, state.secrets) = (desired, secrets);
        }
        state.revision = snapshot.revision();
    }

    /// Whether anything relevant has changed. Only those Secrets are relevant that a route or
    /// listener refers to.
    fn inputs_changed(&self, state: &RouteState) -> bool {
        INPUT_RESOURCES.iter().any(|resource| {
            let events = self.store.events_since(resource, state.revision, limits::WATCH_BATCH);
            let is_relevant = |key: &Key| *resource != SECRETS || state.secrets.contains(key);
            !events.is_ok_and(|events| {
                let is_complete = events.len() < limits::WATCH_BATCH;
                is_complete && !events.iter().any(|event| is_relevant(&event.object.key))
            })
        })
    }
}

/// Whether a node may serve Ingresses. An administrator can turn that off with a label.
pub(crate) fn may_serve(snapshot: &Snapshot, node: &str) -> bool {
    let node = snapshot.find(NODES, "", node);
    node.is_some_and(|node| node.header.label(NODE_LABEL) != Some("false"))
}

/// The changes for the nodes, by object.
type Assignments = BTreeMap<Key, AssignmentChange>;
/// The referenced Secrets, including missing ones, each with the hosts for which it holds the
/// certificate.
type Secrets = BTreeMap<Key, Vec<Host>>;

/// The routes and certificates for the nodes, and the Secrets that they depend on.
fn compute(snapshot: &Snapshot) -> (Assignments, BTreeSet<Key>) {
    let (mut objects, mut secrets) = (Assignments::new(), Secrets::new());
    add_ingresses(snapshot, &mut objects, &mut secrets);
    add_gateways(snapshot, &mut objects, &mut secrets);
    for (secret, hosts) in &mut secrets {
        hosts.sort_unstable();
        hosts.dedup();
        for (idx, hosts) in hosts.chunks(MAX_CERTIFICATE_HOSTS).enumerate() {
            if let Some(object) = snapshot.get(secret)
                && let Some(certificate) = certificate(&object, hosts.to_vec())
            {
                let name = match idx {
                    0 => secret.name.to_string(),
                    _ => format!("{}/{idx}", secret.name),
                };
                let key = Key::new(CERTIFICATES, Arc::clone(&secret.namespace), name);
                insert(&mut objects, key, &object, json_of(&certificate));
            }
        }
    }
    (objects, secrets.into_keys().collect())
}

fn add_ingresses(snapshot: &Snapshot, objects: &mut Assignments, secrets: &mut Secrets) {
    let resolver = SnapshotResolver(snapshot);
    for object in snapshot.list(INGRESSES, None, None) {
        let Ok(ingress) = object.typed::<Ingress>() else {
            continue;
        };
        let Some(claim) = ingress::claim(&ingress, &resolver) else {
            continue;
        };
        let name = format!("Ingress/{}", object.key.name);
        let key = Key::new(ROUTES, Arc::clone(&object.key.namespace), name);
        insert(objects, key, &object, routes_json(&object, &ingress, claim, &resolver));
        let users = ingress::auth_secret(&ingress).map(|secret| (secret, Vec::new()));
        for (secret, names) in ingress::certificates(&ingress).into_iter().chain(users) {
            let key = Key::new(SECRETS, Arc::clone(&object.key.namespace), secret);
            secrets.entry(key).or_default().extend(names);
        }
    }
}

fn add_gateways(snapshot: &Snapshot, objects: &mut Assignments, secrets: &mut Secrets) {
    let resolver = SnapshotResolver(snapshot);
    for object in snapshot.list(gateway::GATEWAYS, None, None) {
        let Ok(parsed) = object.typed::<gateway::Gateway>() else {
            continue;
        };
        if !resolver.is_built_in_class(&parsed.spec.gateway_class_name) {
            continue;
        }
        let name = format!("Gateway/{}", object.key.name);
        let key = Key::new(ROUTES, Arc::clone(&object.key.namespace), name);
        let routes = gateway::routes_of_gateway(&parsed);
        insert(objects, key, &object, json_of(&routes));
        for listener in gateway::listeners(&parsed, &resolver) {
            for (namespace, name) in &listener.secrets {
                let key = Key::new(SECRETS, namespace.as_str(), name.as_str());
                secrets.entry(key).or_default().push(listener.host());
            }
        }
    }
    for object in snapshot.list(gateway::HTTP_ROUTES, None, None) {
        let Ok(route) = object.typed::<gateway::HttpRoute>() else {
            continue;
        };
        let routes = gateway::evaluate(&route, &resolver).routes;
        if !routes.rules.is_empty() {
            let name = format!("HTTPRoute/{}", object.key.name);
            let key = Key::new(ROUTES, Arc::clone(&object.key.namespace), name);
            insert(objects, key, &object, json_of(&routes));
        }
    }
}

fn insert(objects: &mut Assignments, key: Key, source: &Object, object_json: Bytes) {
    let mut change = removal(&key, "", source.revision);
    change.object_json = object_json;
    objects.insert(key, change);
}

/// The routes of an Ingress, with the other inputs that they were computed from: the claim, and the
/// revision of the Secret for basic authentication.
#[derive(Default)]
struct CachedRoutes(Mutex<Option<(Claim, Option<Revision>, Bytes)>>);

/// The routes of an Ingress, cached for each revision.
fn routes_json(
    object: &Object,
    ingress: &Ingress,
    claim: Claim,
    resolver: &SnapshotResolver<'_>,
) -> Bytes {
    let users = ingress::auth_secret(ingress)
        .and_then(|name| resolver.0.find(SECRETS, &object.key.namespace, name));
    let revision = users.map(|secret| secret.revision);
    let Ok(cached) = object.project(|_: &Object| Ok::<_, Infallible>(CachedRoutes::default()));
    let mut cached = cached.0.lock();
    cached.take_if(|old| (old.0, old.1) != (claim, revision));
    let translate = || json_of(&ingress::translate(ingress, claim, resolver).routes);
    let (.., json) = cached.get_or_insert_with(|| (claim, revision, translate()));
    json.clone()
}

/// The certificate in a TLS Secret, or `None` if a key is missing.
fn certificate(object: &Object, hosts: Vec<Host>) -> Option<Certificate> {
    let secret = object.typed::<Secret>().ok()?;
    let text = |name: &str| {
        let bytes = secret.data.as_ref()?.get(name)?;
        String::from_utf8(bytes.0.clone()).ok()
    };
    Some(Certificate {
        created: created(&secret.metadata),
        hosts,
        chain_pem: text("tls.crt")?,
        key_pem: text("tls.key")?,
    })
}

fn json_of<T: Serialize>(value: &T) -> Bytes {
    serde_json::to_vec(value).expect("routes and certificates serialize").into()
}

#[cfg(test)]
mod tests;
