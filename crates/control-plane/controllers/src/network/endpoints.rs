//! Endpoints, the predecessor of EndpointSlices: one object for each Service with a selector.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{
    EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service,
};
use kontiki_apimachinery::meta::metadata_mut;
use kontiki_base::resources::{ENDPOINTS, PODS, SERVICES};
use kontiki_state::Event;
use serde_json::Value;

use crate::framework::prelude::*;
use crate::framework::summary::{Expiry, Summary};
use crate::network::component_endpoints::{RESYNC_MS, component_endpoints, selects_component};
use crate::network::endpoint_pod::EndpointPod;
use crate::network::service_endpoints::{
    Port, pod_to_services, ports_on, publishes_not_ready, read_pod, selected_group, selector,
    stops_pod,
};

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// The maximum number of addresses in one object. If there are more, ready ones have precedence.
const CAPACITY: usize = 1000;
/// The annotation of objects that lack addresses because of this limit.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

pub struct EndpointsController;

impl Controller for EndpointsController {
    fn name(&self) -> &'static str {
        "endpoint-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            SERVICES => own_key,
            PODS => pod_to_services,
            ENDPOINTS => own_key,
        ]
    }

    /// The cooldown is longer than for EndpointSlices, because Kontiki's nodes do not route by
    /// Endpoints.
    fn max_cooldown(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn is_urgent(&self, event: &Event) -> bool {
        stops_pod(event)
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let existing = view.get::<Endpoints>(&key.namespace, &key.name)?;
        let Some(service) = view.get::<Service>(&key.namespace, &key.name)? else {
            if let Some(existing) = existing.filter(is_managed) {
                plan.delete(&existing.object);
            }
            return Ok(plan);
        };
        let Some(selector) = selector(&service) else {
            return Ok(plan);
        };
        if selects_component(&service) {
            plan.requeue_after_ms(RESYNC_MS);
        }
        let group = selected_group(&service, selector);
        let pods = view.summary::<ListedPods>(group, publishes_not_ready(&service));
        let (subsets, is_over) = subsets(view, &service, &pods);
        let annotations =
            is_over.then(|| BTreeMap::from([(OVER_CAPACITY.into(), "truncated".into())]));
        let mut labels = service.metadata.labels.clone().unwrap_or_default();
        labels.insert(MANAGED_BY.into(), "endpoint-controller".into());
        let is_current = |existing: &Endpoints| {
            existing.subsets == subsets
                && existing.metadata.labels.as_ref() == Some(&labels)
                && annotation(&existing.metadata, OVER_CAPACITY) == is_over.then_some("truncated")
        };
        match existing {
            Some(existing) if is_current(&existing) => {}
            Some(existing) => plan.change(&existing.object, None, |value| {
                let metadata = metadata_mut(value);
                metadata.insert("labels".into(), to_value(&labels));
                if is_over {
                    let annotations = metadata.entry("annotations").or_insert(Value::Null);
                    annotations[OVER_CAPACITY] = "truncated".into();
                } else if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
                    annotations.remove(OVER_CAPACITY);
                }
                match &subsets {
                    Some(subsets) => value["subsets"] = to_value(subsets),
                    None => drop(value.as_object_mut().map(|fields| fields.remove("subsets"))),
                }
            }),
            None => plan.create(&Endpoints {
                metadata: ObjectMeta {
                    name: Some(service.name().into()),
                    namespace: Some(service.namespace().into()),
                    labels: Some(labels),
                    annotations,
                    ..ObjectMeta::default()
                },
                subsets,
            }),
        }
        Ok(plan)
    }
}

fn is_managed(endpoints: &Stored<Endpoints>) -> bool {
    endpoints.object.header.label(MANAGED_BY).is_some()
}

/// The pods that a Service's Endpoints may list.
#[derive(Default)]
struct ListedPods {
    lists_terminating: bool,
    ready: BTreeMap<Arc<str>, EndpointPod>,
    not_ready: BTreeMap<Arc<str>, EndpointPod>,
    /// The terminating pods that are not listed.
    unlisted: BTreeSet<Arc<str>>,
}

