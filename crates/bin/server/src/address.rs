//! Keeps this replica's endpoints in the membership up to date when the config or the machine's
//! address changes.
//!
//! An endpoint that is set in the config always replaces the recorded endpoint. A detected endpoint
//! replaces it only if the recorded endpoint has stopped working. The reason is that a machine may
//! have several addresses, and the other replicas may know it by a name or through NAT.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use kontiki_base::endpoint::check_endpoint;
use kontiki_base::ticks;
use kontiki_config::{ServerConfig, primary_address};
use kontiki_consensus::{Consensus, MoveError};
use kontiki_replication::Member;
use tokio::time::{Instant, sleep, timeout};

/// How often the machine's address is compared with the membership.
const PERIOD: Duration = Duration::from_secs(1);
/// The pause after finding that the recorded endpoints differ from the detected ones but still
/// work.
const WORKING_PAUSE: Duration = Duration::from_secs(4);
/// A lasting problem is logged this often.
const LOG_PERIOD: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The configured peer or API endpoint.
struct Advertised {
    at_start: String,
    listen: SocketAddr,
    /// Whether the endpoint was derived from `listen` rather than chosen by the operator.
    is_derived: bool,
}

impl Advertised {
    fn new(advertised: &str, listen: SocketAddr, detected: Ipv4Addr) -> Self {
        Self {
            at_start: advertised.to_owned(),
            listen,
            is_derived: advertised == derive(listen, detected).to_string(),
        }
    }

    /// The endpoint that the config asks for, given the machine's present address.
    fn desired(&self, recorded: &str, detected: Ipv4Addr) -> String {
        let desired = if self.is_derived {
            derive(self.listen, detected).to_string()
        } else {
            self.at_start.clone()
        };
        // Loopback is detected on a machine without a route, for example until DHCP has answered.
        let has_no_route = self.listen.ip().is_unspecified() && is_loopback(&desired);
        if check_endpoint(&desired).is_err() || (has_no_route && !is_loopback(recorded)) {
            return recorded.to_owned();
        }
        desired
    }

    /// Whether the recorded endpoint should be kept instead of `desired`, as long as it works.
    /// `initial` is this replica's entry in `initial-members`.
    fn yields_to(&self, recorded: &str, desired: &str, initial: Option<&str>) -> bool {
        let leaves_loopback = is_loopback(recorded) && !is_loopback(desired);
        initial == Some(recorded) || (self.is_derived && !leaves_loopback)
    }
}

fn derive(listen: SocketAddr, detected: Ipv4Addr) -> SocketAddr {
    if listen.ip().is_unspecified() { (detected, listen.port()).into() } else { listen }
}

