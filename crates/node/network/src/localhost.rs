//! Opens the ports of Services at 127.0.0.1, where people look for what runs on their own machine,
//! as with Docker.
//!
//! nftables rules are not used for this. They would take the port from a program that listens
//! there, and could only reach pods on other machines if the links to those accepted packets for
//! loopback addresses (CVE-2020-8558). Instead, a listener forwards connections to the NodePort,
//! whose rules choose the pod. Only TCP is supported.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_handover::Listener;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::services::Protocol;
use crate::services::catalog::Catalog;
use crate::{HostPort, container};

/// The maximum number of connections per port, and the listen backlog.
const CONNECTIONS: u32 = 1024;
/// Pause after an accept error such as running out of file descriptors, so that the loop does not
/// spin.
const PAUSE: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The forwarded ports, by number.
#[derive(Default)]
pub struct Localhost(BTreeMap<u16, Forwarder>);

struct Forwarder {
    /// The NodePort.
    to: SocketAddr,
    /// None while another program has the port.
    listener: Option<JoinHandle<()>>,
}

impl Localhost {
    /// Opens and closes listeners to match the catalog. They forward to NodePorts and host ports at
    /// the address `node`.
    pub fn follow(&mut self, node: Ipv4Addr, catalog: &Catalog, host_ports: &[u16]) {
        let mut desired = published(catalog);
        desired.extend(host_ports.iter().map(|port| (*port, *port)));
        self.0.retain(|port, forwarder| {
            let to = desired.get(port).map(|port| (node, *port).into());
            let stays = to == Some(forwarder.to);
            if !stays {
                forwarder.close();
            }
            stays
        });
        for (port, node_port) in desired {
            let existing = self.0.get(&port);
            if existing.is_some_and(|forwarder| forwarder.listener.is_some()) {
                continue;
            }
            let to = (node, node_port).into();
            let listener = match listen(port) {
                Ok(listener) => Some(spawn(TaskKind::Listener, serve(listener.into(), to))),
                // This is tried again with each update, but only reported once.
                Err(error) => {
                    if existing.is_none() {
                        tracing::warn!(%error, port, "failed to open a Service's port at 127.0.0.1");
                    }
                    None
                }
            };
            self.0.insert(port, Forwarder { to, listener });
        }
    }
}

impl Forwarder {
    /// Stops accepting. Established connections stay open.
    fn close(&self) {
        if let Some(listener) = &self.listener {
            listener.abort();
        }
    }
}

impl Drop for Localhost {
    fn drop(&mut self) {
        self.0.values().for_each(Forwarder::close);
    }
}

/// The ports of Services with endpoints, and the NodePort that each leads to: NodePorts themselves,
/// and the ports of Services that a load balancer has granted.
fn published(catalog: &Catalog) -> BTreeMap<u16, u16> {
    let mut ports = BTreeMap::new();
    for service in catalog.all() {
        let served = service
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp && !port.usable(false).is_empty());
        for (port, node_port) in served.filter_map(|port| Some((port, port.node_port?))) {
            ports.insert(node_port, node_port);
            if service.is_granted(port) {
                ports.entry(port.port).or_insert(node_port);
            }
        }
    }
    ports
}

/// The host ports that get a listener. nftables rules serve host ports, so a listener is only
/// needed in a node container, where the relay to the user's machine finds ports by their
/// listeners.
pub fn relayed<'a>(host_ports: impl Iterator<Item = &'a HostPort>) -> Vec<u16> {
    let is_relayed = |it: &&HostPort| {
        let is_local = it.ip.is_none_or(|ip| ip == Ipv4Addr::LOCALHOST);
        container::root().is_some() && is_local && it.protocol == Protocol::Tcp
    };
    host_ports.filter(is_relayed).map(|it| it.port).collect()
}

/// Agents on one machine share the port, so that it stays open when one of them ends.
fn listen(port: u16) -> io::Result<TcpListener> {
    if let Some(inherited) =
        kontiki_handover::claim_listener(|it| it == (Ipv4Addr::LOCALHOST, port).into())
    {
        return Ok(inherited);
    }
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    socket.listen(CONNECTIONS)
}

async fn serve(listener: Listener, to: SocketAddr) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS as usize));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        match listener.accept().await {
            Ok((client, busy)) => drop(spawn(TaskKind::Connection, async move {
                let _held = (slot, busy);
                // The client notices a failure when its connection closes.
                let _ = forward(client, to).await;
            })),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn forward(mut client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let mut pod = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await??;
    for stream in [&client, &pod] {
        stream.set_nodelay(true)?;
    }
    copy_bidirectional(&mut client, &mut pod).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::services::{Endpoint, Service, Target};

    /// Stands in for the node's address. Its ports are distinct from those of 127.0.0.1.
    const NODE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

    fn catalog(port: u16, node_port: u16, ready: bool) -> Catalog {
        let mut endpoint = Endpoint::for_test(Ipv4Addr::new(10, 244, 1, 2), 80);
        endpoint.ready = ready;
        endpoint.serving = ready;
        let target = Target::Virtual(Ipv4Addr::new(10, 96, 0, 7));
        let mut service = Service::for_test("default", "web", target, port, vec![endpoint]);
        service.ingress_ips = vec![Ipv4Addr::new(192, 0, 2, 1)];
        service.ports[0].node_port = Some(node_port);
        let mut catalog = Catalog::default();
        catalog.apply([(service.name.clone(), Some(service))]);
        catalog
    }

    #[tokio::test]
    async fn localhost_ports_forward_to_the_node_port_while_it_has_endpoints() {
        let node = TcpListener::bind((NODE, 0)).await.unwrap();
        let node_port = node.local_addr().unwrap().port();
        // Another program has the port of the Service at first.
        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = other.local_addr().unwrap().port();
        let mut localhost = Localhost::default();
        localhost.follow(NODE, &catalog(port, node_port, true), &[]);
        assert!(localhost.0[&port].listener.is_none());
        drop(other);
        localhost.follow(NODE, &catalog(port, node_port, true), &[]);

        for port in [node_port, port] {
            let at = (Ipv4Addr::LOCALHOST, port);
            let mut client = TcpStream::connect(at).await.unwrap();
            client.write_all(b"ping").await.unwrap();
            client.shutdown().await.unwrap();
            let (mut pod, _) = node.accept().await.unwrap();
            let mut received = String::new();
            pod.read_to_string(&mut received).await.unwrap();
            pod.write_all(b"pong").await.unwrap();
            drop(pod);
            client.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, "pingpong");
        }

        let moved = Ipv4Addr::new(127, 0, 0, 3);
        localhost.follow(moved, &catalog(port, node_port, true), &[]);
        assert_eq!(localhost.0[&port].to, (moved, node_port).into());

        localhost.follow(NODE, &catalog(port, node_port, false), &[]);
        assert!(localhost.0.is_empty());
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.is_ok() {
            tokio::task::yield_now().await;
        }
    }
}
