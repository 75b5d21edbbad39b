//! Writes the status of the Ingresses that the nodes' proxies serve. The status lists the shared
//! address from the pool, or else the addresses of the nodes that run a proxy. A status that
//! another controller has written is left alone.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, IngressClassSpec};
use kontiki_base::resources::{CONFIG_MAPS, INGRESS_CLASSES, INGRESSES, NODES};
use kontiki_queries::{SnapshotResolver, cluster_settings, is_cluster_settings, is_pool_addresses};
use kontiki_routes::gateway::{CLASSES, GATEWAYS, Gateway, Gateways};
use kontiki_routes::ingress::{CLASS, CONTROLLER, claim};
use kontiki_routes::{NODE_CONDITION, NODE_LABEL};
use kontiki_state::{Collection, Difference};
use serde_json::json;

use crate::framework::nodes::{changes_reachability, has_condition, takes_traffic};
use crate::framework::prelude::*;
use crate::network::load_balancer::record::Record;
use crate::network::status_owner::other_status_manager;

/// The maximum number of addresses in a status, which is the limit of the Gateway API.
pub(crate) const MAX_ADDRESSES: usize = 16;
/// The status of a new Ingress is not updated for this long, because its creator may update it
/// immediately and would get a conflict. It must be at least two seconds, because creation times
/// have a resolution of one second.
const STATUS_DELAY_MS: u64 = 3_000;

/// The IngressClass of the nodes' proxies, marked as the default.
pub fn class() -> IngressClass {
    let default = "ingressclass.kubernetes.io/is-default-class";
    IngressClass {
        metadata: ObjectMeta {
            name: Some(CLASS.into()),
            annotations: Some(BTreeMap::from([(default.into(), "true".into())])),
            ..ObjectMeta::default()
        },
        spec: Some(IngressClassSpec { controller: Some(CONTROLLER.into()), parameters: None }),
    }
}

pub struct IngressAddresses;

impl Controller for IngressAddresses {
    fn name(&self) -> &'static str {
        "ingress-address-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            INGRESSES => own_key,
            INGRESS_CLASSES => |view, _| view.keys(INGRESSES),
            NODES if changes_reachability => ingresses_if_addresses_changed,
            GATEWAYS if changes_requested_addresses => |view, _| view.keys(INGRESSES),
            CLASSES => |view, _| view.keys(INGRESSES),
            CONFIG_MAPS if changes_more_than_dedicated_addresses => ingresses_if_settings,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(ingress) = view.get::<Ingress>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        if claim(&ingress, &SnapshotResolver(view.snapshot)).is_none() {
            return Ok(plan);
        }
        let is_disabled = cluster_settings(view.snapshot).disabled.ingress;
        let fields = ["loadBalancer", "ingress"];
        if let Some(manager) = other_status_manager(&ingress.object, self.field_manager(), &fields)
        {
            if !is_disabled {
                let message = format!(
                    "{manager} has written the addresses in the status, so Kontiki leaves them \
                     unchanged. If that controller is gone, clear status.loadBalancer."
                );
                plan.warn(&ingress, "StatusNotUpdated", message);
            }
            return Ok(plan);
        }
        let age_ms = view.now_ms.saturating_sub(created_ms(&ingress.metadata));
        if age_ms < STATUS_DELAY_MS {
            plan.requeue_after_ms(STATUS_DELAY_MS - age_ms);
            return Ok(plan);
        }
        let addresses = if is_disabled {
            Vec::new()
        } else {
            shared_addresses(view, view.gateway_api().gateways())
        };
        view.indexes.proxy_addresses.borrow_mut().queued_for.take_if(|it| *it != addresses);
        let entries: Vec<_> = addresses.into_iter().map(|ip| json!({"ip": ip})).collect();
        let balancer = if entries.is_empty() { json!({}) } else { json!({"ingress": entries}) };
        plan.set_status(&ingress.object, &json!({"loadBalancer": balancer}));
        Ok(plan)
    }
}

/// Maps a node to all Ingresses, but only if their shared addresses have changed. Most changes of a
/// node do not affect them, because the status lists an address of the pool or only a few nodes.
fn ingresses_if_addresses_changed(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    if view.snapshot.count(INGRESSES) == 0 {
        return Vec::new();
    }
    let addresses = shared_addresses(view, view.gateway_api().gateways());
    let before = view.indexes.proxy_addresses.borrow_mut().queued_for.replace(addresses.clone());
    if before == Some(addresses) { Vec::new() } else { view.keys(INGRESSES) }
}

/// Maps the ConfigMaps of the settings and of the pool's addresses to all Ingresses.
fn ingresses_if_settings(view: &View<'_>, config_map: &Object) -> Vec<WorkKey> {
    let is_input = is_cluster_settings(&config_map.key) || is_pool_addresses(&config_map.key);
    if is_input { view.keys(INGRESSES) } else { Vec::new() }
}

