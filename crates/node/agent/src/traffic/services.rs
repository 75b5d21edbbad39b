//! Translates Services and their EndpointSlices for the traffic process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service as ServiceObject;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_apimachinery::meta::annotation;
use kontiki_base::resources::SERVICES;
use kontiki_feed::CompactSlice;
use kontiki_pod_options::NETWORKS_ANNOTATION;
use kontiki_traffic::{Change, Host, Kind, Name, Networks, Service, ServicePort, Slice};

/// Converts the current state of the given Services into changes for the traffic process.
pub fn changes(cache: &ObjectCache, names: &BTreeSet<Name>) -> Vec<Change> {
    let mut by_namespace: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (namespace, name) in names {
        by_namespace.entry(namespace.as_str()).or_default().insert(name.as_str());
    }
    let mut changes = Vec::new();
    for (namespace, services) in by_namespace {
        let mut slices = cache.slices_of(namespace, &services);
        for service in services {
            let slices = slices.remove(service).unwrap_or_default();
            let object = cache.get::<ServiceObject>(SERVICES, namespace, service);
            let name = (namespace.to_owned(), service.to_owned());
            changes.push(match object.and_then(|it| convert(&name, &it, &slices)) {
                Some(converted) => Change::service(&converted),
                None => Change::removal(Kind::Service, name),
            });
        }
    }
    changes
}

/// `None` for a Service that has no address yet.
fn convert(name: &Name, object: &ServiceObject, slices: &[Arc<CompactSlice>]) -> Option<Service> {
    let spec = object.spec.as_ref()?;
    let mut cluster_ips = BTreeSet::<IpAddr>::new();
    let mut external_name = None;
    if spec.type_.as_deref() == Some("ExternalName") {
        external_name = Some(spec.external_name.clone()?);
    } else if spec.cluster_ip.as_deref() != Some("None") {
        let texts = spec.cluster_ip.iter().chain(spec.cluster_ips.iter().flatten());
        cluster_ips.extend(texts.filter_map(|text| text.parse::<IpAddr>().ok()));
        if cluster_ips.is_empty() {
            return None;
        }
    }
    let ports = spec.ports.iter().flatten().filter_map(|port| {
        Some(ServicePort {
            name: port.name.clone().unwrap_or_default(),
            protocol: protocol(port.protocol.as_deref().unwrap_or_default()),
            port: u16::try_from(port.port).ok()?,
            app_protocol: port.app_protocol.clone(),
        })
    });
    let networks = networks(object);
    Some(Service {
        namespace: name.0.clone(),
        name: name.1.clone(),
        cluster_ips: cluster_ips.into_iter().collect(),
        external_name,
        ports: ports.collect(),
        slices: slices.iter().map(|slice| convert_slice(slice, networks.is_some())).collect(),
        networks,
    })
}

/// Converts an EndpointSlice. A Service with aliases sets `publishNotReadyAddresses` only so that
/// its DNS names resolve, so the proxy must not treat those endpoints as ready. For other Services,
/// the field also applies to the proxy, as it does in Kubernetes.
fn convert_slice(slice: &CompactSlice, has_aliases: bool) -> Slice {
    let ports = slice.header.ports.iter().filter_map(|port| {
        Some(ServicePort {
            name: port.name.clone(),
            protocol: protocol(&port.protocol),
            port: u16::try_from(port.port?).ok()?,
            app_protocol: None,
        })
    });
    let mut ready = Vec::new();
    let mut serving = Vec::new();
    let mut names_only = BTreeSet::new();
    for (&(ip, _), endpoint) in &slice.endpoints {
        if endpoint.ready {
            let name = (!endpoint.hostname.is_empty()).then(|| endpoint.hostname.as_str().into());
            ready.push(Host { ip, name });
            if has_aliases && (!endpoint.serving || endpoint.terminating) {
                names_only.insert(ip);
            }
        }
        if endpoint.serving && (!endpoint.ready || names_only.contains(&ip)) {
            serving.push(ip);
        }
    }
    Slice { ports: ports.collect(), ready: ready.into(), serving: serving.into(), names_only }
}

fn protocol(name: &str) -> String {
    if name.is_empty() { "tcp".to_owned() } else { name.to_ascii_lowercase() }
}

/// The aliases of a Service on each of its networks.
fn networks(object: &ServiceObject) -> Option<Box<Networks>> {
    let text = annotation(&object.metadata, NETWORKS_ANNOTATION)?;
    let kontiki_pod_options::Networks { names, links } = serde_json::from_str(text).ok()?;
    Some(Box::new(Networks { names, links }))
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::FeedEndpoint;

    use super::*;

    #[test]
    fn unready_endpoints_of_a_service_with_aliases_only_have_names() {
        let ip = |last: u8| IpAddr::from([10, 244, 1, last]);
        let mut slice = CompactSlice::default();
        for (last, serving, terminating) in [(1, true, false), (2, false, false), (3, true, true)] {
            let endpoint = FeedEndpoint { ready: true, serving, terminating, ..Default::default() };
            slice.endpoints.insert((ip(last), 0), endpoint);
        }
        let with_aliases = convert_slice(&slice, true);
        assert_eq!(with_aliases.ready.len(), 3);
        assert_eq!(with_aliases.names_only, BTreeSet::from([ip(2), ip(3)]));
        assert_eq!(*with_aliases.serving, [ip(3)]);
        let plain = convert_slice(&slice, false);
        assert_eq!((plain.ready.len(), plain.names_only.len(), plain.serving.len()), (3, 0, 0));
    }
}
