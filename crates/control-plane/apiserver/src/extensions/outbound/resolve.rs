//! Resolves a destination to an address: a Service to one of its ready pods, using the local store,
//! and a host name by DNS.

use std::net::IpAddr;
use std::sync::Arc;

use kontiki_base::resources;
use kontiki_state::Snapshot;
use serde_json::Value;

use super::dial::Address;
use super::{Client, Destination, Error, guard};

const SERVICE_LABEL: &str = "kubernetes.io/service-name";

// Parts of upstream's messages about a Service that cannot be resolved. The availability check of
// APIServices chooses the reason of its condition by them.
pub(crate) const SERVICE_NOT_FOUND_SUFFIX: &str = " not found";
pub(crate) const NO_SERVICE_PORT: &str = "no service port";
pub(crate) const NO_ENDPOINTS: &str = "no endpoints";

fn unreachable<T>(message: String) -> Result<T, Error> {
    Err(Error::Unreachable(message))
}

impl Client {
    /// Resolves a destination to an address, and checks that connections to it are allowed.
    pub(super) async fn resolve(&self, to: &Destination) -> Result<Address, Error> {
        let address = match to {
            Destination::Url(url) => {
                let port = url.port_or_known_default().unwrap_or(443);
                self.lookup_host(&to.server_name(), port).await?
            }
            Destination::Service { namespace, name, port, .. } => {
                match self.resolve_service(namespace, name, *port)? {
                    Resolved::Pod(address) => address,
                    Resolved::Host(host) => self.lookup_host(&host, *port).await?,
                }
            }
        };
        self.checked(address)
    }

    fn checked(&self, address: Address) -> Result<Address, Error> {
        match guard::forbidden_reason(address.ip, self.options.allow_loopback) {
            None => Ok(address),
            Some(message) => unreachable(format!("address {} is refused: {message}", address.ip)),
        }
    }

    async fn lookup_host(&self, host: &str, port: u16) -> Result<Address, Error> {
        let found = tokio::net::lookup_host((host, port)).await;
        let mut found = found
            .map_err(|error| Error::Unreachable(format!("dial tcp: lookup {host}: {error}")))?
            .map(|address| Address { ip: address.ip(), port, node: None, pod_uid: None });
        let Some(first) = found.next() else {
            return unreachable(format!("dial tcp: lookup {host}: no such host"));
        };
        Ok(first)
    }

    fn resolve_service(&self, namespace: &str, name: &str, port: u16) -> Result<Resolved, Error> {
        let snapshot = self.store.snapshot();
        let service = snapshot.find(resources::SERVICES, namespace, name);
        let Some(service) = service.and_then(|found| found.typed::<Value>().ok()) else {
            return unreachable(format!("service \"{name}\"{SERVICE_NOT_FOUND_SUFFIX}"));
        };
        if service["spec"]["type"] == "ExternalName" {
            let host = service["spec"]["externalName"].as_str().unwrap_or_default();
            return Ok(Resolved::Host(host.to_owned()));
        }
        let ports = service["spec"]["ports"].as_array();
        let service_port = ports
            .into_iter()
            .flatten()
            .find(|service_port| service_port["port"].as_u64() == Some(u64::from(port)));
        let Some(service_port) = service_port else {
            return unreachable(format!("{NO_SERVICE_PORT} {port} found for service \"{name}\""));
        };
        let port_name = service_port["name"].as_str().unwrap_or_default();
        let ready = endpoints(&snapshot, namespace, name, port_name);
        if ready.is_empty() {
            return unreachable(format!("{NO_ENDPOINTS} available for service \"{name}\""));
        }
        let i = self.random.below(ready.len() as u64) as usize;
        Ok(Resolved::Pod(ready[i].clone()))
    }
}

enum Resolved {
    Pod(Address),
    Host(String),
}

/// The addresses of a Service's ready endpoints, for the port named `port`.
pub(crate) fn endpoints(
    snapshot: &Snapshot,
    namespace: &str,
    service: &str,
    port: &str,
) -> Vec<Address> {
    let mut ready = Vec::new();
    let labels = [(SERVICE_LABEL, service)];
    for object in snapshot.by_labels(resources::ENDPOINT_SLICES, namespace, &labels) {
        let Ok(slice) = object.typed::<Value>() else {
            continue;
        };
        let ports = slice["ports"].as_array().into_iter().flatten();
        let number = ports
            .filter(|service_port| service_port["name"].as_str().unwrap_or_default() == port)
            .find_map(|service_port| service_port["port"].as_u64())
            .and_then(|number| u16::try_from(number).ok());
        let Some(number) = number else { continue };
        for endpoint in slice["endpoints"].as_array().into_iter().flatten() {
            ready.extend(address(endpoint, number));
        }
    }
    ready
}

/// The address of a ready endpoint. An endpoint without the condition counts as ready.
fn address(endpoint: &Value, port: u16) -> Option<Address> {
    if endpoint["conditions"]["ready"] == false {
        return None;
    }
    let ip: IpAddr = endpoint["addresses"][0].as_str()?.parse().ok()?;
    let node = endpoint["nodeName"].as_str().map(Arc::from);
    let pod = &endpoint["targetRef"];
    let pod_uid = pod["uid"].as_str().filter(|_| pod["kind"] == "Pod");
    Some(Address { ip, port, node, pod_uid: pod_uid.map(Arc::from) })
}
