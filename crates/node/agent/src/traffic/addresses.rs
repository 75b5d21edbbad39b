//! Decides which addresses of the load balancer pool this node may hold, and what to report about
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_apimachinery::scheduling::OWN_NODE_RESOURCE;
use kontiki_apimachinery::scheduling::UNSCHEDULABLE_TAINT;
use kontiki_base::resources::NODE_SETTINGS;
use kontiki_network::linux::virtual_ip::{Interfaces, Unusable};
use kontiki_network::{NodeNetwork, ServiceName, Warning};
use kontiki_routes::NODE_LABEL;
use kontiki_settings::NAME;
use kontiki_traffic::{Name, PoolAddress, PoolAddresses, STALE_AFTER, parse_settings};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

/// The label that excludes a node from load balancing.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const NOT_HELD: &str = "AddressNotHeld";

/// The field `pool` of the node's settings, which the control plane's allocator writes.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    cluster_id: String,
    addresses: BTreeMap<IpAddr, Entry>,
    /// The addresses that the Ingresses share.
    shared: BTreeSet<IpAddr>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    needs_proxy: bool,
    /// The oldest Service at the address.
    service: Option<Name>,
    /// Whether only a node that runs an endpoint of `service` may hold the address.
    needs_endpoint: bool,
}

impl Entry {
    fn local_service(&self) -> Option<&Name> {
        if self.needs_endpoint { self.service.as_ref() } else { None }
    }
}

/// The neighbouring nodes that have stopped answering this node's pings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Silence {
    pub nodes: BTreeSet<String>,
    /// Whether the fault is more likely on this node than on the silent nodes.
    pub is_cut_off: bool,
}

/// What the agent knows about the node's ability to serve.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NodeState {
    /// Whether the kernel has the node's rules for Services.
    pub has_rules: bool,
    pub is_shutting_down: bool,
    pub silence: Silence,
}

#[derive(Default)]
pub struct Addresses {
    pub node: NodeState,
    /// When the last session ended. It is reset to `None` by the next complete assignment.
    pub session_lost_at: Option<Instant>,
    record: Record,
    /// The inputs of the last update: the JSON of the settings, the JSON of the Node, the value of
    /// `node`, and whether the session had been lost for too long.
    inputs: (Option<Bytes>, Option<Bytes>, NodeState, bool),
}

impl Addresses {
    /// Returns the addresses if they may have changed since the last call. `changed` holds the
    /// Services that have changed.
    pub fn update(
        &mut self,
        cache: &ObjectCache,
        changed: &BTreeSet<Name>,
        is_complete: bool,
    ) -> Option<PoolAddresses> {
        let (node_name, node) = cache.list_json(OWN_NODE_RESOURCE).into_iter().next().unzip();
        let is_stale = self.session_lost_at.is_some_and(|at| at.elapsed() >= STALE_AFTER);
        let inputs = (cache.json(NODE_SETTINGS, "", NAME), node, self.node.clone(), is_stale);
        let had_addresses = !self.record.addresses.is_empty();
        if inputs.0 != self.inputs.0 {
            self.record = read_record(inputs.0.as_ref());
        }
        let is_due = is_complete
            || inputs != self.inputs
            || self.services_to_inspect().any(|it| changed.contains(it));
        self.inputs = inputs;
        let is_relevant = had_addresses || !self.record.addresses.is_empty();
        (is_due && is_relevant).then(|| self.evaluate(cache, &node_name.unwrap_or_default().1))
    }

    /// The Services whose endpoints affect whether this node may hold their addresses.
    fn services_to_inspect(&self) -> impl Iterator<Item = &Name> {
        let has_silent_nodes = !self.node.silence.nodes.is_empty();
        let entries = self.record.addresses.values();
        let entries = entries.filter(move |it| it.needs_endpoint || has_silent_nodes);
        entries.filter_map(|it| it.service.as_ref())
    }

    fn evaluate(&self, cache: &ObjectCache, node_name: &str) -> PoolAddresses {
        let node: Value = self.inputs.1.as_ref().and_then(parse).unwrap_or_default();
        let labels = &node["metadata"]["labels"];
        let takes_traffic = self.node.has_rules && labels.get(EXCLUDED).is_none();
        let is_proxy_excluded = labels[NODE_LABEL] == "false";
        let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
        let is_cordoned = taints.any(|it| it["key"] == UNSCHEDULABLE_TAINT);
        let silence = &self.node.silence;
        let Placement { served_here, unreachable } =
            placement(cache, self.services_to_inspect(), node_name, &silence.nodes);
        let addresses = self.record.addresses.iter().map(|(ip, entry)| {
            let is_eligible =
                takes_traffic && entry.local_service().is_none_or(|it| served_here.contains(it));
            let service = if entry.needs_proxy { None } else { entry.service.as_ref() };
            let address = PoolAddress {
                is_cut_off: silence.is_cut_off
                    || service.is_some_and(|it| unreachable.contains(it)),
                is_eligible,
                needs_proxy: entry.needs_proxy,
                is_proxy_excluded,
                is_shared: self.record.shared.contains(ip),
                has_services: entry.service.is_some(),
            };
            (*ip, address)
        });
        PoolAddresses {
            cluster_id: self.record.cluster_id.clone(),
            addresses: addresses.collect(),
            is_stale: self.inputs.3,
            is_draining: is_cordoned || self.node.is_shutting_down,
        }
    }

