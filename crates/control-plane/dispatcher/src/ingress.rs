//! Routes and certificates that nodes need to serve Ingresses and Gateways. They are computed once for all sessions.
//!
//! A node gets neither the objects nor their Secrets but what follows from them, under resources of its own: a Secret that
//! one of its pods names too comes and goes apart from this.
//!
//! Level-triggered: after any relevant change, everything is computed again and compared with the previous result.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_base::limits;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_controllers::Around;
use kontiki_proto::node::AssignmentChange;
use kontiki_routes::{
    CERTIFICATES, Certificate, Host, NODE_LABEL, ROUTES, created, gateway, ingress,
};
use kontiki_state::{Interest, Key, Object, Revision, Snapshot, Store, Waker};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Notify, broadcast};

use crate::assignment::removal;
use crate::feed::Batch;

const INGRESSES: &str = "ingresses.networking.k8s.io";
const CLASSES: &str = "ingressclasses.networking.k8s.io";
const SECRETS: &str = "secrets";
/// Changes that come together are worked out together.
const GATHER: Duration = Duration::from_millis(10);
/// All that counts.
const INPUTS: [&str; 8] = [
    INGRESSES,
    CLASSES,
    SECRETS,
    gateway::CLASSES,
    gateway::GATEWAYS,
    gateway::HTTP_ROUTES,
    gateway::GRANTS,
    "namespaces",
];

/// Routes and certificates of this replica's view.
pub(crate) struct Edge {
    store: Store,
    batches: broadcast::WeakSender<Arc<Batch>>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    at: Revision,
    told: Told,
    secrets: BTreeSet<Key>,
}

impl Edge {
    /// Follows a store for as long as somebody holds the feed; changes go out with its batches.
    pub(crate) fn start(store: Store, batches: &broadcast::Sender<Arc<Batch>>) -> Arc<Self> {
        let edge = Arc::new(Self {
            store,
            batches: batches.downgrade(),
            known: Mutex::default(),
        });
        let changed = Arc::new(Notify::new());
        let subscriptions = INPUTS.map(|resource| {
            let changed = Arc::clone(&changed);
            let waker: Waker = Arc::new(move || changed.notify_one());
            edge.store.subscribe(&Interest::resource(resource), waker)
        });
        let follower = Arc::downgrade(&edge);
        spawn(TaskKind::Session, async move {
            let _subscriptions = subscriptions;
            loop {
                changed.notified().await;
                tokio::time::sleep(GATHER).await;
                let Some(edge) = follower.upgrade() else {
                    return;
                };
                edge.refresh(&mut edge.known.lock());
            }
        });
        edge
    }

    /// Everything, and the revision that it is of. What later batches say is newer.
    pub(crate) fn complete(&self) -> (Revision, Vec<AssignmentChange>) {
        let mut known = self.known.lock();
        self.refresh(&mut known);
        (known.at, known.told.values().cloned().collect())
    }

    fn refresh(&self, known: &mut Known) {
        let snapshot = self.store.snapshot();
        if self.is_touched(known) {
            let (wanted, secrets) = wanted(&snapshot);
            let gone = known.told.keys().filter(|key| !wanted.contains_key(*key));
            let mut changes: Vec<_> = gone
                .map(|key| removal(key, "", snapshot.revision()))
                .collect();
            let is_news = |change: &&AssignmentChange| {
                let old = known.told.get(&key_of(change));
                old.is_none_or(|old| old.object_json != change.object_json)
            };
            changes.extend(wanted.values().filter(is_news).cloned());
            if let Some(batches) = self.batches.upgrade().filter(|_| !changes.is_empty()) {
                // No receiver: no session, nobody to tell.
                let _ = batches.send(Arc::new(Batch::Ingress(snapshot.revision(), changes)));
            }
            (known.told, known.secrets) = (wanted, secrets);
        }
        known.at = snapshot.revision();
    }

    /// Whether anything relevant has changed. Only those Secrets are relevant that a route or listener refers to.
    fn is_touched(&self, known: &Known) -> bool {
        INPUTS.iter().any(|resource| {
            let events = self
                .store
                .events_since(resource, known.at, limits::WATCH_BATCH);
            let counts = |key: &Key| *resource != SECRETS || known.secrets.contains(key);
            !events.is_ok_and(|events| {
                let is_all = events.len() < limits::WATCH_BATCH;
                is_all && !events.iter().any(|event| counts(&event.object.key))
            })
        })
    }
}

