//! Opens the ports of Services at 127.0.0.1, where people look for what runs on their own machine, as with Docker.
//!
//! This is not done by the rules of the kernel. They would take a port from a program that listens there, and could only lead to
//! pods on other machines if the links to those also accepted packets for loopback addresses (CVE-2020-8558). A listener of
//! our own has neither problem: it passes connections on to the NodePort, and the rules choose the pod. TCP only.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::services::Protocol;
use crate::services::catalog::Catalog;

/// Connections to one port at once, and those that wait to be accepted.
const CONNECTIONS: u32 = 1024;
/// Pause after an accept error that concerns the process (out of file descriptors), lest the loop spin.
const PAUSE: Duration = Duration::from_millis(100);

/// The ports that are to be open, by number.
#[derive(Default)]
pub struct Localhost(BTreeMap<u16, Door>);

struct Door {
    node_port: u16,
    /// None while another program has the port.
    listener: Option<JoinHandle<()>>,
}

impl Localhost {
    /// Listens on exactly the ports that Services publish, and leads to their NodePorts at an address of the node.
    pub fn follow(&mut self, node: Ipv4Addr, catalog: &Catalog) {
        let wanted = published(catalog);
        self.0.retain(|port, door| {
            let stays = wanted.get(port) == Some(&door.node_port);
            if !stays {
                door.close();
            }
            stays
        });
        for (port, node_port) in wanted {
            let known = self.0.get(&port);
            if known.is_some_and(|door| door.listener.is_some()) {
                continue;
            }
            let listener = match listen(port) {
                Ok(listener) => {
                    let serve = serve(listener, (node, node_port).into());
                    Some(spawn(TaskKind::Listener, serve))
                }
                // This is tried again with each update, but only reported once.
                Err(error) => {
                    if known.is_none() {
                        tracing::warn!(%error, port, "a Service's port cannot be opened at 127.0.0.1");
                    }
                    None
                }
            };
            let door = Door {
                node_port,
                listener,
            };
            self.0.insert(port, door);
        }
    }
}

impl Door {
    /// Connections that are open stay.
    fn close(&self) {
        if let Some(listener) = &self.listener {
            listener.abort();
        }
    }
}

impl Drop for Localhost {
    fn drop(&mut self) {
        self.0.values().for_each(Door::close);
    }
}

/// The ports of Services with endpoints, and the NodePort that each leads to: NodePorts themselves, and the ports of Services
/// that have got an address of a load balancer.
fn published(catalog: &Catalog) -> BTreeMap<u16, u16> {
    let mut ports = BTreeMap::new();
    for service in catalog.all() {
        let served = service
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp && !port.usable(false).is_empty());
        for (port, node_port) in served.filter_map(|port| Some((port.port, port.node_port?))) {
            ports.insert(node_port, node_port);
            if !service.ingress_ips.is_empty() {
                ports.entry(port).or_insert(node_port);
            }
        }
    }
    ports
}

/// Agents on one machine share the port, so that it stays open when one of them ends.
fn listen(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    socket.listen(CONNECTIONS)
}

async fn serve(listener: TcpListener, to: SocketAddr) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS as usize));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        match listener.accept().await {
            Ok((client, _)) => drop(spawn(TaskKind::Connection, async move {
                let _slot = slot;
                // The client sees the end of a broken connection.
                let _ = pass_on(client, to).await;
            })),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

async fn pass_on(mut client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let mut pod = TcpStream::connect(to).await?;
    for stream in [&client, &pod] {
        stream.set_nodelay(true)?;
    }
    copy_bidirectional(&mut client, &mut pod).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::services::{Endpoint, Port, Service, ServiceName, Target};

    /// Stands for the node's address; its ports are others than those of 127.0.0.1.
    const NODE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

    fn catalog(port: u16, node_port: u16, ready: bool) -> Catalog {
        let name = ServiceName {
            namespace: "default".into(),
            name: "web".into(),
        };
        let endpoint = Endpoint {
            ip: Ipv4Addr::new(10, 244, 1, 2),
            port: 80,
            ready,
            serving: ready,
            terminating: false,
            local: true,
            near: true,
        };
        let service = Service {
            name: name.clone(),
            target: Target::Virtual(Ipv4Addr::new(10, 96, 0, 7)),
            ingress_ips: vec![Ipv4Addr::new(192, 0, 2, 1)],
            ingress_sources: Vec::new(),
            external_ips: Vec::new(),
            health_check_port: None,
            affinity: None,
            internal_local: false,
            external_local: false,
            ports: vec![Port {
                name: "http".into(),
                protocol: Protocol::Tcp,
                port,
                node_port: Some(node_port),
                endpoints: vec![endpoint],
            }],
            hosts: Vec::new(),
        };
        let mut catalog = Catalog::default();
        catalog.apply([(name, Some(service))]);
        catalog
    }

    #[tokio::test]
    async fn published_ports_lead_to_the_node_port_while_it_is_served() {
        let node = TcpListener::bind((NODE, 0)).await.unwrap();
        let node_port = node.local_addr().unwrap().port();
        // Another program has the port of the Service at first.
        let other = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = other.local_addr().unwrap().port();
        let mut localhost = Localhost::default();
        localhost.follow(NODE, &catalog(port, node_port, true));
        assert!(localhost.0[&port].listener.is_none());
        drop(other);
        localhost.follow(NODE, &catalog(port, node_port, true));

        for port in [node_port, port] {
            let at = (Ipv4Addr::LOCALHOST, port);
            let mut client = TcpStream::connect(at).await.unwrap();
            client.write_all(b"ping").await.unwrap();
            client.shutdown().await.unwrap();
            let (mut pod, _) = node.accept().await.unwrap();
            let mut heard = String::new();
            pod.read_to_string(&mut heard).await.unwrap();
            pod.write_all(b"pong").await.unwrap();
            drop(pod);
            client.read_to_string(&mut heard).await.unwrap();
            assert_eq!(heard, "pingpong");
        }

        localhost.follow(NODE, &catalog(port, node_port, false));
        assert!(localhost.0.is_empty());
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port))
            .await
            .is_ok()
        {
            tokio::task::yield_now().await;
        }
    }
}
