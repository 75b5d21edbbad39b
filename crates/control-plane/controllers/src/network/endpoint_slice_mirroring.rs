//! Mirrors Endpoints that users write for Services without a selector to EndpointSlices, because
//! only those are used for traffic.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};
use kontiki_apimachinery::meta::metadata_mut;
use kontiki_base::resources::{ENDPOINT_SLICES, ENDPOINTS, SERVICES};

use crate::framework::pods::controller_ref;
use crate::framework::prelude::*;
use crate::network::service_endpoints::{MANAGED_BY, Port, SERVICE_NAME};

const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of Endpoints that legacy clients use for leader election.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that are not copied to the slices.
const UNMIRRORED_ANNOTATIONS: [&str; 2] = [
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
];
/// The maximum number of mirrored addresses per subset (`--mirroring-max-endpoints-per-subset`).
const PER_SUBSET: usize = 1000;

pub struct EndpointSliceMirroring;

impl Controller for EndpointSliceMirroring {
    fn name(&self) -> &'static str {
        "endpoint-slice-mirroring-controller"
    }

    fn routes_traffic(&self) -> bool {
        true
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            ENDPOINTS => own_key,
            SERVICES => own_key,
            ENDPOINT_SLICES => slice_to_endpoints,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let mut slices = mirrored(view, key)?;
        let service = view
            .get::<Service>(&key.namespace, &key.name)?
            .filter(|it| it.spec.as_ref().is_some_and(|it| it.selector.is_none()));
        if service.is_some()
            && let Some(endpoints) = view.get::<Endpoints>(&key.namespace, &key.name)?
            && is_mirrored(&endpoints)
        {
            for (group, content) in groups(&endpoints, &mut plan) {
                let (family, ports) = &group;
                let index = slices
                    .iter()
                    .position(|it| it.address_type == *family && Port::of_slice(it) == *ports);
                let desired = slice(&endpoints, &group, content);
                match index.map(|index| slices.remove(index)) {
                    Some(found) => plan.edit(&found.object, |value| {
                        value["endpoints"] = to_value(&desired.endpoints);
                        let metadata = metadata_mut(value);
                        metadata.insert("labels".into(), to_value(&desired.metadata.labels));
                        // The Endpoints may have been recreated, and then have a new UID.
                        let owners = to_value(&desired.metadata.owner_references);
                        metadata.insert("ownerReferences".into(), owners);
                        metadata.remove("annotations");
                        if let Some(annotations) = &desired.metadata.annotations {
                            metadata.insert("annotations".into(), to_value(annotations));
                        }
                    }),
                    None => plan.create(&desired),
                }
            }
        }
        slices.iter().for_each(|slice| plan.delete(&slice.object));
        Ok(plan)
    }
}

fn slice_to_endpoints(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if object.header.label(MANAGED_BY) != Some(MANAGER) {
        return Vec::new();
    }
    let service = object.header.label(SERVICE_NAME);
    service.map(|name| WorkKey::new(object.key.namespace.clone(), name)).into_iter().collect()
}

fn is_mirrored(endpoints: &Endpoints) -> bool {
    let metadata = &endpoints.metadata;
    let label = metadata.labels.as_ref().and_then(|labels| labels.get(SKIP));
    let is_leader_election = annotation(metadata, LEADER).is_some();
    metadata.deletion_timestamp.is_none()
        && label.is_none_or(|skip| skip != "true")
        && !is_leader_election
}

fn mirrored(view: &View<'_>, key: &WorkKey) -> Result<Vec<Stored<EndpointSlice>>, Error> {
    let labels = [(MANAGED_BY, MANAGER), (SERVICE_NAME, &*key.name)];
    let slices = view.snapshot.by_labels(ENDPOINT_SLICES, &key.namespace, &labels);
    slices.into_iter().filter(|it| !it.header.deleting).map(typed).collect()
}

/// The address family and the ports, which all endpoints of a slice share.
type Group = (String, Vec<Port>);

fn groups(endpoints: &Stored<Endpoints>, plan: &mut Plan) -> BTreeMap<Group, Vec<Endpoint>> {
    let mut groups: BTreeMap<Group, Vec<Endpoint>> = BTreeMap::new();
    let mut num_skipped = 0;
    for subset in endpoints.subsets.iter().flatten() {
        let ports = ports_of(subset);
        let ready = subset.addresses.iter().flatten().map(|it| (it, true));
        let others = subset.not_ready_addresses.iter().flatten().map(|it| (it, false));
        for (address, is_ready) in ready.chain(others) {
            let family = if address.ip.contains(':') { "IPv6" } else { "IPv4" };
            let group = groups.entry((family.to_owned(), ports.clone())).or_default();
            if group.len() < PER_SUBSET {
                group.push(endpoint(address, is_ready));
            } else {
                num_skipped += 1;
            }
        }
    }
    if num_skipped > 0 {
        let message = format!(
            "A max of {PER_SUBSET} addresses can be mirrored to EndpointSlices per Endpoints subset. {num_skipped} \
             addresses were skipped"
        );
        plan.warn(endpoints, "TooManyAddressesToMirror", message);
    }
    groups
}

fn ports_of(subset: &EndpointSubset) -> Vec<Port> {
    let ports = subset.ports.iter().flatten().map(|port| Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        number: port.port,
        app_protocol: port.app_protocol.clone(),
    });
    ports.collect()
}

fn endpoint(address: &EndpointAddress, is_ready: bool) -> Endpoint {
    // Endpoints accept every spelling of an IPv6 address, EndpointSlices only the canonical one.
    let ip = address.ip.parse::<std::net::IpAddr>();
    Endpoint {
        addresses: vec![ip.map_or_else(|_| address.ip.clone(), |ip| ip.to_string())],
        conditions: Some(EndpointConditions {
            ready: Some(is_ready),
            ..EndpointConditions::default()
        }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn slice(
    endpoints: &Stored<Endpoints>,
    (family, ports): &Group,
    content: Vec<Endpoint>,
) -> EndpointSlice {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.into(), endpoints.name().into());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !UNMIRRORED_ANNOTATIONS.contains(&name.as_str()));
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", endpoints.name())),
            namespace: Some(endpoints.namespace().into()),
            labels: Some(labels),
            annotations: (!annotations.is_empty()).then_some(annotations),
            owner_references: Some(vec![controller_ref(endpoints)]),
            ..ObjectMeta::default()
        },
        address_type: family.clone(),
        endpoints: Some(content),
        ports: (!ports.is_empty()).then(|| Port::for_slice(ports)),
    }
}
