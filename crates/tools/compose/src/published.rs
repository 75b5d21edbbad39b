//! Checks and reports the published ports of a project when it starts. As with Docker, a port that
//! another program uses is an error, and services see the addresses of their clients where
//! possible.

use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::{self, Node};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_base::retry::Policy;
use kontiki_client::typed::{Decode as _, name_of, service_ports, service_type, unix_ms};
use kontiki_io::output;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::cluster::Cluster;
use crate::fields::label;
use crate::names::NAME;
use crate::project::Project;
use crate::service::Service;
use crate::workload::Workload;
use crate::{apply, domains, ps};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// These TCP ports are not checked. The proxy on the nodes listens on them and gives them up for a
/// Service, so only a node can tell whether another program uses them.
const PROXY_PORTS: [u16; 2] = [80, 443];
/// How often a port in use is tried. Nodes close a port only shortly after `down` has returned.
const BIND_ATTEMPTS: u32 = 10;
const BIND_INTERVAL: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of attempts to read a Service's address, which it gets shortly after its creation.
const ADDRESS_POLLS: u32 = 50;
const ADDRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The result of waiting for the ports of a Service.
pub enum PortStatus {
    Open(Box<v1::Service>),
    /// The message of the Service's latest warning event.
    Refused(String),
    Pending,
}

/// A published TCP or UDP port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    number: u16,
    is_udp: bool,
    /// `None` for all addresses.
    address: Option<IpAddr>,
}

/// Checks the domains and ports before anything is changed. Also makes the Services keep the
/// addresses of their clients where possible.
pub async fn prepare(cluster: &Cluster, project: &mut Project) -> Result<()> {
    domains::prepare(cluster, project).await?;
    let ports = ports_of(project);
    if ports.is_empty() && exposed(project).next().is_none() {
        return Ok(());
    }
    let nodes = visible_nodes(cluster).await?;
    check_free(cluster, ports, &nodes).await?;
    if let Some(note) = keep_client_addresses(project, nodes.len() == 1) {
        eprintln!("note: {note}");
    }
    let has_udp =
        |it: &&v1::Service| service_ports(it).iter().any(|port| port.protocol.or_empty() == "UDP");
    if cluster.is_at_localhost {
        for object in exposed(project).filter(has_udp) {
            eprintln!(
                "note: unlike under Docker, the UDP ports of {} do not answer at localhost. Use \
                 the address that `ps` shows.",
                label(&object.metadata, NAME)
            );
        }
    }
    Ok(())
}

/// Checks the ports of stored workloads that are about to start again.
pub async fn check_stored(cluster: &Cluster, workloads: &[&Workload]) -> Result<()> {
    let existing = &cluster.existing;
    let on_host = existing.workloads.iter().flat_map(host_ports);
    let ports = on_host
        .chain(existing.services.iter().flat_map(load_balancer_ports))
        .filter(|(service, _)| workloads.iter().any(|it| it.label(NAME) == *service))
        .collect();
    check_free(cluster, ports, &visible_nodes(cluster).await?).await
}

/// The nodes of the cluster; empty if the user may not list them.
async fn visible_nodes(cluster: &Cluster) -> Result<Vec<Node>> {
    cluster.nodes().await?.map_or(Ok(Vec::new()), Node::decode_items)
}

fn is_exposed(object: &v1::Service) -> bool {
    matches!(service_type(object), "LoadBalancer" | "NodePort")
}

fn exposed(project: &Project) -> impl Iterator<Item = &v1::Service> {
    project.services.iter().flat_map(|it| &it.services).filter(|it| is_exposed(it))
}

/// Sets the `externalTrafficPolicy` of the Services. The policy `Local` keeps the addresses of
/// clients, but closes the port on nodes without a pod of the service. So it is only used on a
/// cluster with one node. On other clusters, returns a note that the addresses are hidden.
fn keep_client_addresses(project: &mut Project, has_one_node: bool) -> Option<String> {
    let mut hidden = BTreeSet::new();
    for service in &mut project.services {
        for object in service.services.iter_mut().filter(|it| is_exposed(it)) {
            let policy = if has_one_node { "Local" } else { "Cluster" };
            object.spec.get_or_insert_default().external_traffic_policy = Some(policy.to_owned());
            hidden.insert(service.name.as_str());
        }
    }
    (!has_one_node && !hidden.is_empty()).then(|| {
        format!(
            "these services see a node's address in place of the client's: {}. That is because \
             their ports are published on every node. To keep the client's address, publish a port \
             at the address of one node, as in `192.0.2.1:8080:80`.",
            Vec::from_iter(hidden).join(", ")
        )
    })
}

pub(crate) fn is_this_machine(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|it| it.node_info.as_ref());
    let own = std::fs::read_to_string(BOOT_ID);
    info.zip(own.ok()).is_some_and(|(info, own)| info.boot_id == own.trim())
}

