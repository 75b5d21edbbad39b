//! Collects the routes and certificates that nodes should have at one revision.

mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::resources::{CONFIG_MAPS, INGRESSES, SECRETS};
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::certificates::{challenge_routes, challenges_key, served_secret};
use kontiki_queries::{
    GatewayIndex, IndexedRoute, SnapshotResolver, cluster_settings, cluster_settings_key,
    parent_object_key, reserved_hosts,
};
use kontiki_routes::gateway::{CA_KEY, ObjectName, Parent};
use kontiki_routes::ingress::Claim;
use kontiki_routes::{
    CERTIFICATES, CaBundle, Certificate, Host, ROUTES, ReservedHosts, Routes, WildcardUsers,
    created, ingress, issuance,
};
use kontiki_state::{Key, Object, Revision, Snapshot};
use parking_lot::Mutex;
use serde::Serialize;

pub(super) use self::update::ChangedInputs;
use crate::assignment::removal;

/// A Secret with more hosts is sent as several certificates, so that each fits into a message.
const MAX_CERTIFICATE_HOSTS: usize = 4096;

#[derive(Default)]
pub(super) struct Desired {
    /// The changes for the nodes, by object.
    pub(super) objects: BTreeMap<Key, AssignmentChange>,
    /// The ConfigMaps whose CA bundles are in `objects`, or would be if they existed.
    pub(super) ca_config_maps: BTreeSet<Key>,
    /// The part of `Collector::certificates` that comes from Gateways.
    gateway_certificates: BTreeMap<Key, Vec<Host>>,
    /// Maps the key of a stand-in Secret to the key of the TLS Secret that it replaces while that
    /// Secret is missing.
    stand_ins: BTreeMap<Key, Key>,
}

struct Collector<'a> {
    snapshot: &'a Snapshot,
    desired: Desired,
    /// The Secrets with certificates, each with its hosts on port 443 of the shared addresses.
    certificates: BTreeMap<Key, Vec<Host>>,
    ca_bundles: BTreeSet<String>,
    settings: Option<Arc<Object>>,
    reserved: Arc<ReservedHosts>,
    /// Only filled if hosts are reserved.
    wildcard_users: WildcardUsers,
}

impl Desired {
    /// `index` must be up to date with `snapshot`.
    pub(super) fn collect(snapshot: &Snapshot, index: &GatewayIndex) -> Self {
        if cluster_settings(snapshot).disabled.ingress {
            return Self::default();
        }
        let mut collector = Collector::new(snapshot);
        for parent in index.gateways().parents() {
            collector.add_parent(parent);
        }
        collector.desired.gateway_certificates = collector.certificates.clone();
        for object in snapshot.list(INGRESSES, None, None) {
            collector.add_ingress(&object);
        }
        for route in index.routes() {
            collector.add_route(route);
        }
        collector.add_challenges(index);
        collector.add_reservations();
        collector.add_ca_bundles();
        collector.add_certificates();
        collector.desired
    }

    /// Adds the `Routes` that follow from an object.
    fn insert_routes(&mut self, kind: &str, source: &Object, json: Bytes) {
        self.insert(routes_key(kind, &source.key), source, json);
    }

    fn insert(&mut self, key: Key, source: &Object, object_json: Bytes) {
        let change = AssignmentChange { object_json, ..removal(&key, "", source.revision) };
        self.objects.insert(key, change);
    }
}

impl<'a> Collector<'a> {
    fn new(snapshot: &'a Snapshot) -> Self {
        Self {
            snapshot,
            desired: Desired::default(),
            certificates: BTreeMap::new(),
            ca_bundles: BTreeSet::new(),
            settings: snapshot.get(&cluster_settings_key()),
            reserved: reserved_hosts(snapshot),
            wildcard_users: WildcardUsers::new(),
        }
    }

