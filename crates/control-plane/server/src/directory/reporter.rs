//! Reports to the leader whether this replica is serving, and at which addresses.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kontiki_config::{ServerConfig, primary_address};
use kontiki_consensus::{Consensus, Contact};
use kontiki_replication::{CallError, CallHandler, CallStream, ReplicaId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::SharedAddress;

/// The name of the call.
pub const METHOD: &str = "serving";
/// How often an advertised name is resolved again.
const RESOLVE_PERIOD: Duration = Duration::from_secs(30);

/// A replica's response to the leader's poll.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    pub serving: bool,
    /// Where pods reach it.
    pub address: Option<SocketAddrV4>,
    /// The shared addresses in its config.
    pub shared: SharedAddress,
    /// The virtual IP that it is able to hold.
    pub can_hold: Option<SocketAddrV4>,
    /// The quota of the store that its memory or config allows.
    pub quota_bytes: Option<usize>,
}

/// The source of this replica's reports.
pub struct Reporter {
    /// The shared addresses in this replica's config.
    pub shared: SharedAddress,
    contact: watch::Receiver<Contact>,
    state: Mutex<State>,
}

/// The changing part of a report.
#[derive(Default)]
pub struct State {
    pub is_listening: bool,
    address: Option<SocketAddrV4>,
    pub can_hold: Option<SocketAddrV4>,
    pub quota_bytes: Option<usize>,
}

impl Reporter {
    /// Creates the reporter and lets other replicas call it.
    pub fn register(
        config: &ServerConfig,
        consensus: &Consensus,
        contact: watch::Receiver<Contact>,
    ) -> Arc<Self> {
        let reporter = Arc::new(Self {
            shared: SharedAddress::configured(config),
            contact,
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

    fn report(&self) -> Report {
        let state = self.state();
        Report {
            serving: state.is_listening && *self.contact.borrow() == Contact::Confirmed,
            address: state.address,
            shared: self.shared.clone(),
            can_hold: state.can_hold,
            quota_bytes: state.quota_bytes,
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
    fn call(&self, _: ReplicaId, _: Bytes) -> BoxFuture<'static, Result<CallStream, CallError>> {
        let response = serde_json::to_vec(&self.report())
            .map(|report| futures::stream::iter([Ok(Bytes::from(report))]).boxed())
            .map_err(|error| CallError::Refused(error.to_string()));
        std::future::ready(response).boxed()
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
