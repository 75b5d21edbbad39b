//! EndpointSlices: the endpoints of each Service, in slices of at most 100. Changes affect as few
//! slices as possible.

mod hints;
mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_base::resources::{ENDPOINT_SLICES, NODES, PODS, SERVICES};
use kontiki_state::Event;
use placement::Placement;

use crate::framework::pods::controller_ref;
use crate::framework::prelude::*;
use crate::network::component_endpoints::{RESYNC_MS, component_endpoints, selects_component};
use crate::network::endpoint_pod::EndpointPod;
use crate::network::service_endpoints::{
    MANAGED_BY, Port, SERVICE_NAME, pod_to_services, ports_on, publishes_not_ready, selected_group,
    selector, stops_pod,
};

/// The maximum number of endpoints in one slice (upstream's `--max-endpoints-per-slice`).
const MAX_PER_SLICE: usize = 100;
/// How often the hints are recomputed for Services that distribute endpoints in proportion to the
/// zones' CPUs.
const HINTS_RESYNC_MS: u64 = 60_000;
const MANAGER: &str = "endpointslice-controller.k8s.io";
const HEADLESS: &str = "service.kubernetes.io/headless";
const ZONE: &str = "topology.kubernetes.io/zone";

pub struct EndpointSliceController;

impl Controller for EndpointSliceController {
    fn name(&self) -> &'static str {
        "endpoint-slice-controller"
    }

    fn routes_traffic(&self) -> bool {
        true
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            SERVICES => own_key,
            PODS => pod_to_services,
            ENDPOINT_SLICES => slice_to_service,
        ]
    }

    /// The cooldown is short, because nodes route traffic by EndpointSlices.
    fn max_cooldown(&self) -> Duration {
        Duration::from_millis(250)
    }

    fn is_urgent(&self, event: &Event) -> bool {
        stops_pod(event)
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(service) = view.get::<Service>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        if service.metadata.deletion_timestamp.is_some() {
            return Ok(plan);
        }
        let slices = owned_slices(view, &service)?;
        let spec = service.spec.as_ref();
        let external = spec.and_then(|spec| spec.type_.as_deref()) == Some("ExternalName");
        if external {
            slices.iter().for_each(|slice| plan.delete(slice));
            return Ok(plan);
        }
        let Some(selector) = selector(&service) else {
            return Ok(plan);
        };
        if hints::is_proportional(&service) {
            plan.requeue_after_ms(HINTS_RESYNC_MS);
        }
        if selects_component(&service) {
            plan.requeue_after_ms(RESYNC_MS);
        }
        let group = selected_group(&service, selector);
        let placement = view.summary::<Placement>(group, service.clone());
        let unsettled = slices.into_iter().filter(|slice| !placement.is_settled(slice));
        let slices = unsettled.map(typed).collect::<Result<Vec<Stored<EndpointSlice>>, _>>()?;
        let families = families(&service);
        let obsolete = slices.iter().filter(|slice| !families.contains(&slice.address_type));
        obsolete.for_each(|slice| plan.delete(&slice.object));
        for family in &families {
            let of_family = slices.iter().filter(|slice| slice.address_type == *family);
            let slices = of_family.cloned().collect();
            reconcile_family(view, &service, &placement, family, slices, &mut plan)?;
        }
        Ok(plan)
    }
}

fn slice_to_service(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if object.header.label(MANAGED_BY) != Some(MANAGER) {
        return Vec::new();
    }
    let service = object.header.label(SERVICE_NAME);
    service.map(|name| WorkKey::new(object.key.namespace.clone(), name)).into_iter().collect()
}

/// The address families of a Service, as in a slice's `addressType`.
fn families(service: &Service) -> Vec<String> {
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.clone());
    families.filter(|families| !families.is_empty()).unwrap_or_else(|| vec!["IPv4".into()])
}

fn owned_slices(view: &View<'_>, service: &Stored<Service>) -> Result<Vec<Arc<Object>>, Error> {
    let slices = view.controlled_objects::<EndpointSlice>(service.as_owner());
    let mut slices = slices.collect::<Result<Vec<_>, _>>()?;
    slices
        .retain(|slice| slice.header.label(MANAGED_BY) == Some(MANAGER) && !slice.header.deleting);
    Ok(slices)
}

