//! Answers the leader's question how this replica fares.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kontiki_consensus::{CallError, CallHandler, CallStream, Consensus, Contact, ReplicaId};
use kontiki_gateway::OpenConnections;
use kontiki_network::linux::virtual_ip::VirtualIp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::SharedAddress;
use crate::config::{ServerConfig, primary_address};

/// The name of the call.
pub const METHOD: &str = "serving";
/// The most connections to the virtual IP that its next holder resets. Further ones end by their clients' keep-alives.
const MAX_CLIENTS: usize = 4096;
/// How often an advertised name is resolved again.
const RESOLVE_PERIOD: Duration = Duration::from_secs(30);

/// The leader's request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Request {
    /// The latest `Report::virtual_ip_clients`. Every replica keeps them, because the holder and the leader may fail together.
    pub virtual_ip_clients: Option<Vec<SocketAddr>>,
}

/// A replica's answer.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    pub serving: bool,
    /// Where pods reach it.
    pub address: Option<SocketAddrV4>,
    /// What its config says.
    pub shared: SharedAddress,
    /// The virtual IP that it is able to hold.
    pub can_hold: Option<SocketAddrV4>,
    /// The clients that are connected to the virtual IP, if it holds that.
    pub virtual_ip_clients: Option<Vec<SocketAddr>>,
}

/// The source of this replica's reports.
pub struct Reporter {
    /// What this replica's config says.
    pub shared: SharedAddress,
    contact: watch::Receiver<Contact>,
    connections: OpenConnections,
    state: Mutex<State>,
}

/// The changing part of a report.
#[derive(Default)]
pub struct State {
    pub is_listening: bool,
    address: Option<SocketAddrV4>,
    pub can_hold: Option<SocketAddrV4>,
    /// The virtual IP while this replica holds it.
    pub held: Option<(SocketAddrV4, VirtualIp)>,
    /// The clients of the holder, as the leader has passed them on.
    pub holders_clients: Vec<SocketAddr>,
}

impl Reporter {
    /// Creates the reporter and lets other replicas call it.
    pub fn register(
        config: &ServerConfig,
        consensus: &Consensus,
        contact: watch::Receiver<Contact>,
        connections: OpenConnections,
    ) -> Arc<Self> {
        let reporter = Arc::new(Self {
            shared: SharedAddress::configured(config),
            contact,
            connections,
            state: Mutex::default(),
        });
        reporter.state().address = config.advertise.parse().ok().and_then(for_pods);
        consensus.handle_calls(METHOD, reporter.clone());
        reporter
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the address up to date if the replica advertises a name.
    pub async fn resolve_address(self: Arc<Self>, config: ServerConfig) {
        let advertise = &config.advertise;
        if advertise.starts_with("localhost:") || advertise.parse::<SocketAddr>().is_ok() {
            return;
        }
        loop {
            let resolved = resolve(advertise).await.unwrap_or_else(|error| {
                tracing::warn!(%error, advertise, "failed to resolve the advertised name");
                self.state().address
            });
            self.state().address = resolved.or_else(|| own_address(config.listen));
            tokio::time::sleep(RESOLVE_PERIOD).await;
        }
    }

    fn report(&self, request: Request) -> Report {
        let mut state = self.state();
        if let Some(clients) = request.virtual_ip_clients {
            state.holders_clients = clients;
        }
        let clients =
            |address: SocketAddrV4| self.connections.clients_of(address.into(), MAX_CLIENTS);
        Report {
            serving: state.is_listening && *self.contact.borrow() == Contact::Confirmed,
            address: state.address,
            shared: self.shared.clone(),
            can_hold: state.can_hold,
            virtual_ip_clients: state.held.map(|(address, _)| clients(address)),
        }
    }
}

/// The first address of `host:port` that pods can use. There may be none: Debian maps a machine's own name to 127.0.1.1.
async fn resolve(endpoint: &str) -> std::io::Result<Option<SocketAddrV4>> {
    Ok(tokio::net::lookup_host(endpoint).await?.find_map(for_pods))
}

fn own_address(mut listen: SocketAddr) -> Option<SocketAddrV4> {
    if listen.ip().is_unspecified() {
        listen.set_ip(primary_address().into());
    }
    for_pods(listen)
}

/// The address, if it can be an endpoint of the Service `kubernetes`.
pub fn for_pods(address: SocketAddr) -> Option<SocketAddrV4> {
    match address {
        SocketAddr::V4(address) if !address.ip().is_loopback() => Some(address),
        _ => None,
    }
}

impl CallHandler for Reporter {
    fn call(
        &self,
        _: ReplicaId,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let answer = serde_json::from_slice(&payload)
            .and_then(|request| serde_json::to_vec(&self.report(request)))
            .map(|report| futures::stream::iter([Ok(Bytes::from(report))]).boxed())
            .map_err(|error| CallError::Refused(error.to_string()));
        std::future::ready(answer).boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The resolver reads `10.1` as a name for 10.0.0.1 without asking a DNS server.
    #[tokio::test]
    async fn an_advertised_name_gives_an_address_that_pods_can_use() {
        assert_eq!(
            resolve("10.1:443").await.unwrap(),
            "10.0.0.1:443".parse().ok()
        );
        assert_eq!(resolve("localhost:443").await.unwrap(), None);
        let own = |listen: &str| own_address(listen.parse().unwrap());
        assert_eq!(own("10.0.0.2:6443"), "10.0.0.2:6443".parse().ok());
        assert_eq!(own("127.0.0.1:6443"), None);
    }
}
