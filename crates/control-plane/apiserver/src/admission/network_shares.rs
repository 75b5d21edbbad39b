//! `NetworkShares`: every node has limited capacity for the rules, routes and ports of the
//! cluster's Services, Ingresses, routes and Gateways. This admission plugin keeps one namespace
//! from using up that capacity.
//!
//! A namespace may use seven eighths of the capacity that other namespaces do not use. Only writes
//! that increase the usage are checked, so existing objects keep working and can still be updated.
//!
//! The usage of an object is computed from that object alone. This allows the totals to be updated
//! incrementally as the store changes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use kontiki_apimachinery::json::lenient::items;
use kontiki_base::fair_quota::Limits;
use kontiki_base::resources::{
    GATEWAYS, GRPC_ROUTES, HTTP_ROUTES, INGRESSES, LISTENER_SETS, ResourceId, SERVICES, TCP_ROUTES,
    TLS_ROUTES, UDP_ROUTES,
};
use kontiki_base::status::Status;
use kontiki_queries::cluster_settings;
use kontiki_state::{Collection, Difference, Snapshot, Store};
use parking_lot::Mutex;
use serde_json::Value;

use super::{Operation, Phase, Plugin, Request};

/// A limit that applies on every node, and that all namespaces share.
struct Budget {
    resources: &'static [&'static ResourceId],
    /// Computes how much of the capacity an object with this spec uses.
    weigh: fn(&ResourceId, &Value) -> u64,
    capacity: u64,
    /// A namespace may always use this much, even if other namespaces have exceeded the capacity.
    min_share: u64,
    unit: &'static str,
}

const BUDGETS: [Budget; 3] = [
    Budget {
        resources: &[SERVICES],
        weigh: service_frontends,
        capacity: 1 << 20,
        min_share: 1024,
        unit: "pairs of a Service's port and address",
    },
    Budget {
        resources: &[INGRESSES, HTTP_ROUTES, GRPC_ROUTES, TLS_ROUTES, TCP_ROUTES, UDP_ROUTES],
        weigh: route_entries,
        capacity: 1 << 20,
        min_share: 1024,
        unit: "paths and matches of Ingresses and routes",
    },
    Budget {
        resources: &[GATEWAYS, LISTENER_SETS],
        weigh: listener_ports,
        capacity: 8192,
        min_share: 16,
        unit: "ports of Gateways other than 80 and 443",
    },
];

pub(super) struct NetworkShares;

/// The usage of each budget in `BUDGETS`, as of the last write that was checked against that
/// budget.
#[derive(Default)]
pub(crate) struct NetworkUsage([Mutex<Usage>; BUDGETS.len()]);

#[derive(Default)]
struct Usage {
    /// The objects that have been counted.
    seen: HashMap<&'static ResourceId, Collection>,
    by_namespace: HashMap<Arc<str>, u64>,
    total: u64,
}

impl Plugin for NetworkShares {
    fn only_phase(&self) -> Option<Phase> {
        Some(Phase::Validating)
    }

    fn handles(&self, request: &Request<'_>, snapshot: &Snapshot) -> bool {
        let target = request.target;
        let resource = request.target.kind.resource();
        matches!(request.operation, Operation::Create | Operation::Update)
            && target.subresource.is_none()
            && budget_index(resource).is_some()
            && (resource == SERVICES || !cluster_settings(snapshot).disabled.ingress)
    }

    fn validate_sync(&self, request: &Request<'_>, new: &Value) -> Result<(), Status> {
        let server = request.server;
        let target = request.target;
        let resource = target.kind.resource();
        let namespace = &target.namespace;
        let usage = &server.0.network_usage;
        usage
            .check(server.store(), resource, namespace, request.old, new)
            .map_err(|cause| request.forbidden(new, &cause))
    }
}

impl NetworkUsage {
    /// Fails with the reason if a write would take a namespace beyond its share.
    fn check(
        &self,
        store: &Store,
        resource: &ResourceId,
        namespace: &str,
        old: Option<&Value>,
        new: &Value,
    ) -> Result<(), String> {
        let Some(idx) = budget_index(resource) else {
            return Ok(());
        };
        let budget = &BUDGETS[idx];
        let weigh = |object: &Value| (budget.weigh)(resource, &object["spec"]);
        let growth = weigh(new).saturating_sub(old.map_or(0, weigh));
        if growth == 0 || namespace == "kube-system" {
            return Ok(());
        }
        let mut usage = self.0[idx].lock();
        usage.update(budget, &store.snapshot());
        let held = usage.by_namespace.get(namespace).unwrap_or(&0) + growth;
        let free = budget.capacity.saturating_sub(usage.total + growth);
        if held <= budget.min_share.max(free * Limits::default().namespace) {
            return Ok(());
        }
        Err(format!(
            "the namespace {namespace} would have more than its share of the {} {} that every \
             node has room for. A namespace may use seven eighths of what other namespaces leave. \
             Delete or shrink some objects of the namespace.",
            budget.capacity, budget.unit
        ))
    }
}

