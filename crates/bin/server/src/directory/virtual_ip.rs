//! Holds the virtual IP on this replica while the directory names it as the holder, the link works,
//! and no other machine uses the address.
//!
//! Each renewal needs a linearizable read of the directory. A replica that has no quorum, or that
//! wakes from a pause, therefore does not renew the address, and the kernel removes it. If the
//! address is also in the address pool, a node holds it until a replica claims it again.

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use kontiki_announcer::ReplicaClaim;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_consensus::Consensus;
use kontiki_network::linux::reset;
use kontiki_network::linux::virtual_ip::{Arp, VirtualIp};
use kontiki_rest::OpenConnections;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::clients::{HolderClients, announce};
use super::neighbours::{Neighbours, Usage};
use super::reporter::{Candidacy, Reporter, for_pods};
use super::{Directory, SharedAddress, Ticker};

/// The time after which the kernel removes an address that is not renewed. This is longer than an
/// election. It is also longer than a replica needs to notice a partition, because the replica
/// still needs the address to close its clients' connections.
pub const LIFETIME: Duration = Duration::from_secs(5);
/// After failing to add the address, a replica does not offer to hold it for this long.
const FAILURE_BACKOFF: Duration = Duration::from_secs(30);
/// How many times a new holder resets the connections of the previous holder, in case a packet is
/// lost.
const RESET_ROUNDS: u32 = 3;

/// Acquires, renews and releases the virtual IP on this replica.
pub struct Holder {
    consensus: Consensus,
    reporter: Arc<Reporter>,
    listen: SocketAddr,
    connections: OpenConnections,
    predecessors_clients: Arc<HolderClients>,
    link: Option<Link>,
    held: Option<Held>,
    /// What was logged last, so that a lasting problem is logged once.
    problem: Option<String>,
}

/// The link on which this replica holds the address, or would hold it.
struct Link {
    virtual_ip: VirtualIp,
    arp: Arp,
    neighbours: Neighbours,
    claim: ReplicaClaim,
}

/// The address while this replica holds it.
struct Held {
    address: SocketAddrV4,
    virtual_ip: VirtualIp,
    /// The clients of the previous holder. `n_resets_left` counts the remaining attempts to reset
    /// their connections.
    stale_clients: Vec<SocketAddr>,
    n_resets_left: u32,
    /// Dropping it ends the announcements of this replica's clients.
    _announcing: oneshot::Sender<()>,
}

fn warn_of_conflict(directory: &Directory, own: &SharedAddress) {
    if !own.is_empty() && !directory.shared.is_empty() && *own != directory.shared {
        tracing::warn!(
            replica = directory.configured_by,
            addresses = ?directory.shared.endpoints().collect::<Vec<_>>(),
            "this replica's virtual-ip and control-plane-endpoint are ignored, because another \
             replica has different values. Set the same values on all replicas that have these \
             keys."
        );
    }
}

impl Holder {
    pub fn new(
        consensus: &Consensus,
        reporter: Arc<Reporter>,
        listen: SocketAddr,
        connections: OpenConnections,
    ) -> Self {
        Self {
            consensus: consensus.clone(),
            reporter,
            listen,
            connections,
            predecessors_clients: HolderClients::register(consensus),
            link: None,
            held: None,
            problem: None,
        }
    }

    /// Follows the directory until `stop` is sent or dropped, and then gives up the address.
    pub async fn run(mut self, stop: oneshot::Receiver<()>) {
        tokio::select! {
            () = self.follow() => {}
            _ = stop => {}
        }
        self.release().await;
    }

    async fn follow(&mut self) {
        let ticker = Ticker::new(&self.consensus);
        let mut shared = SharedAddress::default();
        loop {
            let directory = Directory::read(&self.consensus);
            if directory.shared != shared {
                shared = directory.shared.clone();
                warn_of_conflict(&directory, &self.reporter.shared);
            }
            self.step(&directory).await;
            // A probe of the address needs a whole period for its responses.
            if shared.virtual_ip.is_some() { ticker.pause().await } else { ticker.tick().await }
        }
    }

    async fn step(&mut self, directory: &Directory) {
        let mut candidacy = Candidacy::default();
        let inspected = self.inspect(directory, &mut candidacy).await;
        let problem = inspected.err().map(|error| error.to_string());
        if problem != self.problem
            && let Some(problem) = &problem
        {
            tracing::warn!("this replica cannot hold the virtual IP: {problem}");
        }
        self.problem = problem;
        self.reporter.state().candidacy = candidacy;
        match candidacy.can_hold {
            Some(address) if self.is_confirmed(directory).await => self.hold(address).await,
            _ => self.release().await,
        }
    }