    fn add_ingress(&mut self, object: &Object) {
        let Ok(ingress) = object.typed::<Ingress>() else {
            return;
        };
        let Some(claim) = ingress::claim(&ingress, &SnapshotResolver(self.snapshot)) else {
            return;
        };
        let json = self.ingress_json(object, &ingress, claim);
        self.desired.insert_routes("Ingress", object, json);
        let namespace = &*object.key.namespace;
        let secret_key = |name: &str| Key::new(SECRETS, namespace, name);
        for (secret, mut hosts) in ingress::certificates(&ingress) {
            hosts.retain(|host| self.reserved.allows(host, namespace));
            if !hosts.is_empty() {
                self.certificates.entry(secret_key(secret)).or_default().extend(hosts);
            }
        }
        if !self.reserved.is_empty() {
            for host in &ingress::rule_hosts(&ingress) {
                self.add_wildcard_user(host, namespace);
            }
        }
    }

    /// The routes of an Ingress, cached for each revision.
    fn ingress_json(&self, object: &Object, ingress: &Ingress, claim: Claim) -> Bytes {
        let users = ingress::auth_secret(ingress)
            .and_then(|name| self.snapshot.find(SECRETS, &object.key.namespace, name));
        let revisions = [&users, &self.settings].map(|it| it.as_ref().map(|it| it.revision));
        let Ok(cached) = object.project(|_: &Object| Ok::<_, Infallible>(CachedRoutes::default()));
        let mut cached = cached.0.lock();
        cached.take_if(|old| old.0 != (claim, revisions));
        let (_, json) = cached.get_or_insert_with(|| {
            let resolver = SnapshotResolver(self.snapshot);
            let mut routes = ingress::translate(ingress, claim, &resolver).routes;
            self.reserved.restrict(&mut routes, &object.key.namespace);
            ((claim, revisions), json_of(&routes))
        });
        json.clone()
    }

    /// Adds a Gateway or a ListenerSet.
    fn add_parent(&mut self, parent: &Parent) {
        let Some(object) = self.snapshot.get(&parent_object_key(&parent.key)) else {
            return;
        };
        let routes = parent.routes();
        self.ca_bundles.extend(routes.ca_bundles().cloned());
        self.desired.insert_routes(parent.key.kind.name(), &object, json_of(&routes));
        for state in &parent.listeners {
            let Some(listener) = &state.active else {
                continue;
            };
            let shared_host = listener.frontend.is_none().then_some(&listener.host);
            for secret in &state.secrets {
                self.certificate_hosts(secret).extend(shared_host.cloned());
            }
        }
        if let Some(Ok(secret)) = &parent.client_certificate
            && parent.is_served()
        {
            self.certificate_hosts(secret);
        }
    }

    /// Adds a certificate, and returns its hosts.
    fn certificate_hosts(&mut self, secret: &ObjectName) -> &mut Vec<Host> {
        let key = Key::new(SECRETS, secret.namespace.as_str(), secret.name.as_str());
        self.certificates.entry(key).or_default()
    }

    fn add_route(&mut self, route: &IndexedRoute) {
        let routes = &route.evaluated.routes;
        if routes.effective_rules().is_empty() {
            return;
        }
        self.ca_bundles.extend(routes.ca_bundles().cloned());
        self.desired.insert_routes(route.kind.name(), &route.object, json_of(routes));
        if !self.reserved.is_empty() {
            let open = routes.rules.iter().filter(|rule| {
                rule.hosts.is_empty() || rule.hosts.iter().any(|host| !host.is_exact())
            });
            for listener in open.flat_map(|rule| &rule.listeners) {
                self.add_wildcard_user(&listener.host, &route.object.key.namespace);
            }
        }
    }

    fn add_wildcard_user(&mut self, host: &Host, namespace: &str) {
        if !host.is_exact() && self.reserved.allows(host, namespace) {
            self.wildcard_users.entry(host.clone()).or_default().insert(namespace.to_owned());
        }
    }

    /// Adds the responses to the pending ACME challenges.
    fn add_challenges(&mut self, index: &GatewayIndex) {
        if let Some(object) = self.snapshot.get(&challenges_key())
            && let Some(routes) = challenge_routes(self.snapshot, index.gateways())
        {
            self.desired.insert_routes("ConfigMap", &object, json_of(&routes));
        }
    }

