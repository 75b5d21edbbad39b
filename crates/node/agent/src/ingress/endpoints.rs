//! Finds the pods behind the backends of routes. The proxy connects to pods directly and not to a
//! Service's address, so that each request goes to a pod that is ready now.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::{Service, ServicePort};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_base::resources;
use kontiki_feed::CompactSlice;
use kontiki_ingress::{Backends, Endpoints};
use kontiki_routes::{Backend, Port};

use crate::cache::ObjectCache;
use crate::network::services::budget;

/// HTTP/2 without TLS, as the Gateway API and Services name it.
const H2C: &str = "kubernetes.io/h2c";

/// The endpoints of the requested backends.
pub fn backends(cache: &ObjectCache, requested: &[Backend]) -> Backends {
    // Many rules may name the same port, and many ports the same Service.
    let mut wanted: HashMap<&str, HashMap<&str, HashMap<&Port, &Backend>>> = HashMap::new();
    for backend in requested {
        let services = wanted.entry(&backend.namespace).or_default();
        services.entry(&backend.service).or_default().insert(&backend.port, backend);
    }
    let all_slices = cache.slices();
    let mut by_service: BTreeMap<(&str, &str), Vec<&CompactSlice>> = BTreeMap::new();
    for ((namespace, _), slice) in &all_slices {
        if wanted.contains_key(namespace.as_str()) {
            let service = (namespace.as_str(), slice.header.service.as_str());
            by_service.entry(service).or_default().push(slice.as_ref());
        }
    }
    let mut backends = Backends::default();
    for (namespace, services) in &wanted {
        for (name, ports) in services {
            if let Some(service) = cache.get::<Service>(resources::SERVICES, namespace, name) {
                let slices = by_service.get(&(*namespace, *name));
                add_service(&mut backends, &service, slices.map_or(&[], Vec::as_slice), ports);
            }
        }
    }
    backends
}

/// Adds the wanted ports of a Service, within the same budget as its rules in the kernel.
fn add_service(
    backends: &mut Backends,
    service: &Service,
    slices: &[&CompactSlice],
    wanted: &HashMap<&Port, &Backend>,
) {
    let addresses: Vec<_> = slices.iter().map(|slice| addresses(slice)).collect();
    let mut by_name: HashMap<&str, Vec<(u16, &Addresses)>> = HashMap::new();
    for (slice, addresses) in slices.iter().zip(&addresses) {
        for port in &slice.header.ports {
            let number = port.port.and_then(|number| u16::try_from(number).ok());
            let sources = by_name.entry(port.name.as_str()).or_default();
            sources.extend(number.map(|number| (number, addresses)));
        }
    }
    let n_endpoints: usize = addresses.iter().flatten().map(Vec::len).sum();
    let limit = (budget::entries(wanted.len() + n_endpoints) / wanted.len()).max(1);
    let mut remaining = wanted.clone();
    for port in service.spec.iter().flat_map(|it| it.ports.iter().flatten()) {
        let ServicePort { name, app_protocol, .. } = port;
        let sources = by_name.get(name.or_empty()).map_or(&[][..], Vec::as_slice);
        let of_state = |state: usize| {
            let mut found: Vec<SocketAddr> = sources
                .iter()
                .flat_map(|&(port, ips)| {
                    ips[state].iter().map(move |ip| SocketAddr::new(*ip, port))
                })
                .take(limit)
                .collect();
            found.sort_unstable();
            found.dedup();
            found
        };
        for key in [Port::Number(port.port), Port::Name(name.or_empty().to_owned())] {
            let Some(backend) = wanted.get_key_value(&key).and_then(|it| remaining.remove(it.0))
            else {
                continue;
            };
            let mut ready = of_state(0);
            // Fall back to terminating endpoints that still serve, as for a cluster IP.
            if ready.is_empty() {
                ready = of_state(1);
            }
            let is_h2c = app_protocol.as_deref() == Some(H2C);
            backends.insert(backend, Endpoints::new(ready, is_h2c));
        }
    }
}

/// The addresses of a slice's ready endpoints, and of those that are not ready but still serve.
type Addresses = [Vec<IpAddr>; 2];

fn addresses(slice: &CompactSlice) -> Addresses {
    let (mut ready, mut serving) = (Vec::new(), Vec::new());
    for ((address, _), endpoint) in &slice.endpoints {
        if endpoint.ready {
            ready.push(*address);
        } else if endpoint.serving {
            serving.push(*address);
        }
    }
    [ready, serving]
}