pub(crate) fn is_loopback(endpoint: &str) -> bool {
    endpoint.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

/// Whether an endpoint has an IP address that this machine does not have.
fn is_foreign(endpoint: &str) -> bool {
    endpoint.parse::<SocketAddr>().is_ok_and(|address| UdpSocket::bind((address.ip(), 0)).is_err())
}

struct Tracker {
    config: ServerConfig,
    consensus: Consensus,
    peer: Advertised,
    api: Advertised,
    /// Whether the leader has confirmed this replica's endpoints since the replica started. Until
    /// then, the local copy of the membership may be out of date.
    is_confirmed: bool,
    last_warning: Option<Instant>,
}

/// Runs until the replica stops.
pub async fn run(config: ServerConfig, consensus: Consensus) {
    let detected = primary_address();
    let mut tracker = Tracker {
        peer: Advertised::new(&config.advertise_peer, config.peer_listen, detected),
        api: Advertised::new(&config.advertise, config.listen, detected),
        config,
        consensus,
        is_confirmed: false,
        last_warning: None,
    };
    loop {
        match tracker.step().await {
            Ok(pause) if pause == PERIOD => ticks::next(PERIOD).await,
            Ok(pause) => sleep(pause).await,
            Err(reason) => {
                tracing::error!(
                    "this replica runs on a copy of a data directory and takes no part in the \
                     cluster: {reason}. Stop this replica. To move a replica, stop the original \
                     before you copy its data directory."
                );
                return;
            }
        }
    }
}

impl Tracker {
    /// Returns the pause until the next step, or the reason why this replica must stay out.
    async fn step(&mut self) -> Result<Duration, MoveError> {
        let mut members = self.consensus.members().into_iter();
        let Some(recorded) = members.find(|member| member.id == self.consensus.id()) else {
            return Ok(PERIOD);
        };
        let old_peer = &recorded.peer_endpoint;
        let old_api = &recorded.api_endpoint;
        let detected = primary_address();
        let mut peer = self.peer.desired(old_peer, detected);
        let mut api = self.api.desired(old_api, detected);
        let mut pause = PERIOD;
        if (&peer, &api) != (old_peer, old_api) || is_foreign(old_peer) {
            if self.consensus.is_reachable_at(old_peer).await {
                self.keep_what_works(&recorded, &mut peer, &mut api).await;
                pause = WORKING_PAUSE;
            } else if peer == *old_peer {
                self.warn(&format!(
                    "this replica is not reachable at {old_peer}. If the machine's address has \
                     changed, correct advertise and advertise-peer in the config, or remove them, \
                     and run `systemctl restart kontiki@server`."
                ));
            }
        }
        let has_moved = (&peer, &api) != (old_peer, old_api);
        if self.is_confirmed && !has_moved {
            return Ok(pause);
        }
        match self.consensus.announce_addresses(&peer, &api).await {
            Ok(()) => {
                self.is_confirmed = true;
                if has_moved {
                    self.log_move(&recorded, &peer, &api);
                }
            }
            Err(MoveError::Failed(reason)) if has_moved => {
                self.warn(&format!(
                    "the cluster knows this replica at {old_peer} (API {old_api}) and has not accepted its new address {peer} \
                     (API {api}) yet: {reason}"
                ));
                return Ok(PERIOD);
            }
            Err(MoveError::Failed(_)) => return Ok(WORKING_PAUSE),
            Err(error @ MoveError::Copy(_)) => return Err(error),
        }
        Ok(pause)
    }

    /// Resets `peer` and `api` to the recorded endpoints where those should be kept. Called only if
    /// the recorded peer endpoint still reaches this replica.
    async fn keep_what_works(&self, recorded: &Member, peer: &mut String, api: &mut String) {
        let initial = self.config.initial_members.iter().find(|member| member.id == recorded.id);
        let old_peer = &recorded.peer_endpoint;
        let old_api = &recorded.api_endpoint;
        let initial_peer = initial.map(|member| member.peer_endpoint.as_str());
        if self.peer.yields_to(old_peer, peer, initial_peer) {
            peer.clone_from(old_peer);
        }
        let initial_api = initial.map(|member| member.api_endpoint.as_str());
        if api != old_api && self.api.yields_to(old_api, api, initial_api) {
            // Behind NAT, a machine may be unable to connect to its own public address.
            if is_foreign(old_api) || accepts_connections(old_api).await {
                api.clone_from(old_api);
            }
        }
    }

    fn log_move(&self, recorded: &Member, peer: &str, api: &str) {
        let old_peer = &recorded.peer_endpoint;
        let old_api = &recorded.api_endpoint;
        tracing::info!(%old_peer, %old_api, %peer, %api, "the cluster has recorded this replica's new address");
        if api != self.config.advertise && api != old_api {
            tracing::warn!(
                "unless the cluster has a shared address, this replica's kubeconfig still points \
                 to {}. Run `systemctl restart kontiki@server` to update the kubeconfig to {api}.",
                self.config.advertise
            );
        }
    }

    fn warn(&mut self, message: &str) {
        if self.last_warning.is_none_or(|at| at.elapsed() >= LOG_PERIOD) {
            self.last_warning = Some(Instant::now());
            tracing::warn!("{message}");
        }
    }
}

async fn accepts_connections(endpoint: &str) -> bool {
    matches!(timeout(CONNECT_TIMEOUT, kontiki_outbound::tcp::connect(endpoint)).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const NEW: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    fn advertised(endpoint: &str) -> Advertised {
        Advertised::new(endpoint, ([0, 0, 0, 0], 6444).into(), OLD)
    }

    #[test]
    fn a_detected_endpoint_follows_the_machine_but_not_to_loopback() {
        let recorded = "10.0.0.1:6444";
        let detected = advertised("10.0.0.1:6444");
        assert_eq!(detected.desired(recorded, NEW), "10.0.0.2:6444");
        assert_eq!(detected.desired(recorded, Ipv4Addr::LOCALHOST), recorded);
        assert!(detected.yields_to("name:6444", recorded, None));
        assert!(!detected.yields_to("127.0.0.1:6444", recorded, None));
    }

    #[test]
    fn a_configured_endpoint_wins_unless_it_is_invalid_or_initial_members_disagree() {
        let recorded = "10.0.0.1:6444";
        let configured = advertised("name:6444");
        assert_eq!(configured.desired(recorded, NEW), "name:6444");
        assert!(!configured.yields_to(recorded, "name:6444", None));
        assert!(configured.yields_to(recorded, "name:6444", Some(recorded)));
        assert_eq!(advertised("0.0.0.0:6444").desired(recorded, NEW), recorded);
    }
}