    /// Checks whether this replica can hold the address, and stores the result in `candidacy`. The
    /// error says why it cannot.
    async fn inspect(&mut self, directory: &Directory, candidacy: &mut Candidacy) -> Result<()> {
        // The state of a link is discarded on failure, because its neighbours may change while it
        // is down.
        let previous = self.link.take();
        let Some(address) = directory.shared.virtual_ip else {
            return Ok(());
        };
        let ip = *address.ip();
        let port = address.port();
        ensure!(
            self.listen.ip().is_unspecified() && self.listen.port() == port,
            "the replica's config needs listen = \"0.0.0.0:{port}\""
        );
        let virtual_ip = VirtualIp::locate(ip)?;
        if virtual_ip.is_configured(LIFETIME).await? {
            candidacy.is_taken = true;
            bail!(
                "{ip} is configured on this machine. Remove the address, or set virtual-ip to an \
                 unused address."
            );
        }
        let now = Instant::now();
        let (arp, mut neighbours, claim) = match previous {
            Some(link) if link.virtual_ip.is_same(&virtual_ip) => {
                (link.arp, link.neighbours, link.claim)
            }
            _ => {
                let claim = ReplicaClaim::open(self.consensus.cluster_id(), &virtual_ip)?;
                (Arp::open(&virtual_ip)?, Neighbours::new(now), claim)
            }
        };
        let is_held_elsewhere =
            directory.virtual_ip_holder.is_some_and(|id| id != self.consensus.id());
        neighbours.record(arp.receive(&virtual_ip)?, is_held_elsewhere, now);
        arp.probe(&virtual_ip)?;
        candidacy.hears_others = neighbours.hears_others(now);
        let usage = match neighbours.usage(now) {
            // A node of this cluster gives way to a replica.
            Usage::Taken(user) if claim.is_node(user) => Usage::Available,
            usage => usage,
        };
        if is_held_elsewhere {
            claim.withdraw();
        }
        self.link = Some(Link { virtual_ip, arp, neighbours, claim });
        match usage {
            // The usage of a new address or link is always unknown at first, so `step` releases the
            // previous address before it holds the new one.
            Usage::Unknown => {}
            Usage::Available => candidacy.can_hold = Some(address),
            Usage::Taken(user) => {
                candidacy.is_taken = true;
                bail!(
                    "the machine with the hardware address {user} uses {ip}. Unless that machine \
                     is a replica, set virtual-ip to an unused address."
                );
            }
        }
        Ok(())
    }

    /// Whether a quorum confirms that this replica is the holder.
    async fn is_confirmed(&self, directory: &Directory) -> bool {
        let own = Some(self.consensus.id());
        directory.virtual_ip_holder == own
            && self.consensus.read_barrier().await.is_ok()
            && Directory::read(&self.consensus).virtual_ip_holder == own
    }

    async fn hold(&mut self, address: SocketAddrV4) {
        let Some(Link { virtual_ip, arp, claim, .. }) = &self.link else {
            return;
        };
        if let Err(error) = virtual_ip.hold(LIFETIME).await {
            tracing::error!(%error, "failed to hold the virtual IP, which needs CAP_NET_ADMIN");
            self.link = None;
            self.reporter.state().candidacy = Candidacy::default();
            self.release().await;
            return sleep(FAILURE_BACKOFF).await;
        }
        claim.hold(LIFETIME);
        // The next step finds out whether the link has failed.
        if let Err(error) = arp.announce(virtual_ip) {
            tracing::warn!(%error, "failed to announce the virtual IP");
        }
        let held = self.held.get_or_insert_with(|| {
            tracing::info!(ip = %address.ip(), "holding the virtual IP");
            let (announcing, released) = oneshot::channel();
            let consensus = self.consensus.clone();
            let connections = self.connections.clone();
            spawn(TaskKind::Housekeeping, announce(consensus, connections, address, released));
            Held {
                address,
                virtual_ip: virtual_ip.clone(),
                stale_clients: self.predecessors_clients.take(),
                n_resets_left: RESET_ROUNDS,
                _announcing: announcing,
            }
        });
        if held.n_resets_left > 0 {
            held.n_resets_left -= 1;
            let clients = held.stale_clients.iter().copied().filter_map(for_pods);
            if let Err(error) = reset::provoke(clients.map(|client| (address, client))) {
                tracing::warn!(%error, "failed to reset the previous holder's connections");
            }
        }
    }

    async fn release(&mut self) {
        let Some(held) = self.held.take() else {
            return;
        };
        if let Some(link) = &self.link {
            link.claim.hand_over().await;
        }
        match held.virtual_ip.release().await {
            Ok(()) => tracing::info!(ip = %held.address.ip(), "released the virtual IP"),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "failed to release the virtual IP. The address will expire by itself."
                )
            }
        }
    }
}
