//! Finds the certificates that Ingresses and Gateways ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::names;
use kontiki_base::resources::{GATEWAYS, INGRESSES, LISTENER_SETS, ResourceId, SECRETS};
use kontiki_queries::{GatewayIndex, SnapshotResolver, certificates, parent_object_key};
use kontiki_routes::{Host, gateway, ingress, issuance};
use kontiki_settings::{ClusterSettings, Issuer};
use kontiki_state::{Key, Object, Revision, Snapshot};
use serde::Deserialize;

use crate::ownership::HostOwners;

/// The resource of cert-manager's Certificates.
pub const CERT_MANAGER_CERTIFICATES: &str = "certificates.cert-manager.io";
/// The most names that Let's Encrypt puts into one certificate.
const MAX_NAMES: usize = 100;
/// The most reasons that are reported for one Secret.
const MAX_REFUSALS: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// An ACME server, with the URL of its directory.
    Acme(String),
    Local,
    /// The local CA, used because no issuer is configured. Certificates go into stand-in Secrets,
    /// so the name that the user chose stays free.
    StandIn,
}

impl Mode {
    /// `None` if no certificates are issued.
    pub fn new(settings: &ClusterSettings, local_by_default: bool) -> Option<Self> {
        match &settings.certificate_issuer {
            _ if settings.disabled.ingress => None,
            Some(Issuer::Acme(directory)) => Some(Self::Acme(directory.clone())),
            Some(Issuer::Local) => Some(Self::Local),
            Some(Issuer::Disabled) => None,
            None => local_by_default.then_some(Self::StandIn),
        }
    }
}

/// The certificate that one TLS Secret should contain.
#[derive(Clone)]
pub struct Request {
    /// The Secret that the owners name.
    pub named: Key,
    /// The Secret that is written: the named one, or its stand-in.
    pub secret: Key,
    /// The names that may be certified.
    pub hosts: BTreeSet<String>,
    /// The Ingresses and Gateways, which get the events.
    pub owners: Vec<Arc<Object>>,
    /// Why some hosts are left out.
    pub refusals: BTreeSet<String>,
    /// Whether an owner asks cert-manager or the like to create the Secret.
    pub names_other_issuer: bool,
    /// Whether an Ingress also serves the certificate for all hosts that have no other.
    pub is_default: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WithMetadata {
    metadata: ObjectMeta,
}

#[derive(Deserialize)]
struct CertManagerCertificate {
    spec: CertManagerSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CertManagerSpec {
    secret_name: String,
}

/// The hostnames of the routes that attach to each listener of each Gateway, with the revisions at
/// which the routes were created.
type RouteHosts = BTreeMap<(Key, String), Vec<(Host, Revision)>>;

/// The requests, sorted by `named`, whether or not their Secrets exist.
pub fn find(snapshot: &Snapshot, settings: &ClusterSettings, mode: &Mode) -> Vec<Request> {
    let mut index = GatewayIndex::default();
    index.update(snapshot);
    let route_hosts = route_hosts(&index);
    let host_owners = host_owners(snapshot, settings, &index, &route_hosts);
    let mut requests = BTreeMap::new();
    let mut excluded = BTreeSet::new();
    let mut delegated = BTreeSet::new();
    let mut defaults = BTreeSet::new();
    let resources = [INGRESSES, GATEWAYS, LISTENER_SETS];
    for owner in resources.into_iter().flat_map(|resource| snapshot.list(resource, None, None)) {
        for reference in certificates::references(snapshot, &owner) {
            // A ReferenceGrant allows reading a Secret, not creating it.
            if reference.secret.namespace != owner.key.namespace {
                continue;
            }
            match owner.typed::<WithMetadata>() {
                Ok(it) if !issuance::opts_out(&it.metadata) => {
                    // A stand-in has its own name, so it cannot conflict with another issuer.
                    if *mode != Mode::StandIn && issuance::names_other_issuer(&it.metadata) {
                        delegated.insert(reference.secret.clone());
                    }
                }
                _ => excluded.extend([reference.secret.clone()]),
            }
            if reference.listener.is_none() && reference.hosts.contains(&Host::Any) {
                defaults.insert(reference.secret.clone());
            }
            let hosts = match reference.listener {
                Some(listener) if reference.hosts == [Host::Any] => {
                    let attached = route_hosts.get(&(owner.key.clone(), listener));
                    attached.into_iter().flatten().map(|(host, _)| host.clone()).collect()
                }
                _ => reference.hosts,
            };
            for host in hosts.iter().filter(|host| **host != Host::Any) {
                requests
                    .entry(reference.secret.clone())
                    .or_insert_with(|| Request::new(&reference.secret, mode))
                    .add(&owner, host.text(), mode, &host_owners);
            }
        }
    }
    if *mode != Mode::StandIn {
        excluded.extend(secrets_of_cert_manager(snapshot));
    }
    let included = requests.into_values().filter(|request| !excluded.contains(&request.named));
    let complete = |request: Request| Request {
        names_other_issuer: delegated.contains(&request.named),
        is_default: defaults.contains(&request.named),
        ..request
    };
    included.map(complete).collect()
}

impl Request {
    fn new(named: &Key, mode: &Mode) -> Self {
        let mut secret = named.clone();
        if *mode == Mode::StandIn {
            secret.name = issuance::stand_in_name(&named.name).into();
        }
        Self {
            named: named.clone(),
            secret,
            hosts: BTreeSet::new(),
            owners: Vec::new(),
            refusals: BTreeSet::new(),
            names_other_issuer: false,
            is_default: false,
        }
    }