    /// Converts the announcer's `problems` into warnings. Each warning is about the Service at the
    /// address, or about the node if the address has no Service.
    pub fn warnings(
        &self,
        problems: &BTreeMap<IpAddr, String>,
        node_name: &str,
        network: &NodeNetwork,
    ) -> Vec<Warning> {
        let no_subnet = Unusable::NoSubnet.to_string();
        let is_elsewhere = |problem: &str| problem.contains(no_subnet.as_str());
        let reports_subnets =
            problems.values().any(|it| is_elsewhere(it)) && speaks_for_all(network);
        let warning = |(ip, problem): (&IpAddr, &String)| {
            let message = problem.clone();
            match self.record.addresses.get(ip).and_then(|entry| entry.service.clone()) {
                Some((namespace, name)) => {
                    Warning::for_service(&ServiceName { namespace, name }, NOT_HELD, message)
                }
                None => {
                    let name = node_name.to_owned();
                    Warning { api_version: "v1", kind: "Node", name, reason: NOT_HELD, message }
                }
            }
        };
        problems
            .iter()
            .filter(|(_, it)| reports_subnets || !is_elsewhere(it))
            .map(warning)
            .collect()
    }
}

/// Whether this node should report addresses that are outside of its subnets. If all nodes are in
/// this machine's subnets, probably no node can hold such an address. Only the node with the lowest
/// pod CIDR reports that.
fn speaks_for_all(network: &NodeNetwork) -> bool {
    let is_neighbour = |interfaces: &Interfaces, ip: IpAddr| {
        !matches!(interfaces.locate(ip), Err(Unusable::NoSubnet))
    };
    network.peers.iter().all(|peer| network.pod_cidr < peer.pod_cidr)
        && Interfaces::read().is_ok_and(|interfaces| {
            network.peers.iter().all(|peer| is_neighbour(&interfaces, peer.node_ip.into()))
        })
}

/// Reads the allocator's record from the settings. Addresses that are not in the configured pool
/// are dropped, even if the record lists them.
fn read_record(settings: Option<&Bytes>) -> Record {
    #[derive(Deserialize)]
    struct Settings {
        pool: Option<Record>,
    }
    let parsed = settings.and_then(parse::<Settings>);
    let mut record = parsed.and_then(|it| it.pool).unwrap_or_default();
    let settings = parse_settings(settings);
    record.addresses.retain(|ip, _| settings.address_pool.contains(*ip));
    // The control plane chooses the holders of floating IPs, so they are not announced.
    record.addresses.retain(|ip, _| !settings.floating_ips.contains(ip));
    record
}

/// Where the endpoints of Services are.
#[derive(Default)]
struct Placement {
    /// The Services that have a ready endpoint on this node. If no node has a ready endpoint, a
    /// terminating endpoint that still serves counts too.
    served_here: BTreeSet<Name>,
    /// The Services whose ready endpoints are all on silent nodes.
    unreachable: BTreeSet<Name>,
}

