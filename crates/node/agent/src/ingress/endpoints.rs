//! Finds the pods behind the backends of routes. The proxy connects to pods directly and not to a Service's address, so that
//! each request goes to a pod that is ready now.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kontiki_base::resources;
use kontiki_ingress::{Backends, Endpoints};
use kontiki_routes::{Backend, Port};

use crate::cache::{ObjectCache, parse};

/// The label that links an EndpointSlice to its Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// HTTP/2 without TLS, as the Gateway API and Services name it.
const H2C: &str = "kubernetes.io/h2c";

/// Parsed EndpointSlices with their JSON, so that unchanged ones are not parsed again.
#[derive(Default)]
pub struct Slices(BTreeMap<(String, String), (Bytes, EndpointSlice)>);

impl Slices {
    pub fn backends(&mut self, cache: &ObjectCache, requested: &[Backend]) -> Backends {
        let mut before = std::mem::take(&mut self.0);
        for (key, json) in cache.list_json(resources::ENDPOINT_SLICES) {
            if !requested.iter().any(|backend| backend.namespace == key.0) {
                continue;
            }
            let existing = before.remove(&key).filter(|(old, _)| *old == json);
            let parsed = existing.or_else(|| parse(&json).map(|slice| (json, slice)));
            if let Some(parsed) = parsed {
                self.0.insert(key, parsed);
            }
        }
        let mut by_service: BTreeMap<(&str, &str), Vec<&EndpointSlice>> = BTreeMap::new();
        for ((namespace, _), (_, slice)) in &self.0 {
            let labels = slice.metadata.labels.as_ref();
            if let Some(service) = labels.and_then(|labels| labels.get(SERVICE_NAME)) {
                by_service
                    .entry((namespace, service))
                    .or_default()
                    .push(slice);
            }
        }
        let mut backends = Backends::default();
        for backend in requested {
            let (namespace, name) = (&backend.namespace, &backend.service);
            let service = cache.get::<Service>(resources::SERVICES, namespace, name);
            if let Some(service) = service
                && let Some(port) = port_of(&service, &backend.port)
            {
                let slices = by_service.get(&(namespace.as_str(), name.as_str()));
                backends.insert(backend, endpoints(slices.map_or(&[], Vec::as_slice), port));
            }
        }
        backends
    }
}

fn endpoints(slices: &[&EndpointSlice], port: &ServicePort) -> Endpoints {
    let (mut ready, mut terminating) = (Vec::new(), Vec::new());
    for slice in slices {
        let ports = slice.ports.as_deref().unwrap_or_default();
        let same = |name: &Option<String>| {
            name.as_deref().unwrap_or_default() == port.name.as_deref().unwrap_or_default()
        };
        let number = ports
            .iter()
            .find(|port| same(&port.name))
            .and_then(|port| port.port);
        let Some(number) = number.and_then(|number| u16::try_from(number).ok()) else {
            continue;
        };
        for endpoint in slice.endpoints.iter().flatten() {
            let conditions = endpoint.conditions.clone().unwrap_or_default();
            let addresses = endpoint
                .addresses
                .iter()
                .filter_map(|it| it.parse::<IpAddr>().ok());
            let addresses = addresses.map(|address| SocketAddr::new(address, number));
            if conditions.ready != Some(false) {
                ready.extend(addresses);
            } else if conditions.serving == Some(true) {
                terminating.extend(addresses);
            }
        }
    }
    // Fall back to terminating endpoints that still serve, as for a cluster IP.
    if ready.is_empty() {
        ready = terminating;
    }
    ready.sort_unstable();
    ready.dedup();
    Endpoints::new(ready, port.app_protocol.as_deref() == Some(H2C))
}

fn port_of<'a>(service: &'a Service, requested: &Port) -> Option<&'a ServicePort> {
    let ports = service.spec.as_ref()?.ports.as_deref().unwrap_or_default();
    ports.iter().find(|port| match requested {
        Port::Number(number) => port.port == *number,
        Port::Name(name) => port.name.as_ref() == Some(name),
    })
}