/// Fails if another program on this machine uses one of the ports. This is only a warning unless
/// the nodes are known to run on this machine, because the API may be at the end of a tunnel.
async fn check_free(cluster: &Cluster, ports: Vec<(&str, Port)>, nodes: &[Node]) -> Result<()> {
    if !cluster.is_at_localhost || nodes.is_empty() {
        return Ok(());
    }
    let held = held_ports(cluster).await?;
    for (service, port) in ports {
        if held.contains(&(port.number, port.is_udp)) || port.becomes_free().await {
            continue;
        }
        let problem = format!(
            "{port} is already in use on this machine, so {service} cannot be published there. \
             Stop the program or the project that uses the port, or choose another port."
        );
        if nodes.iter().any(is_this_machine) {
            bail!(problem);
        }
        output::warn(&problem);
    }
    Ok(())
}

/// The ports that the nodes may have opened for the running project, as pairs of the number and
/// whether the protocol is UDP. A Service without endpoints does not count, because nodes close its
/// ports.
async fn held_ports(cluster: &Cluster) -> Result<BTreeSet<(u16, bool)>> {
    let mut held: Vec<_> = cluster.existing.workloads.iter().flat_map(host_ports).collect();
    for service in &cluster.existing.services {
        let ports = load_balancer_ports(service);
        if !ports.is_empty() && has_endpoints(cluster, service).await? {
            held.extend(ports);
        }
    }
    let held = held.iter().map(|(_, port)| (port.number, port.is_udp));
    Ok(held.chain(PROXY_PORTS.map(|number| (number, false))).collect())
}

async fn has_endpoints(cluster: &Cluster, service: &v1::Service) -> Result<bool> {
    let path = cluster.endpoint_slices_path(name_of(service));
    let list = cluster.objects.send("GET", &path, None).await?.json()?;
    Ok(EndpointSlice::decode_items(&list)?
        .iter()
        .any(|slice| !slice.endpoints.or_empty().is_empty()))
}

/// Prints where a service is published. Fails if it did not get its ports.
pub async fn report(cluster: &Cluster, service: &Service) -> Result<()> {
    let mut found: Vec<v1::Service> = Vec::new();
    for object in service.services.iter().filter(|it| is_exposed(it)) {
        found.extend(published_service(cluster, &service.name, object).await?);
    }
    for object in &found {
        if let Some(conflict) = conflict_on_a_node(cluster, object).await {
            output::warn(&format!("a port of {} is in use on a node: {conflict}", service.name));
        }
    }
    let first = service.workload.containers().first();
    let ports = ps::ports(first.map_or(&[], |it| it.ports.or_empty()), &found);
    if !ports.is_empty() {
        println!("{} is published at {}", service.name, ps::summary(&ports));
    }
    Ok(())
}

/// Returns a Service once its ports are open. Deletes the Service if they are refused.
async fn published_service(
    cluster: &Cluster,
    name: &str,
    object: &v1::Service,
) -> Result<Option<v1::Service>> {
    let ports =
        service_ports(object).iter().map(|it| it.port.to_string()).collect::<Vec<_>>().join(", ");
    match wait_until_open(cluster, object).await? {
        PortStatus::Open(found) => Ok(Some(*found)),
        PortStatus::Refused(reason) => {
            // Delete the Service, because its node ports would otherwise stay open.
            apply::delete(cluster, &json!(object)).await?;
            bail!("{name} runs, but its ports ({ports}) are not published: {reason}")
        }
        PortStatus::Pending => {
            output::warn(&format!(
                "the ports of {name} ({ports}) are not published yet. See `kubectl describe \
                 service -n {} {}`.",
                cluster.namespace,
                name_of(object)
            ));
            Ok(None)
        }
    }
}

/// Waits until the ports of a Service are open. A warning event does not end the wait, because the
/// Service that had a port may be about to give it up.
pub async fn wait_until_open(cluster: &Cluster, object: &v1::Service) -> Result<PortStatus> {
    let path = cluster.path(&json!(object))?;
    let mut found = v1::Service::default();
    let mut polls = Policy::attempts(ADDRESS_POLLS).with_delay(ADDRESS_INTERVAL).start();
    while polls.next().await {
        let stored = cluster.objects.get(&path).await?;
        let stored =
            stored.with_context(|| format!("the Service {} was deleted", name_of(object)))?;
        found = v1::Service::decode(&stored)?;
        if ps::is_open(&found) {
            return Ok(PortStatus::Open(Box::new(found)));
        }
    }
    Ok(match cluster.warnings(found.metadata.uid.or_empty()).await.pop() {
        Some(event) => PortStatus::Refused(event.message.unwrap_or_default()),
        None => PortStatus::Pending,
    })
}

/// Returns the message of a node that could not open a port of the Service. Such events are
/// selected by name, because they lack the UID of the Service.
async fn conflict_on_a_node(cluster: &Cluster, service: &v1::Service) -> Option<String> {
    let path = format!(
        "/api/v1/namespaces/{}/events?fieldSelector=reason%3DPortInUse,involvedObject.name%3D{}",
        cluster.namespace,
        service.metadata.name.or_empty()
    );
    let events = v1::Event::decode_items(&cluster.objects.get(&path).await.ok()??).ok()?;
    let created_ms = unix_ms(service.metadata.creation_timestamp.as_ref());
    events.into_iter().rfind(|it| unix_ms(it.last_timestamp.as_ref()) >= created_ms)?.message
}

