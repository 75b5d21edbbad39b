//! One life of a replica: the product's `Consensus` on a simulated disk and network, from a start to the next crash.

use std::sync::Arc;
use std::time::Duration;

use kontiki_consensus::disk::StateStorage;
use kontiki_consensus::{Config, Consensus, PeerTls, Retention, Sealing, Timing};
use kontiki_replication::Member;
use kontiki_state::resource_set::Resources;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::disk::{self, Durable};
use crate::network::Network;
use crate::world::{Id, LEASE, World};

/// Identifies a life and tells whether it has ended. The disk and the network of an ended life do nothing any more.
#[derive(Clone)]
pub struct Life {
    pub world: Arc<World>,
    pub id: Id,
    pub number: u64,
    pub ended: CancellationToken,
}

/// A replica that has started.
#[derive(Clone)]
pub struct Running {
    pub life: Life,
    pub consensus: Consensus,
    state: Arc<dyn StateStorage>,
}

impl Life {
    pub fn is_over(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// The result of some work, unless this life ends first: a process that has ended answers nobody.
    pub async fn until_over<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.ended.cancelled() => None,
            result = work => Some(result).filter(|_| !self.is_over()),
        }
    }

    /// Starts the replica on what its earlier lives left on the disk. Returns `None` if it crashes meanwhile.
    pub async fn start(self, durable: Arc<Mutex<Durable>>) -> Option<Running> {
        let (disk, state) = disk::open(&self, durable);
        let network = Arc::new(Network(self.clone()));
        let starting = Consensus::start_with_disk(config(self.id), network, disk);
        let started = self.until_over(starting).await?;
        Some(Running {
            consensus: started.unwrap_or_else(|error| panic!("replica {}: {error}", self.id)),
            life: self,
            state,
        })
    }
}

impl Running {
    /// The last log index that this replica has applied.
    pub fn applied_index(&self) -> Option<u64> {
        self.state.meta().applied.map(|id| id.index)
    }
}

/// A replica as an operator would name it. The simulated network only looks at the id.
pub fn member(id: Id) -> Member {
    Member {
        id,
        name: format!("replica-{id}"),
        peer_endpoint: format!("replica-{id}:6444"),
        api_endpoint: format!("replica-{id}:6443"),
        voter: true,
        leader: false,
        matched_index: None,
    }
}

/// Short time-outs and a short log, so that a few seconds contain many elections and snapshots. Paths, ports and keys are unused.
fn config(id: Id) -> Config {
    let member = member(id);
    Config {
        cluster_id: "simulation".to_owned(),
        replica_id: id,
        name: member.name,
        founders: Vec::new(),
        data_dir: Default::default(),
        peer_listen: ([127, 0, 0, 1], 0).into(),
        advertise_peer: member.peer_endpoint,
        advertise_api: member.api_endpoint,
        peer_tls: PeerTls {
            ca_pem: String::new(),
            cert_pem: String::new(),
            key_pem: String::new(),
        },
        timing: Timing {
            heartbeat: Duration::from_millis(50),
            election_min: LEASE / 2,
            election_max: LEASE,
            ..Timing::default()
        },
        retention: Retention {
            snapshot_entries: 30,
            keep_entries: 10,
        },
        sealing: Sealing {
            keyring: Default::default(),
            resources: Resources::NONE,
        },
    }
}
