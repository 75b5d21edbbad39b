//! Resolves a destination to its addresses: a Service to its ready pods, using the local store,
//! and a host name by DNS.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kontiki_base::random::Random;
use kontiki_base::resources;
use kontiki_state::Snapshot;

use super::dial::Address;
use super::{Client, Destination, Error, ExchangeError, guard};

const SERVICE_LABEL: &str = "kubernetes.io/service-name";

/// Why the named Service has no address, in upstream's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    #[error("service \"{0}\" not found")]
    NotFound(String),
    #[error("no service port {port} found for service \"{service}\"")]
    NoPort { service: String, port: u16 },
    #[error("no endpoints available for service \"{0}\"")]
    NoEndpoints(String),
}

impl Client {
    /// Resolves a destination, and keeps the addresses to which connections are allowed.
    pub(super) async fn resolve(&self, to: &Destination) -> Result<Vec<Address>, ExchangeError> {
        let mut addresses = match to {
            Destination::Url(url) => {
                lookup_host(&to.server_name(), url.port_or_known_default().unwrap_or(443)).await?
            }
            Destination::Service { namespace, name, port, .. } => {
                match self.resolve_service(namespace, name, *port)? {
                    Resolved::Pods(addresses) => addresses,
                    Resolved::Host(host) => lookup_host(&host, *port).await?,
                }
            }
        };
        let refusal = |address: &Address| {
            let reason = guard::forbidden_reason(address.ip, self.options.allow_loopback)?;
            Some(format!("address {} is refused: {reason}", address.ip))
        };
        let first_refusal = addresses.first().and_then(refusal);
        addresses.retain(|address| refusal(address).is_none());
        match first_refusal {
            Some(message) if addresses.is_empty() => Err(Error::Unreachable(message).into()),
            _ => Ok(addresses),
        }
    }

    fn resolve_service(
        &self,
        namespace: &str,
        name: &str,
        port: u16,
    ) -> Result<Resolved, ExchangeError> {
        let snapshot = self.store.snapshot();
        let service = snapshot
            .find(resources::SERVICES, namespace, name)
            .ok_or_else(|| ServiceError::NotFound(name.to_owned()))?
            .typed::<Service>()
            .map_err(|error| Error::Unreachable(error.to_string()))?;
        if let Some(spec) = &service.spec
            && spec.type_.as_deref() == Some("ExternalName")
        {
            return Ok(Resolved::Host(spec.external_name.clone().unwrap_or_default()));
        }
        let port_name = service_port_name(&service, name, port)?;
        Ok(Resolved::Pods(ready_endpoints(&snapshot, &*self.random, namespace, name, port_name)?))
    }
}

enum Resolved {
    Pods(Vec<Address>),
    Host(String),
}

async fn lookup_host(host: &str, port: u16) -> Result<Vec<Address>, Error> {
    let failed = |cause: &str| Error::Unreachable(format!("dial tcp: lookup {host}: {cause}"));
    let found =
        tokio::net::lookup_host((host, port)).await.map_err(|error| failed(&error.to_string()))?;
    Ok(found.map(|it| Address { ip: it.ip(), port, node: None, pod_uid: None }).collect())
}

/// The name of a Service's port, by which its EndpointSlices refer to it.
pub(crate) fn service_port_name<'a>(
    service: &'a Service,
    name: &str,
    port: u16,
) -> Result<&'a str, ServiceError> {
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    match ports.find(|service_port| service_port.port == i32::from(port)) {
        Some(service_port) => Ok(service_port.name.as_deref().unwrap_or_default()),
        None => Err(ServiceError::NoPort { service: name.to_owned(), port }),
    }
}

/// The address of a random ready endpoint of a Service, for the port named `port_name`.
pub(crate) fn choose_endpoint(
    snapshot: &Snapshot,
    random: &dyn Random,
    namespace: &str,
    service: &str,
    port_name: &str,
) -> Result<Address, ServiceError> {
    Ok(ready_endpoints(snapshot, random, namespace, service, port_name)?.swap_remove(0))
}

/// The addresses of all ready endpoints, starting at a random endpoint. The list is never empty.
fn ready_endpoints(
    snapshot: &Snapshot,
    random: &dyn Random,
    namespace: &str,
    service: &str,
    port_name: &str,
) -> Result<Vec<Address>, ServiceError> {
    let mut ready = Vec::new();
    let labels = [(SERVICE_LABEL, service)];
    for object in snapshot.by_labels(resources::ENDPOINT_SLICES, namespace, &labels) {
        // A slice that cannot be decoded is skipped, so that the other slices stay usable.
        let Ok(slice) = object.typed::<EndpointSlice>() else { continue };
        let ports = slice.ports.iter().flatten();
        let number = ports
            .filter(|port| port.name.as_deref().unwrap_or_default() == port_name)
            .find_map(|port| u16::try_from(port.port?).ok());
        let Some(number) = number else { continue };
        let endpoints = slice.endpoints.iter().flatten();
        ready.extend(endpoints.filter_map(|endpoint| address(endpoint, number)));
    }
    if ready.is_empty() {
        return Err(ServiceError::NoEndpoints(service.to_owned()));
    }
    let chosen = random.below(ready.len() as u64) as usize;
    ready.rotate_left(chosen);
    Ok(ready)
}

/// The address of a ready endpoint. An endpoint without the condition counts as ready.
fn address(endpoint: &Endpoint, port: u16) -> Option<Address> {
    if endpoint.conditions.as_ref().is_some_and(|conditions| conditions.ready == Some(false)) {
        return None;
    }
    let pod = endpoint.target_ref.as_ref().filter(|target| target.kind.as_deref() == Some("Pod"));
    Some(Address {
        ip: endpoint.addresses.first()?.parse().ok()?,
        port,
        node: endpoint.node_name.as_deref().map(Arc::from),
        pod_uid: pod.and_then(|pod| pod.uid.as_deref()).map(Arc::from),
    })
}
