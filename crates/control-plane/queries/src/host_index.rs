//! Finds the objects of other namespaces that use the same host at the same addresses.
//!
//! Namespaces may share a host, but one namespace can then take the requests of the other, so both
//! are warned. A host in `reserved-hosts` has no conflicts, because only its owners can use it.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_base::resources::{INGRESSES, ResourceId};
use kontiki_routes::gateway::{
    GATEWAYS, GRPC_ROUTES, Gateways, HTTP_ROUTES, LISTENER_SETS, ObjectName, Parent, TLS_ROUTES,
    serving_parents,
};
use kontiki_routes::{Problem, ProblemKind, ingress};
use kontiki_state::{Collection, Difference, Key, Object, Snapshot};
use serde_json::Value;

use crate::gateway_resolver::GatewayResolver;
use crate::route_object::RouteObject;
use crate::{SnapshotResolver, cluster_settings, reserved_hosts};

/// The resources whose objects name hosts.
const RESOURCES: [&ResourceId; 6] =
    [INGRESSES, GATEWAYS, LISTENER_SETS, HTTP_ROUTES, GRPC_ROUTES, TLS_ROUTES];
/// The maximum number of conflicts that are reported for one object.
const MAX_CONFLICTS: usize = 4;
/// The maximum number of other objects' uses of a host that are examined for one object. Without
/// it, many objects that name one host but are not served would cost quadratic time.
const MAX_EXAMINED: usize = 1024;

/// The objects that name each host. Before it answers, it applies the changes since the snapshot
/// that it saw last.
#[derive(Default)]
pub struct HostIndex {
    seen: [Collection; RESOURCES.len()],
    /// By host and namespace.
    users: BTreeMap<String, BTreeMap<Arc<str>, BTreeSet<Key>>>,
}

/// Another namespace's use of a host.
pub struct HostConflict {
    pub rival: Arc<Object>,
    /// The problem of the object that was checked.
    pub problem: Problem,
    /// The problem of `rival`.
    pub rival_problem: Problem,
}

/// Where an object is served.
struct Place {
    /// Empty for the shared addresses.
    addresses: Vec<IpAddr>,
    /// `None` for an Ingress.
    gateway: Option<ObjectName>,
    is_route: bool,
}

impl HostIndex {
    /// The conflicts of a stored object. `gateways` must be those of `snapshot`.
    pub fn conflicts(
        &mut self,
        snapshot: &Snapshot,
        gateways: &Gateways,
        object: &Object,
    ) -> Vec<HostConflict> {
        let Some(object) = RouteObject::stored(object) else {
            return Vec::new();
        };
        self.find(snapshot, &object, |it| places(snapshot, it, || gateways))
    }

    /// The warnings about the conflicts of an object that is being written.
    pub fn warnings(&mut self, snapshot: &Snapshot, object: &Value) -> Vec<String> {
        let Some(object) = RouteObject::written(object) else {
            return Vec::new();
        };
        let gateways = LazyCell::new(|| GatewayResolver::new(snapshot).gateways(Some(&object)));
        let places_of = |it: &RouteObject| places(snapshot, it, || LazyCell::force(&gateways));
        let conflicts = self.find(snapshot, &object, places_of);
        conflicts.into_iter().map(|conflict| conflict.problem.message).collect()
    }

    fn find(
        &mut self,
        snapshot: &Snapshot,
        object: &RouteObject,
        places_of: impl Fn(&RouteObject) -> Vec<Place>,
    ) -> Vec<HostConflict> {
        self.update(snapshot);
        if cluster_settings(snapshot).disabled.ingress {
            return Vec::new();
        }
        let name = object.name();
        let hosts = object.hosts();
        let reserved = reserved_hosts(snapshot);
        let own_places = LazyCell::new(|| places_of(object));
        let mut examined = BTreeSet::new();
        hosts
            .iter()
            .filter(|host| !reserved.is_reserved(host))
            .flat_map(|host| self.foreign_users(host, &name.namespace).map(move |key| (host, key)))
            .take(MAX_EXAMINED)
            .take_while(|_| !own_places.is_empty())
            .filter(|&(_, key)| examined.insert(key))
            .filter_map(|(host, key)| {
                let rival = snapshot.get(key)?;
                let decoded = RouteObject::stored(&rival)?;
                let meets = |place: &Place| own_places.iter().any(|own| own.competes_with(place));
                places_of(&decoded).iter().any(meets).then(|| HostConflict {
                    rival,
                    problem: problem(host, &decoded),
                    rival_problem: problem(host, object),
                })
            })
            .take(MAX_CONFLICTS)
            .collect()
    }