    fn add(&mut self, owner: &Arc<Object>, name: String, mode: &Mode, owners: &HostOwners<'_>) {
        if self.owners.last().is_none_or(|last| last.key != owner.key) {
            self.owners.push(Arc::clone(owner));
        }
        if self.hosts.contains(&name) {
            return;
        }
        let is_acme = matches!(mode, Mode::Acme(_));
        let refusal = if !names::dns1123_subdomain(&self.secret.name).is_empty() {
            "the name of the Secret is invalid or too long".to_owned()
        } else if name.parse::<IpAddr>().is_ok() {
            "it is an IP address, not a DNS name".to_owned()
        } else if is_acme && name.starts_with("*.") {
            "HTTP-01 cannot validate a wildcard. List the hosts one by one, or use cert-manager."
                .to_owned()
        } else if let Err(refusal) = owners.check(&name, &self.named.namespace) {
            refusal.to_string()
        } else if self.hosts.len() == MAX_NAMES {
            format!(
                "a certificate has at most {MAX_NAMES} names. Use a second Secret for the other \
                 hosts."
            )
        } else {
            self.hosts.insert(name);
            return;
        };
        if self.refusals.len() < MAX_REFUSALS {
            self.refusals.insert(format!("{name} gets no certificate, because {refusal}"));
        }
    }
}

fn secrets_of_cert_manager(snapshot: &Snapshot) -> Vec<Key> {
    let resource = ResourceId::new(CERT_MANAGER_CERTIFICATES);
    let secret_of = |object: Arc<Object>| {
        let certificate = object.typed::<CertManagerCertificate>().ok()?;
        Some(Key::new(SECRETS, Arc::clone(&object.key.namespace), &*certificate.spec.secret_name))
    };
    snapshot.list(&resource, None, None).filter_map(secret_of).collect()
}

fn route_hosts(index: &GatewayIndex) -> RouteHosts {
    let mut found = RouteHosts::new();
    for indexed in index.routes() {
        let Ok(route) = indexed.object.typed::<gateway::Route>() else {
            continue;
        };
        for status in &indexed.evaluated.parents {
            for listener in status.accepted.iter().flatten() {
                let hosts = route.spec.hostnames.iter().map(|name| Host::from_gateway(name));
                let key = (parent_object_key(&status.parent), listener.clone());
                found.entry(key).or_default().extend(hosts.map(|it| (it, indexed.object.created)));
            }
        }
    }
    found
}

/// Finds out which namespace was the first to serve each host. The hostnames of a route count for
/// the namespace of the route's Gateway, because that namespace holds the certificate.
fn host_owners<'a>(
    snapshot: &Snapshot,
    settings: &'a ClusterSettings,
    index: &GatewayIndex,
    route_hosts: &RouteHosts,
) -> HostOwners<'a> {
    let resolver = SnapshotResolver(snapshot);
    let mut owners = HostOwners::new(&settings.reserved_hosts);
    for object in snapshot.list(INGRESSES, None, None) {
        if let Ok(parsed) = object.typed::<Ingress>()
            && ingress::claim(&parsed, &resolver).is_some()
        {
            for host in ingress::hosts(&parsed) {
                owners.claim(&host, &object.key.namespace, object.created);
            }
        }
    }
    for parent in index.gateways().parents() {
        if let Some(object) = snapshot.get(&parent_object_key(&parent.key)) {
            for listener in parent.listeners.iter().filter(|listener| listener.active.is_some()) {
                owners.claim(&listener.host(), &object.key.namespace, object.created);
                if listener.host() != Host::Any {
                    continue;
                }
                let attached = route_hosts.get(&(object.key.clone(), listener.spec.name.clone()));
                for (host, created) in attached.into_iter().flatten() {
                    owners.claim(host, &object.key.namespace, object.created.max(*created));
                }
            }
        }
    }
    owners
}