/// The desired endpoints outside of settled slices, grouped by their ports. If they do not fit into
/// `slices`, adds settled slices with room to that list, and their endpoints to the result.
fn desired_endpoints(
    view: &View<'_>,
    service: &Stored<Service>,
    placement: &Placement,
    v6: bool,
    slices: &mut Vec<Stored<EndpointSlice>>,
) -> Result<BTreeMap<Vec<Port>, Vec<Endpoint>>, Error> {
    let endpoint_of = |pod: &EndpointPod| Some(endpoint(view, service, pod, pod.ip(v6)?));
    let mut groups: BTreeMap<Vec<Port>, Vec<Endpoint>> = BTreeMap::new();
    for pod in placement.unplaced(v6) {
        groups.entry(ports_on(service, pod)).or_default().extend(endpoint_of(pod));
    }
    if placement.has_settled(v6) {
        for (ports, endpoints) in &mut groups {
            let n_slices = slices.iter().filter(|slice| Port::of_slice(slice) == *ports).count();
            let n_left = endpoints.len().saturating_sub(n_slices * MAX_PER_SLICE);
            for slice in placement.slices_with_room(v6, ports, n_left) {
                slices.push(typed(Arc::clone(&slice.object))?);
                endpoints.extend(placement.pods_in(slice).filter_map(endpoint_of));
            }
        }
    }
    let components =
        if placement.has_pods() { Vec::new() } else { component_endpoints(view, service, v6) };
    for component in components {
        let ready =
            EndpointConditions { ready: Some(true), serving: Some(true), terminating: Some(false) };
        let target_ref = component.reference();
        groups.entry(component.ports).or_default().push(Endpoint {
            addresses: vec![component.ip],
            conditions: Some(ready),
            node_name: component.node_name,
            target_ref,
            ..Endpoint::default()
        });
    }
    let mut all: Vec<&mut Endpoint> = groups.values_mut().flatten().collect();
    hints::set(view, service, &mut all);
    Ok(groups)
}

