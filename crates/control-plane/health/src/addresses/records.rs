//! Reads what the address allocator, Gateways and nodes have recorded about the addresses of the
//! pool. A node "holds" an address if it has the address on its network interface. Decoded objects
//! are cached until the object changes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::time::unix_ms;
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_base::resources::{
    CONFIG_MAPS, CONFIGURATIONS, ENDPOINT_SLICES, GATEWAYS, NODES, SERVICES,
};
use kontiki_findings::ObjectRef;
use kontiki_findings::addresses::{
    ALLOCATIONS, HELD_ADDRESSES_CONDITION, HeldAddresses, REFUSALS_FIELD, Refusal,
};
use kontiki_queries::{POOL_ADDRESSES_FIELD, pool_addresses_key};
use kontiki_settings::NAMESPACE;
use kontiki_state::{Object, Snapshot};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::STARTUP_MS;

fn project<T: Send + Sync + 'static>(object: &Object, read: impl FnOnce(&Object) -> T) -> Arc<T> {
    let Ok(projection) = object.project(|object| Ok::<_, Infallible>(read(object)));
    projection
}

/// Decodes the JSON in one entry of a ConfigMap. A damaged entry counts as empty, because the
/// allocator repairs it.
fn entry<T>(config_map: Option<Arc<Object>>, field: &str) -> Arc<T>
where
    T: DeserializeOwned + Default + Send + Sync + 'static,
{
    let read =
        |it: &Object| serde_json::from_str(text(&it.value()["data"][field])).unwrap_or_default();
    config_map.map(|it| project(&it, read)).unwrap_or_default()
}

/// The allocator's list of the addresses that nodes should hold.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    addresses: BTreeMap<IpAddr, Entry>,
    shared: BTreeSet<IpAddr>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    service: Option<(String, String)>,
    needs_endpoint: bool,
}

pub(super) struct Pool {
    /// The addresses that nodes should hold, each with the object that uses it.
    pub users: BTreeMap<IpAddr, User>,
    pub refusals: Vec<Refusal>,
}

/// The object that uses an address. This is the oldest Service with that address, or a Gateway. For
/// an address that all Ingresses share, it is the cluster itself.
pub(super) struct User {
    pub object: ObjectRef,
    /// Whether only a node with an endpoint of the Service can hold the address.
    needs_endpoint: bool,
    /// Whether this is the virtual IP of the API server. A control-plane replica holds that address
    /// instead of a node.
    is_virtual_ip: bool,
}

impl Pool {
    pub(super) fn read(snapshot: &Snapshot) -> Self {
        let record: Arc<Record> = entry(snapshot.get(&pool_addresses_key()), POOL_ADDRESSES_FIELD);
        let allocations = snapshot.find(CONFIG_MAPS, NAMESPACE, ALLOCATIONS);
        let mut refusals = entry::<Vec<Refusal>>(allocations, REFUSALS_FIELD).to_vec();
        let mut gateways = BTreeMap::new();
        for object in snapshot.list(GATEWAYS, None, None) {
            let namespace = &object.key.namespace;
            let name = &object.key.name;
            let reference = || ObjectRef::new(GATEWAYS.as_str(), "Gateway", namespace, name);
            let status = project(&object, GatewayStatus::read);
            gateways.extend(status.addresses.iter().map(|address| (*address, reference())));
            if let Some(cause) = status.unusable.clone() {
                refusals.push(Refusal { object: reference(), cause, is_served: false });
            }
        }
        let virtual_ip = virtual_ip(snapshot);
        let users = record.addresses.iter().map(|(address, entry)| {
            let object = match &entry.service {
                Some((namespace, name)) => {
                    ObjectRef::new(SERVICES.as_str(), "Service", namespace, name)
                }
                None if record.shared.contains(address) => ObjectRef::cluster(),
                None => gateways.remove(address).unwrap_or_else(ObjectRef::cluster),
            };
            let is_virtual_ip = virtual_ip == Some(*address);
            (*address, User { object, needs_endpoint: entry.needs_endpoint, is_virtual_ip })
        });
        Self { users: users.collect(), refusals }
    }
}

