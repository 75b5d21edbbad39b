//! The process of a replica: the product's `Consensus` on a simulated disk and network, from a
//! start to the next crash.

use std::sync::Arc;
use std::time::Duration;

use kontiki_consensus::disk::StateStorage;
use kontiki_consensus::{Config, Consensus, EncryptionConfig, PeerTls, Retention, Timing};
use kontiki_replication::Member;
use kontiki_state::resource_set::ResourceSet;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::disk::{self, Durable};
use crate::network::Network;
use crate::world::{Id, LEASE, World};

/// One incarnation of a replica. Once it has ended, its disk and network do nothing.
#[derive(Clone)]
pub struct Process {
    pub world: Arc<World>,
    pub id: Id,
    pub generation: u64,
    pub ended: CancellationToken,
}

/// A replica that has started.
#[derive(Clone)]
pub struct RunningReplica {
    pub process: Process,
    pub consensus: Consensus,
    state: Arc<dyn StateStorage>,
}

/// The part of the replicas' configuration that scenarios choose.
#[derive(Clone, Copy)]
pub struct Settings {
    pub timing: Timing,
    pub retention: Retention,
}

impl Settings {
    /// Short time-outs and a short log, so that a few seconds contain many elections and snapshots.
    pub fn short() -> Self {
        Self {
            timing: Timing {
                heartbeat: Duration::from_millis(50),
                election_min: LEASE / 2,
                election_max: LEASE,
                ..Timing::default()
            },
            retention: Retention { snapshot_entries: 30, keep_entries: 10 },
        }
    }
}

impl Process {
    pub fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Runs `work`. Returns `None` if this process ends first.
    pub async fn unless_ended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.ended.cancelled() => None,
            result = work => if self.has_ended() { None } else { Some(result) },
        }
    }

    /// Starts the replica from what earlier processes left on the disk. Returns `None` if it
    /// crashes meanwhile.
    pub async fn start(self, durable: Arc<Mutex<Durable>>) -> Option<RunningReplica> {
        let (disk, state) = disk::open(&self, durable);
        let network = Arc::new(Network(self.clone()));
        let config = config(self.id, self.world.settings);
        let starting = Consensus::start_with_disk(config, network, disk);
        let started = self.unless_ended(starting).await?;
        Some(RunningReplica {
            consensus: started.unwrap_or_else(|error| panic!("replica {}: {error}", self.id)),
            process: self,
            state,
        })
    }
}

impl RunningReplica {
    /// The last log index that this replica has applied.
    pub fn applied_index(&self) -> Option<u64> {
        self.state.meta().applied.map(|id| id.index)
    }
}

/// The membership entry of a replica. The simulated network only uses the id.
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

/// Paths, ports and keys are unused.
fn config(id: Id, settings: Settings) -> Config {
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
        timing: settings.timing,
        retention: settings.retention,
        encryption: EncryptionConfig { keyring: Default::default(), resources: ResourceSet::NONE },
    }
}
