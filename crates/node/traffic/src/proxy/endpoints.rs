//! Finds the pods behind the backends of routes. The proxy connects to pods directly and not to a
//! Service's address, so that each request goes to a pod that is ready now.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use kontiki_ingress::{Backends, Endpoints};
use kontiki_network::budget;
use kontiki_routes::{Backend, Port};
use parking_lot::RwLock;

use crate::service::{Catalog, LocalPods, Service, Slice};

/// HTTP/2 without TLS, as the Gateway API and Services name it.
const H2C: &str = "kubernetes.io/h2c";

/// The endpoints of the requested backends.
pub fn backends<'a>(
    catalog: &RwLock<Catalog>,
    requested: impl Iterator<Item = &'a Backend>,
) -> Backends {
    // Many rules may name the same port, and many ports the same Service.
    let mut wanted: HashMap<(&str, &str), HashMap<&Port, &Backend>> = HashMap::new();
    for backend in requested {
        let service = (backend.namespace.as_str(), backend.service.as_str());
        wanted.entry(service).or_default().insert(&backend.port, backend);
    }
    let mut backends = Backends::default();
    let pods = catalog.read().pods.clone();
    for ((namespace, name), ports) in &wanted {
        let service = catalog.read().get(namespace, name).cloned();
        if let Some(service) = service {
            add_service(&mut backends, &service, ports, &pods);
        }
    }
    backends
}

/// Adds the wanted ports of a Service, within the same budget as its rules in the kernel.
fn add_service(
    backends: &mut Backends,
    service: &Service,
    wanted: &HashMap<&Port, &Backend>,
    pods: &LocalPods,
) {
    let mut by_name: HashMap<&str, Vec<(u16, &Slice)>> = HashMap::new();
    for slice in &service.slices {
        for port in &slice.ports {
            by_name.entry(port.name.as_str()).or_default().push((port.port, slice));
        }
    }
    let n_endpoints: usize =
        service.slices.iter().map(|it| it.ready.len() + it.serving.len()).sum();
    let limit = (budget::entries(wanted.len() + n_endpoints) / wanted.len()).max(1);
    let is_local = |address: &SocketAddr| pods.contains(&service.namespace, address.ip());
    let mut remaining = wanted.clone();
    // A number that the Service has for both protocols means TCP. UDPRoutes then use the name.
    let (tcp, others): (Vec<_>, Vec<_>) = service.ports.iter().partition(|it| it.protocol == "tcp");
    for port in tcp.into_iter().chain(others) {
        let sources = by_name.get(port.name.as_str()).map_or(&[][..], Vec::as_slice);
        for key in [Port::Number(port.port.into()), Port::Name(port.name.clone())] {
            let Some(backend) = wanted.get_key_value(&key).and_then(|it| remaining.remove(it.0))
            else {
                continue;
            };
            let mut ready = addresses(sources, limit, |slice| {
                slice.ready.iter().map(|it| it.ip).filter(|ip| !slice.names_only.contains(ip))
            });
            // Fall back to terminating endpoints that still serve, as for a cluster IP.
            if ready.is_empty() {
                ready = addresses(sources, limit, |slice| slice.serving.iter().copied());
            }
            let is_h2c = port.app_protocol.as_deref() == Some(H2C);
            let mut endpoints = Endpoints::new(ready, is_h2c);
            endpoints.local = endpoints.ready.iter().copied().filter(is_local).collect();
            endpoints.is_udp = port.protocol == "udp";
            backends.insert(backend, endpoints);
        }
    }
}

/// Up to `limit` endpoints of some slices, each of which comes with the number of its port.
fn addresses<'a, I: Iterator<Item = IpAddr>>(
    sources: &[(u16, &'a Slice)],
    limit: usize,
    select: impl Fn(&'a Slice) -> I,
) -> Vec<SocketAddr> {
    let mut found: Vec<SocketAddr> = sources
        .iter()
        .flat_map(|&(port, slice)| select(slice).map(move |ip| SocketAddr::new(ip, port)))
        .take(limit)
        .collect();
    found.sort_unstable();
    found.dedup();
    found
}