fn endpoint(view: &View<'_>, service: &Stored<Service>, pod: &EndpointPod, ip: &str) -> Endpoint {
    let serving = pod.is_ready();
    let terminating = pod.object.header.deleting;
    let node_name = pod.node_name();
    let node = node_name.as_ref().and_then(|name| view.snapshot.find(NODES, "", name));
    let zone = node
        .and_then(|node| node.header.label(ZONE).map(str::to_owned))
        .filter(|zone| !zone.is_empty());
    Endpoint {
        addresses: vec![ip.to_owned()],
        conditions: Some(EndpointConditions {
            ready: Some(publishes_not_ready(service) || (serving && !terminating)),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hostname: pod.hostname_in(service.name()),
        node_name,
        zone,
        target_ref: Some(pod.reference()),
        deprecated_topology: None,
        hints: None,
    }
}

fn key_of(endpoint: &Endpoint) -> (String, String) {
    let target = endpoint.target_ref.as_ref().and_then(|target| target.uid.clone());
    (endpoint.addresses.first().cloned().unwrap_or_default(), target.unwrap_or_default())
}

fn reconcile_family(
    view: &View<'_>,
    service: &Stored<Service>,
    placement: &Placement,
    family: &str,
    mut slices: Vec<Stored<EndpointSlice>>,
    plan: &mut Plan,
) -> Result<(), Error> {
    let v6 = family == "IPv6";
    let mut groups = desired_endpoints(view, service, placement, v6, &mut slices)?;
    if groups.is_empty() && !placement.has_settled(v6) {
        // A Service without endpoints has one empty placeholder slice.
        groups.insert(Vec::new(), Vec::new());
    }
    let mut by_ports: BTreeMap<Vec<Port>, Vec<&Stored<EndpointSlice>>> = BTreeMap::new();
    for slice in &slices {
        by_ports.entry(Port::of_slice(slice)).or_default().push(slice);
    }
    let idle = by_ports.extract_if(.., |ports, _| !groups.contains_key(ports));
    let mut spare: Vec<&Stored<EndpointSlice>> = idle.flat_map(|(_, slices)| slices).collect();
    for (ports, endpoints) in groups {
        let existing = by_ports.remove(&ports).unwrap_or_default();
        pack(service, family, &ports, endpoints, &existing, &mut spare, plan);
    }
    spare.iter().for_each(|slice| plan.delete(&slice.object));
    Ok(())
}

/// Distributes endpoints over slices. Existing endpoints stay in their slice. New ones fill the
/// slices that change anyway, then any with room, then new slices. Slices that become empty are
/// added to `spare`.
fn pack<'a>(
    service: &Stored<Service>,
    family: &str,
    ports: &[Port],
    endpoints: Vec<Endpoint>,
    existing: &[&'a Stored<EndpointSlice>],
    spare: &mut Vec<&'a Stored<EndpointSlice>>,
    plan: &mut Plan,
) {
    let placeholder = endpoints.is_empty();
    let mut missing: BTreeMap<(String, String), Endpoint> =
        endpoints.into_iter().map(|endpoint| (key_of(&endpoint), endpoint)).collect();
    let mut kept: Vec<(&'a Stored<EndpointSlice>, Vec<Endpoint>, bool)> = Vec::new();
    for slice in existing.iter().copied() {
        let mut seen = BTreeSet::new();
        let mut content = Vec::new();
        for old in slice.endpoints.or_empty() {
            let key = key_of(old);
            if seen.insert(key.clone())
                && let Some(endpoint) = missing.remove(&key)
            {
                content.push(endpoint);
            }
        }
        let changed = content != slice.endpoints.or_empty();
        kept.push((slice, content, changed));
    }
    let mut missing: Vec<Endpoint> = missing.into_values().collect();
    kept.sort_by_key(|(_, content, changed)| (!*changed, std::cmp::Reverse(content.len())));
    for (_, content, _) in &mut kept {
        let room = MAX_PER_SLICE.saturating_sub(content.len()).min(missing.len());
        content.extend(missing.drain(..room));
    }
    let mut num_written = 0;
    for (slice, content, _) in kept {
        if content.is_empty() && !(placeholder && num_written == 0) {
            spare.push(slice);
            continue;
        }
        num_written += 1;
        let labels = labels(service);
        let is_changed = content != slice.endpoints.or_empty();
        if !is_changed && slice.metadata.labels.as_ref() == Some(&labels) {
            continue;
        }
        plan.change(&slice.object, None, |value| {
            if is_changed {
                value["endpoints"] = to_value(&content);
            }
            value["metadata"]["labels"] = to_value(&labels);
        });
    }
    let lacks_placeholder = placeholder && num_written == 0;
    let chunks = missing.chunks(MAX_PER_SLICE).map(<[Endpoint]>::to_vec);
    for content in lacks_placeholder.then(Vec::new).into_iter().chain(chunks) {
        let new = new_slice(service, family, ports, content);
        match spare.pop() {
            Some(slice) => reuse_slice(slice, &new, plan),
            None => plan.create(&new),
        }
    }
}

/// Reuses a spare slice for new content. Unlike a delete and a create, this leaves no moment
/// without endpoints.
fn reuse_slice(slice: &Stored<EndpointSlice>, new: &EndpointSlice, plan: &mut Plan) {
    let new = to_value(new);
    plan.edit(&slice.object, |value| {
        value["metadata"]["labels"] = new["metadata"]["labels"].clone();
        let Some(fields) = value.as_object_mut() else {
            return;
        };
        for field in ["endpoints", "ports"] {
            fields.remove(field);
            let content = new.get(field).cloned();
            fields.extend(content.map(|content| (field.to_owned(), content)));
        }
    });
}

fn labels(service: &Stored<Service>) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None") {
        labels.insert(HEADLESS.into(), String::new());
    }
    labels.insert(SERVICE_NAME.into(), service.name().into());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    labels
}

fn new_slice(
    service: &Stored<Service>,
    family: &str,
    ports: &[Port],
    endpoints: Vec<Endpoint>,
) -> EndpointSlice {
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", service.name())),
            namespace: Some(service.namespace().into()),
            labels: Some(labels(service)),
            owner_references: Some(vec![controller_ref(service)]),
            ..ObjectMeta::default()
        },
        address_type: family.into(),
        endpoints: Some(endpoints),
        ports: (!ports.is_empty()).then(|| Port::for_slice(ports)),
    }
}