impl User {
    /// Whether some node should hold the address now. Some addresses can only be held by a node
    /// with an endpoint of the Service. Such an address needs no holder while the Service has no
    /// ready pod. The workload's own check reports the missing pods.
    pub(super) fn needs_holder(&self, snapshot: &Snapshot) -> bool {
        let has_endpoint = || {
            let labels = [("kubernetes.io/service-name", self.object.name.as_str())];
            let slices = snapshot.by_labels(ENDPOINT_SLICES, &self.object.namespace, &labels);
            slices.iter().any(|slice| project(slice, HasReadyEndpoint::read).0)
        };
        !self.is_virtual_ip && (!self.needs_endpoint || has_endpoint())
    }
}

struct HasReadyEndpoint(bool);

impl HasReadyEndpoint {
    fn read(slice: &Object) -> Self {
        Self(items(&slice.value()["endpoints"]).iter().any(|it| it["conditions"]["ready"] != false))
    }
}

struct VirtualIp(Option<SocketAddr>);

fn virtual_ip(snapshot: &Snapshot) -> Option<IpAddr> {
    let directory = snapshot.find(CONFIGURATIONS, "", "replicas")?;
    let read = |it: &Object| VirtualIp(text(&it.value()["shared"]["virtualIp"]).parse().ok());
    project(&directory, read).0.map(|address| address.ip())
}

struct GatewayStatus {
    addresses: Vec<IpAddr>,
    /// Why the Gateway cannot have the address that it asks for. This comes from the Gateway's
    /// status, because the allocator does not see addresses outside the pool.
    unusable: Option<String>,
}

impl GatewayStatus {
    fn read(gateway: &Object) -> Self {
        let status = &gateway.value()["status"];
        let addresses = items(&status["addresses"]).iter().map(|it| text(&it["value"]).parse());
        let mut conditions = items(&status["conditions"]).iter();
        let unusable = conditions.find(|it| it["reason"] == "AddressNotUsable");
        Self {
            addresses: addresses.flatten().collect(),
            unusable: unusable.map(|it| text(&it["message"]).to_owned()),
        }
    }
}

pub(super) struct NodeRecord {
    object: Arc<Object>,
    status: Arc<NodeStatus>,
}

#[derive(Default)]
struct NodeStatus {
    /// Whether the node still reports its status, ready or not.
    is_live: bool,
    /// `None` unless the node is ready and runs an agent.
    ready_since_ms: Option<u64>,
    addresses: Option<HeldAddresses>,
}

pub(super) fn nodes(snapshot: &Snapshot) -> Vec<NodeRecord> {
    let record = |object: Arc<Object>| {
        // A Node that cannot be decoded reports nothing.
        let status = project(&object, |it| NodeStatus::read(it).unwrap_or_default());
        NodeRecord { object, status }
    };
    snapshot.list(NODES, None, None).map(record).collect()
}

impl NodeStatus {
    fn read(object: &Object) -> Option<Self> {
        let node: Node =
            kontiki_base::json::from_slice(&object.json_without_managed_fields()).ok()?;
        let conditions = node.status.as_ref()?.conditions.as_ref()?;
        let find = |type_: &str| conditions.iter().find(|it| it.type_ == type_);
        let ready = find("Ready")?;
        let is_ready_agent = ready.status == "True" && !runs_stock_kubelet(&node);
        let since_ms = ready.last_transition_time.as_ref().map_or(0, unix_ms);
        Some(Self {
            is_live: ready.status != "Unknown",
            ready_since_ms: is_ready_agent.then_some(since_ms),
            addresses: find(HELD_ADDRESSES_CONDITION)
                .map(|it| HeldAddresses::from_message(it.message.as_deref().unwrap_or_default())),
        })
    }
}

impl NodeRecord {
    pub(super) fn name(&self) -> &str {
        &self.object.key.name
    }

    pub(super) fn is_live(&self) -> bool {
        self.status.is_live
    }

    /// The node's last report, which is outdated unless the node is live.
    pub(super) fn addresses(&self) -> Option<&HeldAddresses> {
        self.status.addresses.as_ref()
    }

    /// Whether the node may hold addresses that it has not reported. This is the case if its agent
    /// is too old to report them, or has only just become ready.
    pub(super) fn may_hold_unreported(&self, now_ms: u64) -> bool {
        let is_starting = |since_ms: u64| now_ms.abs_diff(since_ms) < STARTUP_MS;
        self.status.ready_since_ms.is_some_and(|it| self.addresses().is_none() || is_starting(it))
    }
}