/// The ports that a project opens on its nodes, each with the label of its service.
fn ports_of(project: &Project) -> Vec<(&str, Port)> {
    let mut ports = Vec::new();
    for service in &project.services {
        ports.extend(host_ports(&service.workload));
        ports.extend(service.services.iter().flat_map(load_balancer_ports));
    }
    ports
}

fn host_ports(workload: &Workload) -> Vec<(&str, Port)> {
    let declared = workload.containers().iter().flat_map(|it| it.ports.or_empty());
    declared
        .filter_map(|it| Port::new(it.host_port?, it.protocol.or_empty(), it.host_ip.or_empty()))
        .map(|port| (workload.label(NAME), port))
        .collect()
}

fn load_balancer_ports(service: &v1::Service) -> Vec<(&str, Port)> {
    if service_type(service) != "LoadBalancer" {
        return Vec::new();
    }
    service_ports(service)
        .iter()
        .filter_map(|it| Port::new(it.port, it.protocol.or_empty(), ""))
        .map(|port| (label(&service.metadata, NAME), port))
        .collect()
}

impl Port {
    /// `None` for SCTP, which is not checked. An empty `address` stands for all addresses.
    fn new(number: i32, protocol: &str, address: &str) -> Option<Self> {
        let number = number.try_into().ok()?;
        let address = address.parse().ok();
        (protocol != "SCTP").then_some(Self { number, is_udp: protocol == "UDP", address })
    }

    async fn becomes_free(self) -> bool {
        let mut attempts = Policy::attempts(BIND_ATTEMPTS).with_delay(BIND_INTERVAL).start();
        while attempts.next().await {
            if !self.is_in_use().await {
                return true;
            }
        }
        false
    }

    /// Whether another program listens on the port. A port for all addresses is only tried at the
    /// addresses of `localhost`. A program at another address, such as a resolver at 127.0.0.53,
    /// does not conflict with it.
    async fn is_in_use(self) -> bool {
        let localhost = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        for ip in self.address.map_or(localhost, |ip| vec![ip]) {
            let address = SocketAddr::new(ip, self.number);
            let bound = if self.is_udp {
                UdpSocket::bind(address).await.map(drop)
            } else {
                TcpListener::bind(address).await.map(drop)
            };
            let is_in_use = match bound.map_err(|error| error.kind()) {
                Err(ErrorKind::AddrInUse) => true,
                // Only root can bind the ports below 1024.
                Err(ErrorKind::PermissionDenied) if !self.is_udp && ip.is_loopback() => {
                    let connected =
                        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
                    matches!(connected.await, Ok(Ok(_)))
                }
                _ => false,
            };
            if is_in_use {
                return true;
            }
        }
        false
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}", if self.is_udp { "UDP" } else { "TCP" }, self.number)?;
        self.address.map_or(Ok(()), |ip| write!(f, " of {ip}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::converted;

    const FILE: &str = "services: {web: {image: a, ports: ['8080:80', '81', '127.0.0.1:5353:53/udp']}, db: {image: a}}";

    #[test]
    fn ports_with_a_number_are_checked() {
        let (project, _) = converted(FILE);
        let ports: Vec<_> = ports_of(&project).iter().map(|(_, it)| it.to_string()).collect();
        assert_eq!(ports, ["UDP port 5353 of 127.0.0.1", "TCP port 8080"]);
    }

    #[tokio::test]
    async fn programs_at_localhost_are_found() {
        let tcp = TcpListener::bind("127.0.0.1:0");
        let udp = UdpSocket::bind("127.0.0.53:0");
        let tcp = tcp.await.unwrap();
        let udp = udp.await.unwrap();
        let tcp = tcp.local_addr().unwrap();
        let udp = udp.local_addr().unwrap();
        assert!(Port { number: tcp.port(), is_udp: false, address: None }.is_in_use().await);
        let port = |address| Port { number: udp.port(), is_udp: true, address };
        assert!(port(Some(udp.ip())).is_in_use().await);
        assert!(!port(Some([127, 0, 0, 54].into())).is_in_use().await);
    }

    #[test]
    fn client_addresses_are_kept_or_their_loss_is_named() {
        let (mut project, _) = converted(FILE);
        let policies = |project: &Project| -> Vec<serde_json::Value> {
            exposed(project).map(|it| json!(it)["spec"]["externalTrafficPolicy"].clone()).collect()
        };
        assert_eq!(keep_client_addresses(&mut project, true), None);
        assert_eq!(policies(&project), ["Local"; 2]);
        let note = keep_client_addresses(&mut project, false).unwrap();
        assert!(note.contains("in place of the client's: web."), "{note}");
        assert_eq!(policies(&project), ["Cluster"; 2]);
    }
}