impl Usage {
    fn update(&mut self, budget: &Budget, snapshot: &Snapshot) {
        for &resource in budget.resources {
            let current = snapshot.collection(resource);
            let seen = self.seen.entry(resource).or_default();
            for Difference { old, new } in seen.diff(&current) {
                let Some(namespace) = new.or(old).map(|object| &object.key.namespace) else {
                    continue;
                };
                let [before, after] = [old, new].map(|object| {
                    object.map_or(0, |object| (budget.weigh)(resource, &object.value()["spec"]))
                });
                self.total = self.total + after - before;
                match self.by_namespace.get(namespace).unwrap_or(&0) + after - before {
                    0 => self.by_namespace.remove(namespace),
                    held => self.by_namespace.insert(Arc::clone(namespace), held),
                };
            }
            *seen = current;
        }
    }
}

fn budget_index(resource: &ResourceId) -> Option<usize> {
    BUDGETS.iter().position(|budget| budget.resources.contains(&resource))
}

/// The length of a list. An empty list counts as one item, because it stands for a default.
fn n_items(list: &Value) -> u64 {
    items(list).len().max(1) as u64
}

fn service_frontends(_: &ResourceId, spec: &Value) -> u64 {
    n_items(&spec["ports"]) * (1 + items(&spec["externalIPs"]).len() as u64)
}

/// The number of entries that an Ingress or a route adds to the proxies. A route counts once for
/// each parent, regardless of how many of the parent's listeners it attaches to.
fn route_entries(resource: &ResourceId, spec: &Value) -> u64 {
    let rules = items(&spec["rules"]).iter();
    if resource == INGRESSES {
        let paths = rules.map(|rule| n_items(&rule["http"]["paths"]));
        let hosts = items(&spec["tls"]).iter().map(|tls| n_items(&tls["hosts"]));
        return paths.chain(hosts).sum::<u64>().max(1);
    }
    let n_matches: u64 = rules.map(|rule| n_items(&rule["matches"])).sum();
    n_matches.max(1) * n_items(&spec["hostnames"]) * n_items(&spec["parentRefs"])
}

/// The number of sockets that a Gateway or a ListenerSet needs. The TCP ports 80 and 443 do not
/// count, because all Gateways share them.
fn listener_ports(_: &ResourceId, spec: &Value) -> u64 {
    let listeners = items(&spec["listeners"]).iter();
    let ports =
        listeners.map(|listener| (listener["port"].as_u64(), listener["protocol"] == "UDP"));
    let own: BTreeSet<_> = ports.filter(|port| !matches!(port, (Some(80 | 443), false))).collect();
    own.len() as u64 * n_items(&spec["addresses"])
}

#[cfg(test)]
mod tests {
    use kontiki_state::{Command, Header, Key, Op, Precondition, Proposal};
    use serde_json::json;

    use super::*;

    fn apply(store: &Store, op: Op) {
        let proposals = vec![Proposal::batch(vec![op])];
        store.apply(store.snapshot().index() + 1, 1, &Command::Batch { proposals });
    }

    #[test]
    fn routes_and_ports_of_one_namespace_leave_room_for_another() {
        let list = |n_items: usize| Value::from(vec![json!({}); n_items]);
        let listeners = Vec::from_iter((17..=81).map(|port| json!({"port": port})));
        let route = json!({"hostnames": list(16), "parentRefs": list(32), "rules": [{"matches": list(64)}]});
        let ingress = json!({"rules": [{"http": {"paths": list(8191)}}], "tls": list(1)});
        for (resource, spec, n_fitting) in [
            (HTTP_ROUTES, route, 28),
            (INGRESSES, ingress, 112),
            (GATEWAYS, json!({"listeners": listeners, "addresses": list(2)}), 56),
        ] {
            let store = Store::default();
            let usage = NetworkUsage::default();
            let object = json!({"metadata": {"name": "web"}, "spec": spec});
            let check = |namespace, old| usage.check(&store, resource, namespace, old, &object);
            let key = |idx: usize| Key::new(resource, "red", idx.to_string());
            let bytes = bytes::Bytes::from(object.to_string());
            for idx in 0..n_fitting {
                assert_eq!(check("red", None), Ok(()), "{resource} {idx}");
                let header = Header::default();
                let bytes = bytes.clone();
                apply(&store, Op::Create { key: key(idx), header, bytes });
            }
            assert!(check("red", None).unwrap_err().contains("red would have more than its share"));
            assert_eq!([check("blue", None), check("red", Some(&object))], [Ok(()), Ok(())]);
            apply(&store, Op::Delete { key: key(0), pre: Precondition::NONE });
            assert_eq!(check("red", None), Ok(()));
        }
    }
}
