//! Holds the virtual IP while the directory says so.
//!
//! Each renewal needs a linearizable read of the directory. So a replica without a quorum, or one that wakes from a pause, does not
//! renew the address, and the kernel removes it.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_consensus::Consensus;
use kontiki_network::linux::reset;
use kontiki_network::linux::virtual_ip::VirtualIp;
use tokio::time::sleep;

use super::reporter::{Reporter, for_pods};
use super::{Directory, SharedAddress, Ticker};

/// The time after which the kernel removes the address. It outlasts an election, and the time that a replica takes to notice that
/// it is cut off: its last words to its clients need the address.
const LIFETIME: Duration = Duration::from_secs(5);
/// How long a replica that has failed to add the address leaves it to the others.
const REST_AFTER_FAILURE: Duration = Duration::from_secs(30);
/// How often a new holder provokes the reset of its predecessor's connections, in case a packet is lost.
const RESET_ROUNDS: u32 = 3;

struct Holder {
    consensus: Consensus,
    reporter: Arc<Reporter>,
    listen: SocketAddr,
    /// The predecessor's clients, and how often they are still to be reset.
    stale: (Vec<SocketAddr>, u32),
    /// What was logged last, so that a lasting problem is logged once.
    problem: Option<String>,
}

/// Runs until aborted.
pub async fn run(consensus: Consensus, reporter: Arc<Reporter>, listen: SocketAddr) {
    let ticker = Ticker::new(&consensus);
    let mut holder = Holder {
        consensus,
        reporter,
        listen,
        stale: (Vec::new(), 0),
        problem: None,
    };
    let mut shared = SharedAddress::default();
    loop {
        let directory = Directory::of(&holder.consensus);
        if directory.shared != shared {
            shared = directory.shared.clone();
            warn_of_conflict(&directory, &holder.reporter.shared);
        }
        holder.step(&directory).await;
        ticker.tick().await;
    }
}

fn warn_of_conflict(directory: &Directory, own: &SharedAddress) {
    if !own.is_empty() && !directory.shared.is_empty() && *own != directory.shared {
        tracing::warn!(
            replica = directory.configured_by,
            addresses = ?directory.shared.endpoints().collect::<Vec<_>>(),
            "another replica's virtual-ip and control-plane-endpoint apply; set the same values on all replicas that have them"
        );
    }
}

/// Gives up the address, if this replica holds it.
pub async fn release(reporter: &Reporter) {
    let Some((address, held)) = reporter.state().held.take() else {
        return;
    };
    match held.release().await {
        Ok(()) => tracing::info!(ip = %address.ip(), "released the virtual IP"),
        Err(error) => tracing::warn!(%error, "failed to release the virtual IP; it will expire"),
    }
}

impl Holder {
    async fn step(&mut self, directory: &Directory) {
        let located = directory.shared.virtual_ip.and_then(|address| {
            let located = self.locate(address);
            let problem = located.as_ref().err().map(ToString::to_string);
            if let Some(problem) = problem.as_ref().filter(|_| problem != self.problem) {
                tracing::warn!("this replica cannot hold the virtual IP: {problem}");
            }
            self.problem = problem;
            Some((address, located.ok()?))
        });
        self.reporter.state().can_hold = located.map(|(address, _)| address);
        let held = self.reporter.state().held.map(|(address, _)| address);
        match located {
            Some((address, virtual_ip))
                if held.is_none_or(|held| held == address)
                    && self.is_confirmed(directory).await =>
            {
                self.hold(address, virtual_ip).await;
            }
            _ => release(&self.reporter).await,
        }
    }

    fn locate(&self, address: SocketAddrV4) -> Result<VirtualIp> {
        let port = address.port();
        ensure!(
            self.listen.ip().is_unspecified() && self.listen.port() == port,
            "that needs listen = \"0.0.0.0:{port}\""
        );
        Ok(VirtualIp::locate(*address.ip())?)
    }

    /// Whether a quorum confirms that this replica is the holder.
    async fn is_confirmed(&self, directory: &Directory) -> bool {
        let own = Some(self.consensus.id());
        directory.virtual_ip_holder == own
            && self.consensus.read_barrier().await.is_ok()
            && Directory::of(&self.consensus).virtual_ip_holder == own
    }

    async fn hold(&mut self, address: SocketAddrV4, virtual_ip: VirtualIp) {
        let was_held = self.reporter.state().held.replace((address, virtual_ip));
        if let Err(error) = virtual_ip.hold(LIFETIME).await {
            tracing::error!(%error, "failed to hold the virtual IP, which needs CAP_NET_ADMIN and CAP_NET_RAW");
            self.reporter.state().can_hold = None;
            release(&self.reporter).await;
            return sleep(REST_AFTER_FAILURE).await;
        }
        if was_held.is_none() {
            tracing::info!(ip = %address.ip(), "holding the virtual IP");
            self.stale = (self.reporter.state().holders_clients.clone(), RESET_ROUNDS);
        }
        if let (clients, n_rounds @ 1..) = &mut self.stale {
            *n_rounds -= 1;
            let clients = clients.iter().copied().filter_map(for_pods);
            if let Err(error) = reset::provoke(clients.map(|client| (address, client))) {
                tracing::warn!(%error, "failed to reset the previous holder's connections");
            }
        }
    }
}
