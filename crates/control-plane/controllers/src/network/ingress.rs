//! Ingresses that the nodes' proxies serve: their status lists the addresses of these nodes.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, IngressClassSpec};
use kontiki_base::resources::{INGRESS_CLASSES, INGRESSES, NODES};
use kontiki_queries::SnapshotResolver;
use kontiki_routes::ingress::{CLASS, CONTROLLER, claim};
use kontiki_routes::{NODE_CONDITION, NODE_LABEL};
use serde_json::json;

use crate::framework::nodes::{changes_reachability, has_condition, takes_traffic};
use crate::framework::prelude::*;

/// The maximum number of addresses in a status, which is the limit of the Gateway API.
const MAX_ADDRESSES: usize = 16;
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
            NODES if changes_reachability => |view, _| view.keys(INGRESSES),
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(ingress) = view.get::<Ingress>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        if claim(&ingress, &SnapshotResolver(view.snapshot)).is_some() {
            let age_ms = view.now_ms.saturating_sub(created_ms(&ingress.metadata));
            if age_ms < STATUS_DELAY_MS {
                plan.requeue_after_ms(STATUS_DELAY_MS - age_ms);
                return Ok(plan);
            }
            let entries: Vec<_> = addresses(view).into_iter().map(|ip| json!({"ip": ip})).collect();
            let balancer = if entries.is_empty() { json!({}) } else { json!({"ingress": entries}) };
            plan.set_status(&ingress.object, &json!({"loadBalancer": balancer}));
        }
        Ok(plan)
    }
}

/// The sorted addresses of the ready nodes that run a proxy. The result is cached, because a change
/// of a node reconciles all Ingresses.
pub(crate) fn addresses(view: &View<'_>) -> BTreeSet<String> {
    let nodes = view.snapshot.collection(NODES);
    let mut cached = view.indexes.proxy_addresses.borrow_mut();
    let (seen, addresses) = &mut *cached;
    if seen.diff(&nodes).next().is_some() {
        *addresses = collect_addresses(view);
    }
    *seen = nodes;
    addresses.clone()
}

fn collect_addresses(view: &View<'_>) -> BTreeSet<String> {
    let nodes = view.list_decodable::<Node>(None);
    let serving = nodes.iter().filter(|node| {
        takes_traffic(node)
            && has_condition(node, NODE_CONDITION)
            && node.object.header.label(NODE_LABEL) != Some("false")
    });
    let addresses = serving.filter_map(|node| {
        let addresses = node.status.as_ref()?.addresses.as_deref()?;
        let of_type = |kind: &str| addresses.iter().find(|address| address.type_ == kind);
        let address = of_type("ExternalIP").or_else(|| of_type("InternalIP"))?;
        Some(address.address.clone())
    });
    let addresses: BTreeSet<String> = addresses.collect();
    addresses.into_iter().take(MAX_ADDRESSES).collect()
}
