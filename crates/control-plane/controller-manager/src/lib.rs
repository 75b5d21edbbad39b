//! Runs the controllers, the scheduler, the issuer of certificates and the expiry of Events, on the
//! leader only.
//!
//! The loops start when this replica becomes leader, and are aborted when it stops being leader.
//! They write through a fenced store, so the proposals of a former leader are refused.
//!
//! Not here: the controllers (`kontiki-controllers`) and the scheduler (`kontiki-scheduler`)
//! themselves. There is no polling: the loops sleep until the store changes or a deadline is
//! reached.

mod controllers_loop;
mod event_expiry;
mod events;
mod feed;
mod issuer_loop;
mod placement;
mod queue;
mod recorder;
mod scheduler_loop;
mod sweep;
#[cfg(test)]
mod testing;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_base::clock::SharedClock;
use kontiki_base::random::Random;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_controllers::{ApiRequest, NeighbourVerdicts, Settings};
use kontiki_registry::{Actor, Admission, Component, EventThrottle, Registry, ServiceRanges};
use kontiki_replication::{Fenced, Peers, ReplicatedStore, while_leader};
use kontiki_scheduler::Profile;
use kontiki_state::{Snapshot, Term};
pub use placement::{Placement, place};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

/// How long a new leader's controllers wait for the scheduler to read all objects.
const MAX_SCHEDULER_HEAD_START: Duration = Duration::from_secs(3);

/// Returns the time of a node's last heartbeat, in Unix milliseconds.
pub type Heartbeats = Arc<dyn Fn(&str) -> Option<u64> + Send + Sync>;

/// Sends a controller's request to the cluster's own API.
pub type ApiClient =
    Arc<dyn Fn(ApiRequest) -> BoxFuture<'static, Result<Arc<Value>, String>> + Send + Sync>;

/// What the loops need besides consensus.
#[derive(Clone)]
pub struct Options {
    pub clock: SharedClock,
    /// Randomness, for uids and generated names.
    pub random: Arc<dyn Random>,
    /// Settings of the cluster, read before each step because they can change.
    pub settings: Arc<dyn Fn() -> Settings + Send + Sync>,
    /// Provided by the dispatcher.
    pub heartbeats: Heartbeats,
    /// Returns when this replica was last without a quorum or paused, or any replica was last
    /// overloaded, in Unix milliseconds. A leader can keep its term through that.
    pub last_outage: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Provided by the dispatcher.
    pub verdicts: watch::Receiver<Arc<NeighbourVerdicts>>,
    /// Tells replicas to throttle Events. The dispatcher provides the throttle, and passes its
    /// state on to the followers.
    pub event_throttle: Arc<EventThrottle>,
    pub service_ranges: ServiceRanges,
    pub admission: Arc<dyn Admission>,
    /// Scheduler profiles in addition to the default one. A change restarts the scheduler.
    pub profiles: watch::Receiver<Vec<Profile>>,
    pub api_client: ApiClient,
    /// Whether the local authority stands in for missing TLS Secrets while no issuer is set.
    pub local_certificates: bool,
    /// Where the controllers that route traffic run. With `None`, they share the threads of the
    /// others, as a simulation needs.
    pub routing_runtime: Option<Handle>,
    /// The names of the controllers to run. `None` runs all.
    pub only: Option<&'static [&'static str]>,
}

impl Options {
    /// The write path for one plan or batch of `actor`.
    fn component(&self, snapshot: &Snapshot, actor: Actor) -> Component {
        let registry =
            Registry::new(snapshot.clone(), self.clock.unix_ms(), Arc::clone(&self.random))
                .with_service_ranges(self.service_ranges.clone());
        Component::new(registry, actor, Arc::clone(&self.admission))
    }

    fn runs(&self, controller: &str) -> bool {
        self.only.is_none_or(|names| names.contains(&controller))
    }
}

/// Why a loop ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The state machine has refused our term, so there is another leader.
    Fenced,
}

/// Spawns the manager. It stops when consensus shuts down.
pub fn start(consensus: impl ReplicatedStore + Peers + Clone, options: Options) -> JoinHandle<()> {
    spawn(TaskKind::Controller, run(consensus, options))
}

/// Runs the loops whenever this replica is the leader, until consensus shuts down.
pub async fn run(consensus: impl ReplicatedStore + Peers + Clone, options: Options) {
    let leadership = consensus.leadership();
    while_leader(consensus, leadership, |store| lead(store, options.clone())).await;
}

/// Runs the loops until one of them is fenced. They are separate tasks, so that a long scheduling
/// step does not delay the controllers. Dropping this aborts them.
async fn lead<B: ReplicatedStore + Clone>(backend: Fenced<B>, options: Options) {
    let term = backend.term();
    tracing::info!(term, "this replica is the leader; starting controllers and scheduler");
    let _stopped = LogWhenStopped(term);
    let elected_at = options.clock.monotonic();
    let controllers = controllers_loop::run(backend.clone(), options.clone(), elected_at);
    let (loaded, scheduler_loaded) = oneshot::channel();
    let controllers = async {
        // The scheduler decides nothing until it has read all pods, and the controllers' own relist
        // would slow that down.
        let _ = tokio::time::timeout(MAX_SCHEDULER_HEAD_START, scheduler_loaded).await;
        controllers.await
    };
    let scheduler = scheduler_loop::run(backend.clone(), options.clone(), loaded);
    let mut controllers = AbortOnDropHandle::new(spawn(TaskKind::Controller, controllers));
    let mut scheduler = AbortOnDropHandle::new(spawn(TaskKind::Scheduler, scheduler));
    let expiry = event_expiry::run(backend.clone(), options.clone());
    let mut expiry = AbortOnDropHandle::new(spawn(TaskKind::Controller, expiry));
    let issuer = issuer_loop::run(backend.clone(), options.clone());
    let _issuer = AbortOnDropHandle::new(spawn(TaskKind::Controller, issuer));
    tokio::select! {
        biased;
        _ = &mut controllers => {}
        _ = &mut scheduler => {}
        _ = &mut expiry => {}
    }
}

/// Logs that the loops of a term have stopped. It logs on drop, because the loops usually end by
/// being cancelled.
struct LogWhenStopped(Term);

impl Drop for LogWhenStopped {
    fn drop(&mut self) {
        tracing::info!(term = self.0, "controllers and scheduler stopped");
    }
}