    /// Without other routes, the reservations are left out, because they would make nodes open
    /// their ports.
    fn add_reservations(&mut self) {
        if let Some(settings) = &self.settings
            && !self.reserved.is_empty()
            && !self.desired.objects.is_empty()
        {
            let routes = self.reserved.routes(&self.wildcard_users);
            self.desired.insert_routes("Settings", settings, json_of(&routes));
        }
    }

    fn add_ca_bundles(&mut self) {
        for bundle in &self.ca_bundles {
            let (namespace, name) = bundle.split_once('/').unwrap_or_default();
            let key = Key::new(CONFIG_MAPS, namespace, name);
            if let Some(object) = self.snapshot.get(&key)
                && let Some(pem) = ca_certificates(&object)
            {
                let ca_bundle = Some(CaBundle { name: bundle.clone(), pem });
                let routes = Routes { ca_bundle, ..Routes::default() };
                self.desired.insert_routes("ConfigMap", &object, json_of(&routes));
            }
            self.desired.ca_config_maps.insert(key);
        }
    }

    fn add_certificates(&mut self) {
        for (secret, mut hosts) in std::mem::take(&mut self.certificates) {
            hosts.sort_unstable();
            hosts.dedup();
            // A certificate without hosts is still used by the listeners and backends that name it.
            let chunks = hosts.chunks(MAX_CERTIFICATE_HOSTS).map(<[Host]>::to_vec);
            for (idx, hosts) in chunks.chain(hosts.is_empty().then(Vec::new)).enumerate() {
                if let Some(object) = served_secret(self.snapshot, &secret.namespace, &secret.name)
                {
                    let certificate = certificate(&object, hosts);
                    let key = certificate_key(&secret, idx);
                    self.desired.insert(key, &object, json_of(&certificate));
                }
            }
            self.desired.stand_ins.insert(stand_in_key(&secret), secret);
        }
    }
}

fn routes_key(kind: &str, source: &Key) -> Key {
    Key::new(ROUTES, Arc::clone(&source.namespace), format!("{kind}/{}", source.name))
}

/// Returns the key of the object that holds a Secret's certificate and chunk number `idx` of the
/// certificate's hosts.
fn certificate_key(secret: &Key, idx: usize) -> Key {
    let name = match idx {
        0 => secret.name.to_string(),
        _ => format!("{}/{idx}", secret.name),
    };
    Key::new(CERTIFICATES, Arc::clone(&secret.namespace), name)
}

fn stand_in_key(secret: &Key) -> Key {
    Key::new(SECRETS, Arc::clone(&secret.namespace), issuance::stand_in_name(&secret.name))
}

/// What the routes of an Ingress depend on besides the Ingress: the claim, and the revisions of the
/// Secret for basic authentication and of the settings.
type IngressInputs = (Claim, [Option<Revision>; 2]);

#[derive(Default)]
struct CachedRoutes(Mutex<Option<(IngressInputs, Bytes)>>);

fn ca_certificates(config_map: &Object) -> Option<String> {
    config_map.typed::<ConfigMap>().ok()?.data.as_ref()?.get(CA_KEY).cloned()
}

/// The certificate in a TLS Secret. An unusable one is sent too, with empty texts, so that its
/// hosts are still redirected to HTTPS.
fn certificate(object: &Object, hosts: Vec<Host>) -> Certificate {
    let secret = object.typed::<Secret>().unwrap_or_default();
    let text = |name: &str| {
        let bytes = secret.data.as_ref()?.get(name)?;
        Some(String::from_utf8_lossy(&bytes.0).into_owned())
    };
    let (chain_pem, key_pem) = text("tls.crt").zip(text("tls.key")).unwrap_or_default();
    Certificate { created: created(&secret.metadata), hosts, chain_pem, key_pem }
}

fn json_of<T: Serialize>(value: &T) -> Bytes {
    serde_json::to_vec(value).expect("routes and certificates serialize").into()
}