impl Summary for ListedPods {
    type Inputs = bool;

    fn new(lists_terminating: bool) -> Self {
        Self { lists_terminating, ..Self::default() }
    }

    fn insert(&mut self, view: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        let name = Arc::clone(&object.key.name);
        let Some(pod) = read_pod(view, object) else {
            return Ok(None);
        };
        if pod.object.header.deleting && !self.lists_terminating {
            self.unlisted.insert(name);
        } else if pod.is_ready() {
            self.ready.insert(name, pod);
        } else {
            self.not_ready.insert(name, pod);
        }
        Ok(None)
    }

    fn remove(&mut self, name: &str) {
        self.ready.remove(name);
        self.not_ready.remove(name);
        self.unlisted.remove(name);
    }
}

#[derive(Default)]
struct Addresses {
    ready: Vec<EndpointAddress>,
    not_ready: Vec<EndpointAddress>,
}

/// The addresses of a Service by their ports, and whether some were omitted because there are too
/// many.
fn subsets(
    view: &View<'_>,
    service: &Stored<Service>,
    pods: &ListedPods,
) -> (Option<Vec<EndpointSubset>>, bool) {
    let include_not_ready = publishes_not_ready(service);
    let spec = service.spec.as_ref();
    let families = spec.and_then(|spec| spec.ip_families.as_ref());
    let v6 = families.and_then(|families| families.first()).is_some_and(|first| first == "IPv6");
    let ports = spec.and_then(|spec| spec.ports.as_ref());
    let has_ports = ports.is_some_and(|ports| !ports.is_empty());
    let mut groups: BTreeMap<Vec<Port>, Addresses> = BTreeMap::new();
    let n_pods = pods.ready.len() + pods.not_ready.len();
    let has_pods = n_pods > 0 || !pods.unlisted.is_empty();
    let components = if has_pods { Vec::new() } else { component_endpoints(view, service, v6) };
    let is_over = n_pods + components.len() > CAPACITY;
    for pod in pods.ready.values().chain(pods.not_ready.values()).take(CAPACITY) {
        let Some(ip) = pod.ip(v6) else { continue };
        let ports = ports_on(service, pod);
        // A pod without a matching port is only listed if the Service has no ports, as a headless
        // one may.
        if ports.is_empty() && has_ports {
            continue;
        }
        let address = EndpointAddress {
            ip: ip.to_owned(),
            hostname: pod.hostname_in(service.name()),
            node_name: pod.node_name(),
            target_ref: Some(pod.reference()),
        };
        let group = groups.entry(ports).or_default();
        let side = if include_not_ready || pod.is_ready() {
            &mut group.ready
        } else {
            &mut group.not_ready
        };
        side.push(address);
    }
    for component in components.into_iter().take(CAPACITY) {
        let target_ref = component.reference();
        let address = EndpointAddress {
            ip: component.ip,
            hostname: None,
            node_name: component.node_name,
            target_ref,
        };
        groups.entry(component.ports).or_default().ready.push(address);
    }
    let subsets: Vec<EndpointSubset> = groups.into_iter().map(subset).collect();
    ((!subsets.is_empty()).then_some(subsets), is_over)
}

fn subset((ports, mut addresses): (Vec<Port>, Addresses)) -> EndpointSubset {
    let some = |list: &mut Vec<EndpointAddress>| {
        list.sort_by(|a, b| a.ip.cmp(&b.ip));
        (!list.is_empty()).then(|| std::mem::take(list))
    };
    let port = |port: Port| EndpointPort {
        name: (!port.name.is_empty()).then_some(port.name),
        port: port.number,
        protocol: Some(port.protocol),
        app_protocol: port.app_protocol,
    };
    let ports: Vec<EndpointPort> = ports.into_iter().map(port).collect();
    EndpointSubset {
        addresses: some(&mut addresses.ready),
        not_ready_addresses: some(&mut addresses.not_ready),
        ports: (!ports.is_empty()).then_some(ports),
    }
}
