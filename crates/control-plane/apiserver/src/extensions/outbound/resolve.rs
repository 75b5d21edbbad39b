//! Resolves a destination to an address: a Service to one of its ready pods, using the local store,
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
    /// Resolves a destination to an address, and checks that connections to it are allowed.
    pub(super) async fn resolve(&self, to: &Destination) -> Result<Address, ExchangeError> {
        let address = match to {
            Destination::Url(url) => {
                lookup_host(&to.server_name(), url.port_or_known_default().unwrap_or(443)).await?
            }
            Destination::Service { namespace, name, port, .. } => {
                match self.resolve_service(namespace, name, *port)? {
                    Resolved::Pod(address) => address,
                    Resolved::Host(host) => lookup_host(&host, *port).await?,
                }
            }
        };
        if let Some(reason) = guard::forbidden_reason(address.ip, self.options.allow_loopback) {
            let message = format!("address {} is refused: {reason}", address.ip);
            return Err(Error::Unreachable(message).into());
        }
        Ok(address)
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
        Ok(Resolved::Pod(choose_endpoint(&snapshot, &*self.random, namespace, name, port_name)?))
    }
}

enum Resolved {
    Pod(Address),
    Host(String),
}

async fn lookup_host(host: &str, port: u16) -> Result<Address, Error> {
    let failed = |cause: &str| Error::Unreachable(format!("dial tcp: lookup {host}: {cause}"));
    let mut found =
        tokio::net::lookup_host((host, port)).await.map_err(|error| failed(&error.to_string()))?;
    let first = found.next().ok_or_else(|| failed("no such host"))?;
    Ok(Address { ip: first.ip(), port, node: None, pod_uid: None })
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
    let mut ready = Vec::new();
    let labels = [(SERVICE_LABEL, service)];
    for object in snapshot.by_labels(resources::ENDPOINT_SLICES, namespace, &labels) {
        // A slice that does not decode leaves the others usable.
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
    Ok(ready.swap_remove(chosen))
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