/// Whether a node may serve Ingresses: its administrator can say no.
pub(crate) fn may_serve(snapshot: &Snapshot, node: &str) -> bool {
    let node = snapshot.find("nodes", "", node);
    node.is_some_and(|node| node.header.label(NODE_LABEL) != Some("false"))
}

/// The changes for the nodes, by object.
type Told = BTreeMap<Key, AssignmentChange>;
/// Secrets, there or not, and the hosts that each is for.
type Secrets = BTreeMap<Key, Vec<Host>>;

/// The routes and certificates for the nodes, and the Secrets that they depend on.
fn wanted(snapshot: &Snapshot) -> (Told, BTreeSet<Key>) {
    let (mut told, mut secrets) = (Told::new(), Secrets::new());
    add_ingresses(snapshot, &mut told, &mut secrets);
    add_gateways(snapshot, &mut told, &mut secrets);
    for (secret, hosts) in &mut secrets {
        hosts.dedup();
        if let Some(object) = snapshot.get(secret)
            && let Some(certificate) = certificate(&object, hosts.clone())
        {
            let namespace = Arc::clone(&secret.namespace);
            let key = Key::new(CERTIFICATES, namespace, Arc::clone(&secret.name));
            tell(&mut told, key, &object, json_of(&certificate));
        }
    }
    (told, secrets.into_keys().collect())
}

fn add_ingresses(snapshot: &Snapshot, told: &mut Told, secrets: &mut Secrets) {
    let classes = snapshot.list(CLASSES, None, None);
    let ours = classes.filter(|class| {
        let class = class.typed::<IngressClass>();
        class.is_ok_and(|class| ingress::is_ours(&class))
    });
    let ours: BTreeSet<Arc<str>> = ours.map(|class| Arc::clone(&class.key.name)).collect();
    for object in snapshot.list(INGRESSES, None, None) {
        let Ok(ingress) = object.typed::<Ingress>() else {
            continue;
        };
        if !ingress::class_of(&ingress).is_some_and(|class| ours.contains(class)) {
            continue;
        }
        let name = format!("Ingress/{}", object.key.name);
        let key = Key::new(ROUTES, Arc::clone(&object.key.namespace), name);
        tell(told, key, &object, routes_json(&object, &ingress));
        for (secret, names) in ingress::certificates(&ingress) {
            let key = Key::new(SECRETS, Arc::clone(&object.key.namespace), secret);
            secrets.entry(key).or_default().extend(names);
        }
    }
}

fn add_gateways(snapshot: &Snapshot, told: &mut Told, secrets: &mut Secrets) {
    let around = Around(snapshot);
    for object in snapshot.list(gateway::GATEWAYS, None, None) {
        let Ok(found) = object.typed::<gateway::Gateway>() else {
            continue;
        };
        if !around.is_ours(&found.spec.gateway_class_name) {
            continue;
        }
        let name = format!("Gateway/{}", object.key.name);
        let key = Key::new(ROUTES, Arc::clone(&object.key.namespace), name);
        tell(
            told,
            key,
            &object,
            json_of(&gateway::routes_of_gateway(&found)),
        );
        for listener in gateway::listeners(&found, &around) {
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
        let routes = gateway::evaluate(&route, &around).routes;
        if !routes.rules.is_empty() {
            let name = format!("HTTPRoute/{}", object.key.name);
            let key = Key::new(ROUTES, Arc::clone(&object.key.namespace), name);
            tell(told, key, &object, json_of(&routes));
        }
    }
}

fn tell(told: &mut Told, key: Key, of: &Object, object_json: Bytes) {
    let mut change = removal(&key, "", of.revision);
    change.object_json = object_json;
    told.insert(key, change);
}

fn key_of(change: &AssignmentChange) -> Key {
    Key::new(
        change.resource.as_str(),
        change.namespace.as_str(),
        change.name.as_str(),
    )
}

struct RoutesJson(Bytes);

/// Routes of an Ingress, worked out once for each revision.
fn routes_json(object: &Object, ingress: &Ingress) -> Bytes {
    let make = |_: &Object| Ok::<_, Infallible>(RoutesJson(json_of(&ingress::routes(ingress))));
    match object.project(make) {
        Ok(routes) => routes.0.clone(),
        Err(never) => match never {},
    }
}

/// A Secret's certificate; none when it has no such data.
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
    let json = serde_json::to_vec(value);
    json.expect("routes and certificates are plain data").into()
}

#[cfg(test)]
mod tests;