fn placement<'a>(
    cache: &ObjectCache,
    services: impl Iterator<Item = &'a Name>,
    node_name: &str,
    silent_nodes: &BTreeSet<String>,
) -> Placement {
    let mut by_namespace: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (namespace, name) in services {
        by_namespace.entry(namespace.as_str()).or_default().insert(name.as_str());
    }
    let mut found = Placement::default();
    for (namespace, names) in by_namespace {
        for (name, slices) in cache.slices_of(namespace, &names) {
            let endpoints = || slices.iter().flat_map(|slice| slice.endpoints.values());
            let is_draining = !endpoints().any(|it| it.ready);
            let mut local = endpoints().filter(|it| it.node_name == node_name);
            if local.any(|it| it.ready || (is_draining && it.serving)) {
                found.served_here.insert((namespace.to_owned(), name.to_owned()));
            }
            let mut ready = endpoints().filter(|it| it.ready);
            if !is_draining && ready.all(|it| silent_nodes.contains(&it.node_name)) {
                found.unreachable.insert((namespace.to_owned(), name.to_owned()));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::ENDPOINT_SLICES;
    use serde_json::json;

    use super::*;
    use crate::testing::change;

    #[tokio::test(start_paused = true)]
    async fn node_is_eligible_with_its_rules_its_labels_and_a_local_endpoint() {
        let settings = json!({"data": {"address-pool": "192.0.2.1-192.0.2.3"}, "pool": {"addresses": {
            "192.0.2.1": {"needsProxy": true},
            "192.0.2.2": {"service": ["d", "db"]},
            "192.0.2.3": {"service": ["d", "db"], "needsEndpoint": true},
            "192.0.2.4": {},
        }}});
        let node = |labels: Value| {
            change(
                OWN_NODE_RESOURCE.as_str(),
                "",
                "n1",
                "",
                &json!({"metadata": {"labels": labels}}),
            )
        };
        let slice = |node: &str| {
            let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "db"}},
                "addressType": "IPv4", "endpoints": [{"addresses": ["10.244.1.2"], "nodeName": node}]});
            change(ENDPOINT_SLICES.as_str(), "d", "slice", "", &slice)
        };
        let cache = ObjectCache::default();
        let mut addresses = Addresses::default();
        let settings = change(NODE_SETTINGS.as_str(), "", NAME, "", &settings);
        cache.apply(true, vec![settings, node(json!({}))]);
        let changed = BTreeSet::from([("d".to_owned(), "db".to_owned())]);
        for (has_rules, change, expected) in [
            (false, slice("n1"), [false; 3]),
            (true, slice("n2"), [true, true, false]),
            (true, slice("n1"), [true; 3]),
            (true, node(json!({NODE_LABEL: "false"})), [true; 3]),
            (true, node(json!({EXCLUDED: ""})), [false; 3]),
        ] {
            addresses.node.has_rules = has_rules;
            cache.apply(false, vec![change]);
            let found = addresses.update(&cache, &changed, false).unwrap().addresses;
            assert_eq!(Vec::from_iter(found.values().map(|it| it.is_eligible)), expected);
        }
        addresses.session_lost_at = Some(Instant::now());
        assert_eq!(addresses.update(&cache, &BTreeSet::new(), false), None);
        tokio::time::advance(STALE_AFTER).await;
        assert!(addresses.update(&cache, &BTreeSet::new(), false).unwrap().is_stale);
        addresses.session_lost_at = None;
        cache.apply(false, vec![node(json!({NODE_LABEL: "false"}))]);
        let found = addresses.update(&cache, &BTreeSet::new(), false).unwrap();
        assert!(!found.is_stale && found.addresses.values().all(|it| it.is_proxy_excluded));
        cache.apply(true, Vec::new());
        assert_eq!(addresses.update(&cache, &changed, false), Some(PoolAddresses::default()));
    }

    #[test]
    fn node_that_cannot_reach_the_pods_or_is_going_away_is_a_poor_holder() {
        let settings = json!({"data": {"address-pool": "192.0.2.1-192.0.2.2"}, "pool": {"addresses": {
            "192.0.2.1": {"needsProxy": true},
            "192.0.2.2": {"service": ["d", "db"]},
        }}});
        let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "db"}},
            "addressType": "IPv4", "endpoints": [{"addresses": ["10.244.2.2"], "nodeName": "n2"}]});
        let node = |taint: &str| {
            let node = json!({"spec": {"taints": [{"key": taint, "effect": "NoSchedule"}]}});
            change(OWN_NODE_RESOURCE.as_str(), "", "n1", "", &node)
        };
        let cache = ObjectCache::default();
        let mut addresses = Addresses::default();
        let objects = [
            change(NODE_SETTINGS.as_str(), "", NAME, "", &settings),
            change(ENDPOINT_SLICES.as_str(), "d", "slice", "", &slice),
            node("other"),
        ];
        cache.apply(true, objects.into());
        let update = |it: &mut Addresses| it.update(&cache, &BTreeSet::new(), false).unwrap();
        for (silent, is_cut_off, expected) in
            [("n3", false, [false; 2]), ("n2", false, [false, true]), ("n3", true, [true; 2])]
        {
            addresses.node.silence = Silence { nodes: [silent.to_owned()].into(), is_cut_off };
            let found = update(&mut addresses);
            assert_eq!(Vec::from_iter(found.addresses.values().map(|it| it.is_cut_off)), expected);
            assert!(!found.is_draining);
        }
        addresses.node.is_shutting_down = true;
        assert!(update(&mut addresses).is_draining);
        addresses.node.is_shutting_down = false;
        cache.apply(false, vec![node(UNSCHEDULABLE_TAINT)]);
        assert!(update(&mut addresses).is_draining);
    }
}
