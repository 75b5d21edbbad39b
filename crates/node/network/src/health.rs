//! Serves `healthCheckNodePort`, on which load balancers check whether a Service has endpoints on
//! this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use kontiki_handover::Listener;
use parking_lot::RwLock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::services::ServiceName;
use crate::services::catalog::Catalog;

const REQUEST_BYTES: usize = 4096;
/// The maximum number of concurrent checks per Service.
const CHECKS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(1);

/// The health check listeners, by address and port.
#[derive(Default)]
pub struct HealthChecks(BTreeMap<SocketAddrV4, (ServiceName, JoinHandle<()>)>);

impl HealthChecks {
    /// Opens and closes listeners to match the catalog.
    pub async fn follow(&mut self, node_ip: Ipv4Addr, catalog: &Arc<RwLock<Catalog>>) {
        let desired: BTreeMap<SocketAddrV4, ServiceName> = {
            let catalog = catalog.read();
            let checked = catalog.all().filter_map(|service| {
                let port = service.health_check_port?;
                Some((SocketAddrV4::new(node_ip, port), service.name.clone()))
            });
            checked.collect()
        };
        self.0.retain(|address, (name, task)| {
            let stays = desired.get(address) == Some(&*name);
            if !stays {
                task.abort();
            }
            stays
        });
        for (address, name) in desired {
            if self.0.contains_key(&address) {
                continue;
            }
            let listener = match kontiki_handover::claim_listener(|it| it == address.into()) {
                Some(inherited) => Ok(inherited),
                None => bind(address).await,
            };
            match listener {
                Ok(listener) => {
                    let serve = serve(listener.into(), name.clone(), Arc::clone(catalog));
                    self.0.insert(address, (name, spawn(TaskKind::Listener, serve)));
                }
                // Another agent on this machine may use the port.
                Err(error) => {
                    tracing::warn!(%error, %address, service = %name, "failed to open the health check port of a Service")
                }
            }
        }
    }
}

impl Drop for HealthChecks {
    fn drop(&mut self) {
        self.0.values().for_each(|(_, task)| task.abort());
    }
}

/// Binds to the node's address, or to all addresses if the machine does not have it. The node's
/// address may belong to a NAT router, which forwards the checks to a local address.
async fn bind(address: SocketAddrV4) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

async fn serve(listener: Listener, name: ServiceName, catalog: Arc<RwLock<Catalog>>) {
    let slots = Arc::new(Semaphore::new(CHECKS));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, busy)) => {
                let answer = answer(&name, n_local(&name, &catalog));
                drop(spawn(TaskKind::Connection, async move {
                    let _held = (slot, busy);
                    // Clients that disconnect or are too slow get no answer.
                    let _ = tokio::time::timeout(TIMEOUT, reply(stream, &answer)).await;
                }));
            }
            Err(_) => tokio::time::sleep(TIMEOUT).await,
        }
    }
}

async fn reply(mut stream: TcpStream, answer: &str) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") && request.len() < REQUEST_BYTES {
        if stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}

fn n_local(name: &ServiceName, catalog: &RwLock<Catalog>) -> usize {
    let catalog = catalog.read();
    let service = catalog.get(&name.namespace, &name.name);
    let ports = service.into_iter().flat_map(|service| &service.ports);
    let ends = ports.flat_map(|port| &port.endpoints);
    let here = ends.filter(|end| end.local && end.ready);
    here.map(|end| end.ip).collect::<BTreeSet<_>>().len()
}

/// The same response as kube-proxy's.
fn answer(name: &ServiceName, n_local: usize) -> String {
    let status = match n_local {
        0 => "503 Service Unavailable",
        _ => "200 OK",
    };
    let ServiceName { namespace, name } = name;
    let body = format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\
         \t\"localEndpoints\": {n_local},\n\t\"serviceProxyHealthy\": true\n}}"
    );
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nX-Content-Type-Options: nosniff\r\n\
         X-Load-Balancing-Endpoint-Weight: {n_local}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}
