//! Ingresses of the built-in class, which the nodes' proxies serve: their status lists the addresses of these nodes.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, IngressClassSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_routes::ingress::{CLASS, CONTROLLER, class_of, is_ours};
use kontiki_routes::{NODE_CONDITION, NODE_LABEL};
use kontiki_state::Object;
use serde_json::json;

use crate::plan::Plan;
use crate::view::{View, ms_of};
use crate::{Controller, Error, Watch, WorkKey, itself};

const INGRESSES: &str = "ingresses.networking.k8s.io";
const CLASSES: &str = "ingressclasses.networking.k8s.io";
/// Addresses that a status lists: as many as a Gateway's may.
const ADDRESSES: usize = 16;
/// The status of a new Ingress is not updated for this long, because its creator may update it immediately and would get a
/// conflict. It must be at least two seconds, because creation times have a resolution of one second.
const YOUNG_MS: u64 = 3_000;

/// The class of the nodes' proxies, which is the default one until another is.
pub fn class() -> IngressClass {
    let default = "ingressclass.kubernetes.io/is-default-class";
    IngressClass {
        metadata: ObjectMeta {
            name: Some(CLASS.into()),
            annotations: Some(BTreeMap::from([(default.into(), "true".into())])),
            ..ObjectMeta::default()
        },
        spec: Some(IngressClassSpec {
            controller: Some(CONTROLLER.into()),
            parameters: None,
        }),
    }
}

/// Says in an Ingress' status where it is served.
pub struct IngressAddresses;

impl Controller for IngressAddresses {
    fn name(&self) -> &'static str {
        "ingress-address-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: INGRESSES,
                map: itself,
            },
            Watch {
                resource: CLASSES,
                map: all,
            },
            Watch {
                resource: "nodes",
                map: all,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(ingress) = view.get::<Ingress>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let class = class_of(&ingress).map(|name| view.get::<IngressClass>("", name));
        if class
            .transpose()?
            .flatten()
            .is_some_and(|class| is_ours(&class))
        {
            let created = ingress.metadata.creation_timestamp.as_ref();
            let age_ms = view.now_ms.saturating_sub(created.map_or(0, ms_of));
            if age_ms < YOUNG_MS {
                plan.requeue_after_ms(YOUNG_MS - age_ms);
                return Ok(plan);
            }
            let points = addresses(view).into_iter().map(|ip| json!({"ip": ip}));
            let points: Vec<_> = points.collect();
            let balancer = if points.is_empty() {
                json!({})
            } else {
                json!({"ingress": points})
            };
            plan.set_status(&ingress.object, &json!({"loadBalancer": balancer}));
        }
        Ok(plan)
    }
}

fn all(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let ingresses = view.snapshot.list(INGRESSES, None, None);
    ingresses.map(|ingress| WorkKey::of(&ingress)).collect()
}

/// Addresses of the nodes that take requests, in order.
pub(crate) fn addresses(view: &View<'_>) -> BTreeSet<String> {
    let nodes = view.readable::<Node>(None);
    let serving = nodes.iter().filter(|node| {
        let status = node.status.as_ref();
        let conditions = status.and_then(|status| status.conditions.as_deref());
        let holds = |kind: &str| {
            let mut conditions = conditions.unwrap_or_default().iter();
            conditions.any(|condition| condition.type_ == kind && condition.status == "True")
        };
        holds("Ready")
            && holds(NODE_CONDITION)
            && node.object.header.label(NODE_LABEL) != Some("false")
    });
    let addresses = serving.filter_map(|node| {
        let addresses = node.status.as_ref()?.addresses.as_deref()?;
        let of = |kind: &str| addresses.iter().find(|address| address.type_ == kind);
        let address = of("ExternalIP").or_else(|| of("InternalIP"))?;
        Some(address.address.clone())
    });
    let addresses: BTreeSet<String> = addresses.collect();
    addresses.into_iter().take(ADDRESSES).collect()
}