    /// The objects outside of a namespace that name a host.
    fn foreign_users<'a>(
        &'a self,
        host: &str,
        own_namespace: &'a str,
    ) -> impl Iterator<Item = &'a Key> {
        let by_namespace = self.users.get(host).into_iter().flatten();
        by_namespace.filter(move |(it, _)| ***it != *own_namespace).flat_map(|(_, keys)| keys)
    }

    fn update(&mut self, snapshot: &Snapshot) {
        let hosts = |object: &Object| RouteObject::stored(object).map(|it| it.hosts());
        for (idx, resource) in RESOURCES.into_iter().enumerate() {
            let current = snapshot.collection(resource);
            let seen = std::mem::replace(&mut self.seen[idx], current.clone());
            for Difference { old, new } in seen.diff(&current) {
                if let Some(old) = old {
                    for host in hosts(old).unwrap_or_default() {
                        self.remove(&host, &old.key);
                    }
                }
                if let Some(new) = new {
                    for host in hosts(new).unwrap_or_default() {
                        let by_namespace = self.users.entry(host).or_default();
                        let keys = by_namespace.entry(Arc::clone(&new.key.namespace)).or_default();
                        keys.insert(new.key.clone());
                    }
                }
            }
        }
    }

    fn remove(&mut self, host: &str, key: &Key) {
        let Some(by_namespace) = self.users.get_mut(host) else {
            return;
        };
        if let Some(keys) = by_namespace.get_mut(&key.namespace) {
            keys.remove(key);
            if keys.is_empty() {
                by_namespace.remove(&key.namespace);
            }
        }
        if by_namespace.is_empty() {
            self.users.remove(host);
        }
    }
}

impl Place {
    /// A Gateway's listener does not compete with the routes and ListenerSets of the same Gateway,
    /// because it shares its host with them on purpose.
    fn competes_with(&self, other: &Self) -> bool {
        let is_delegated = self.gateway.is_some()
            && self.gateway == other.gateway
            && !(self.is_route && other.is_route);
        let shares_address = self.addresses.is_empty() && other.addresses.is_empty()
            || self.addresses.iter().any(|address| other.addresses.contains(address));
        shares_address && !is_delegated
    }
}

/// Where an object is served. `gateways` is only called for objects of the Gateway API.
fn places<'a>(
    snapshot: &Snapshot,
    object: &RouteObject,
    gateways: impl FnOnce() -> &'a Gateways,
) -> Vec<Place> {
    let at = |parent: &Parent, is_route: bool| Place {
        addresses: parent.dedicated_addresses().to_vec(),
        gateway: Some(parent.gateway.clone()),
        is_route,
    };
    match object {
        RouteObject::Ingress(object) => {
            let claim = ingress::claim(object, &SnapshotResolver(snapshot));
            Vec::from_iter(claim.map(|_| Place {
                addresses: Vec::new(),
                gateway: None,
                is_route: false,
            }))
        }
        RouteObject::Route(kind, route) => {
            let resolver = GatewayResolver::new(snapshot);
            let parents = serving_parents(*kind, route, gateways(), &resolver);
            parents.into_iter().map(|parent| at(parent, true)).collect()
        }
        _ => {
            let parent = object.parent_key().and_then(|key| gateways().get(&key));
            let served = parent.filter(|it| it.listeners.iter().any(|it| it.active.is_some()));
            Vec::from_iter(served.map(|parent| at(parent, false)))
        }
    }
}

fn problem(host: &str, other: &RouteObject) -> Problem {
    let kind = other.kind();
    let name = other.name();
    let message = format!(
        "the host {host} is also used by {kind} {name}, so either object may receive requests that \
         are meant for the other. An administrator can list the namespaces that may use the host \
         in the setting reserved-hosts."
    );
    Problem { kind: ProblemKind::HostConflict, message }
}
