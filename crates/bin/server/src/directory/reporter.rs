//! Reports to the leader whether this replica is serving, and at which addresses.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_base::ticks;
use kontiki_config::{ServerConfig, primary_address};
use kontiki_consensus::{Consensus, Contact};
use kontiki_network::linux::virtual_ip::is_disconnected;
use kontiki_replication::{Codec, PeerMethod};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{PERIOD, SharedAddress};

/// The call with which the leader polls each replica.
pub const REPORT: PeerMethod<(), Report> = PeerMethod::new("serving", Codec::EMPTY, Codec::JSON);
/// How often an advertised name is resolved again.
const RESOLVE_PERIOD: Duration = Duration::from_secs(30);

/// A replica's response to the leader's poll.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    pub serving: bool,
    /// The address at which pods reach the replica.
    pub address: Option<SocketAddrV4>,
    /// The shared addresses in the replica's config.
    pub shared: SharedAddress,
    #[serde(flatten)]
    pub candidacy: Candidacy,
    /// Whether the link that has `address` is down or has no carrier.
    pub is_disconnected: bool,
    /// The store quota that the replica's memory or config allows.
    pub quota_bytes: Option<usize>,
}

/// What a replica knows about the virtual IP.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Candidacy {
    /// The virtual IP that the replica is able to hold.
    pub can_hold: Option<SocketAddrV4>,
    /// Whether somebody other than a replica uses the address.
    pub is_taken: bool,
    /// Whether the replica hears other replicas on the address's link; `None` if it cannot tell.
    pub hears_others: Option<bool>,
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
    pub quota_bytes: Option<usize>,
    is_disconnected: bool,
    pub candidacy: Candidacy,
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
        REPORT.serve(
            consensus,
            reporter.clone(),
            |reporter, ()| async move { Ok(reporter.report()) },
        );
        reporter
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the replica's address and the state of its link up to date, until aborted.
    pub async fn run(self: Arc<Self>, config: ServerConfig, consensus: Consensus) {
        tokio::join!(self.resolve_address(&config), self.monitor_link(&consensus));
    }

    async fn monitor_link(&self, consensus: &Consensus) {
        loop {
            // Skip the check for a sole replica. It stays listed anyway, and listing the network
            // links is slow on a machine with many pods.
            let has_peers = consensus.members().len() > 1;
            let address = if has_peers { self.state().address } else { None };
            let result = address.map_or(Ok(false), |address| is_disconnected(*address.ip()));
            match result {
                Ok(is_disconnected) => self.state().is_disconnected = is_disconnected,
                Err(error) => tracing::debug!(%error, "failed to check the replica's link"),
            }
            ticks::next(PERIOD).await;
        }
    }

    /// Keeps the address up to date if the replica advertises a name.
    async fn resolve_address(&self, config: &ServerConfig) {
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
            quota_bytes: state.quota_bytes,
            candidacy: state.candidacy,
            is_disconnected: state.is_disconnected,
        }
    }
}

/// The first address of `host:port` that pods can use. There may be none: Debian maps a machine's
/// own name to 127.0.1.1.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_compatible_with_those_of_older_versions() {
        let old = serde_json::json!({ "serving": true, "canHold": "10.0.0.100:6443" });
        let report: Report = serde_json::from_value(old.clone()).unwrap();
        assert_eq!(report.candidacy.can_hold, "10.0.0.100:6443".parse().ok());
        assert_eq!(serde_json::to_value(&report).unwrap()["canHold"], old["canHold"]);
    }

    /// The resolver reads `10.1` as a name for 10.0.0.1 without asking a DNS server.
    #[tokio::test]
    async fn an_advertised_name_gives_an_address_that_pods_can_use() {
        assert_eq!(resolve("10.1:443").await.unwrap(), "10.0.0.1:443".parse().ok());
        assert_eq!(resolve("localhost:443").await.unwrap(), None);
        let own = |listen: &str| own_address(listen.parse().unwrap());
        assert_eq!(own("10.0.0.2:6443"), "10.0.0.2:6443".parse().ok());
        assert_eq!(own("127.0.0.1:6443"), None);
    }
}