/// Filters out updates that only change dedicated addresses. Otherwise each new LoadBalancer
/// Service would reconcile all Ingresses.
fn changes_more_than_dedicated_addresses(previous: &Object, config_map: &Object) -> bool {
    !is_pool_addresses(&config_map.key)
        || Record::of(previous).shared != Record::of(config_map).shared
}

/// Whether an update of a Gateway may take a node's address from the Ingresses, or return one.
fn changes_requested_addresses(previous: &Object, gateway: &Object) -> bool {
    let (Ok(old), Ok(new)) = (previous.typed::<Gateway>(), gateway.typed::<Gateway>()) else {
        return true;
    };
    old.spec.addresses != new.spec.addresses
        || old.spec.gateway_class_name != new.spec.gateway_class_name
}

/// The shared addresses of the pool, or else the sorted addresses of the ready nodes that run a
/// proxy, except those that Gateways own. There are none while no proxy is ready.
pub(crate) fn shared_addresses(view: &View<'_>, gateways: &Gateways) -> Vec<String> {
    let record = Record::read(view.snapshot);
    let settings = cluster_settings(view.snapshot);
    let in_pool = record.shared.iter().filter(|address| settings.address_pool.contains(**address));
    let of_pool: Vec<String> = in_pool.map(ToString::to_string).collect();
    if !of_pool.is_empty() && has_ready_proxy(view) {
        return of_pool;
    }
    let is_owned =
        |address: &str| address.parse().is_ok_and(|ip| gateways.is_dedicated_address(ip));
    with_proxy_addresses(view, |all| {
        all.keys().filter(|address| !is_owned(address)).take(MAX_ADDRESSES).cloned().collect()
    })
}

pub(crate) fn has_ready_proxy(view: &View<'_>) -> bool {
    with_proxy_addresses(view, |all| !all.is_empty())
}

/// The addresses of the nodes whose proxies are ready.
#[derive(Default)]
pub(crate) struct ProxyAddresses {
    seen: Collection,
    n_nodes: BTreeMap<String, usize>,
    /// The shared addresses at the time when all Ingresses were last queued. `None` if an Ingress
    /// has been given other addresses since then.
    queued_for: Option<Vec<String>>,
}

fn with_proxy_addresses<T>(view: &View<'_>, read: impl FnOnce(&BTreeMap<String, usize>) -> T) -> T {
    let nodes = view.snapshot.collection(NODES);
    let ProxyAddresses { seen, n_nodes, .. } = &mut *view.indexes.proxy_addresses.borrow_mut();
    for Difference { old, new } in seen.diff(&nodes) {
        let [old, new] = [old, new].map(|it| proxy_address(&view.try_decode(it?.clone())?));
        if let Some((address, count @ 2..)) = old.and_then(|it| n_nodes.remove_entry(&it)) {
            n_nodes.insert(address, count - 1);
        }
        if let Some(address) = new {
            *n_nodes.entry(address).or_default() += 1;
        }
    }
    *seen = nodes;
    read(n_nodes)
}

fn proxy_address(node: &Stored<Node>) -> Option<String> {
    let is_serving = takes_traffic(node)
        && has_condition(node, NODE_CONDITION)
        && node.object.header.label(NODE_LABEL) != Some("false");
    if !is_serving {
        return None;
    }
    let addresses = node.status.as_ref()?.addresses.as_deref()?;
    let of_type = |kind: &str| addresses.iter().find(|address| address.type_ == kind);
    Some(of_type("ExternalIP").or_else(|| of_type("InternalIP"))?.address.clone())
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::NAMESPACES;

    use super::*;
    use crate::Indexes;
    use crate::framework::testing::{TestStore, with_view};

    #[test]
    fn new_node_reconciles_ingresses_only_if_their_addresses_change() {
        let store = TestStore::default();
        let indexes = Indexes::default();
        let create = |resource, object| {
            let mut plan = Plan::default();
            plan.create_value(resource, object);
            store.apply(plan);
        };
        create(NAMESPACES, json!({"metadata": {"name": "default"}}));
        let spec = json!({"rules": [{"host": "shop.test"}]});
        create(
            INGRESSES,
            json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec}),
        );
        let conditions = ["Ready", NODE_CONDITION].map(|it| json!({"type": it, "status": "True"}));
        for idx in 0..MAX_ADDRESSES + 2 {
            let name = format!("192.0.2.{}", 100 + idx);
            let addresses = json!([{"type": "InternalIP", "address": name}]);
            let status = json!({"conditions": conditions, "addresses": addresses});
            create(NODES, json!({"metadata": {"name": name}, "status": status}));
            let keys = with_view(&store.snapshot(), |view| {
                let node = view.snapshot.find(NODES, "", &name).unwrap();
                crate::map_object(crate::Role::General, &View { indexes: &indexes, ..*view }, &node)
            });
            assert_eq!(
                keys.iter().any(|(_, key)| &*key.name == "web"),
                idx < MAX_ADDRESSES,
                "{idx}"
            );
        }
    }
}
