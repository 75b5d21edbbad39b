//! The world: replicas with their lives, the faults, and the schedule of one seed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_state::Store;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::bug::Bug;
use crate::disk::Durable;
use crate::history::{History, Told};
use crate::invariants::{INVARIANTS, agreement, convergence};
use crate::life::{Life, Running, member};
use crate::{client, panics, plane};

mod deafness;
mod disks;
mod faults;
mod members;
mod outcome;

pub use faults::Delivery;
use faults::Weather;
pub use kontiki_replication::ReplicaId as Id;
pub use outcome::Outcome;

const CLIENTS: u64 = 4;
/// One cluster in so many has five replicas, the others three.
const FIVE_ONE_IN: u64 = 5;
/// Replicas that may join later, each under an id of its own.
const SUCCESSORS: u64 = 2;
/// One run with nodes in so many goes on until one is lost and back: that takes a minute.
const LOST_NODE_ONE_IN: u64 = 8;
/// For which followers trust a leader, and at most wait before an election on top of it.
pub const LEASE: Duration = Duration::from_millis(400);
/// How long faults fire, in simulated time.
const FAULTS: Duration = Duration::from_secs(4);

/// Who is there besides the replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scene {
    /// Clients that read, write, watch and list.
    Clients,
    /// Controllers, scheduler, nodes and a user.
    Plane,
}

/// One replica: its disk over all lives, and its present life when it has one.
#[derive(Default)]
struct Seat {
    /// It takes part, or is about to; when it has no present life, it gets one soon.
    is_taken: bool,
    durable: Arc<Mutex<Durable>>,
    life: u64,
    /// Ends the present life, also while it is starting.
    ended: CancellationToken,
    running: Option<Running>,
    /// The last life ended while its machine stayed up, so that connections to it are refused.
    refuses_connections: bool,
}

/// Everything that a seed decides.
pub struct World {
    random: SeededRandom,
    pub begun: Instant,
    seats: Mutex<BTreeMap<Id, Seat>>,
    bug: Option<Bug>,
    weather: Weather,
    /// Ways that nothing passes: from, to.
    cut: Mutex<BTreeSet<(Id, Id)>>,
    /// Until when a replica's disk and network stand still, as those of a paused process.
    stalls: Mutex<BTreeMap<Id, Instant>>,
    /// Until when all disks are slow.
    slow_until: Mutex<Option<Instant>>,
    /// Disks without room, with the writes that their reserve still takes.
    full: Mutex<BTreeMap<Id, u64>>,
    /// How far wall clocks have been set, forward or back.
    clocks: Mutex<BTreeMap<u64, i64>>,
    /// Where nodes and other replicas find what runs on a replica.
    pub fronts: Mutex<BTreeMap<Id, plane::Front>>,
    /// Nodes that nobody hears.
    pub absences: Mutex<BTreeMap<&'static str, plane::Absence>>,
    /// Whether this run goes on until a node is lost and back.
    loses_a_node: bool,
    faulty: Mutex<bool>,
    over: Mutex<bool>,
    pub history: History,
    outcome: Mutex<Outcome>,
}

/// Starts a task of the simulation.
#[expect(
    clippy::disallowed_methods,
    reason = "a panic must end the run, not the process"
)]
pub fn spawn<F: Future<Output = ()> + Send + 'static>(future: F) -> JoinHandle<()> {
    tokio::spawn(future)
}

/// Starts a client; answers when it is done.
fn to_its_end(client: BoxFuture<'static, ()>) -> oneshot::Receiver<()> {
    let (done, wait) = oneshot::channel();
    spawn(async move {
        client.await;
        let _ = done.send(());
    });
    wait
}

/// A hash that is the same in every process (FNV-1a).
struct Fnv(u64);

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl World {
    /// Runs one seed to its end and checks it. The first panic of any replica, client or checker is the end.
    pub async fn run(seed: u64, scene: Scene, bug: Option<Bug>) -> Outcome {
        tokio::select! {
            biased;
            () = panics::any() => panic!("the run broke"),
            outcome = Self::play(seed, scene, bug) => outcome,
        }
    }

    /// Replicas that agree, before anything goes wrong.
    async fn begin(seed: u64, bug: Option<Bug>) -> Arc<Self> {
        let random = SeededRandom::new(seed);
        let n_replicas = if random.below(FIVE_ONE_IN) == 0 { 5 } else { 3 };
        let weather = match random.below(2) {
            0 => Weather::FAIR,
            _ => Weather::ROUGH,
        };
        let loses_a_node = random.below(LOST_NODE_ONE_IN) == 0;
        let seat = |id| {
            let is_taken = id <= n_replicas;
            (
                id,
                Seat {
                    is_taken,
                    ..Seat::default()
                },
            )
        };
        let world = Arc::new(Self {
            random,
            begun: Instant::now(),
            seats: Mutex::new((1..=n_replicas + SUCCESSORS).map(seat).collect()),
            bug,
            weather,
            cut: Mutex::default(),
            stalls: Mutex::default(),
            slow_until: Mutex::default(),
            full: Mutex::default(),
            clocks: Mutex::default(),
            fronts: Mutex::default(),
            absences: Mutex::default(),
            loses_a_node,
            faulty: Mutex::new(false),
            over: Mutex::new(false),
            history: History::default(),
            outcome: Mutex::default(),
        });
        for id in 1..=n_replicas {
            world.start(id).await;
        }
        let members = (1..=n_replicas).map(member).collect();
        let first = world.running(1).unwrap().consensus;
        first.bootstrap(members).await.unwrap();
        // Faults begin with a cluster: one that was never made has nothing to lose.
        world.agree().await;
        world
    }

    async fn play(seed: u64, scene: Scene, bug: Option<Bug>) -> Outcome {
        let world = Self::begin(seed, bug).await;
        *world.faulty.lock() = true;
        let stop = Instant::now() + FAULTS;
        if scene == Scene::Plane {
            return world.run_plane(stop).await;
        }
        let work = (0..CLIENTS).map(|client| client::work(world.clone(), client, stop).boxed());
        let seats = world.seats().into_iter();
        let govern = seats.map(|id| client::govern(world.clone(), id, stop).boxed());
        let follow = [
            client::watch(world.clone(), stop).boxed(),
            client::list(world.clone(), stop).boxed(),
        ];
        let clients: Vec<_> = work.chain(govern).chain(follow).map(to_its_end).collect();
        world.suffer(stop, clients).await;
        world.finish().await
    }

    /// Lets everything go wrong until a moment, and ends when nothing does any more. Clients are done before that.
    async fn suffer(self: &Arc<Self>, until: Instant, clients: Vec<oneshot::Receiver<()>>) {
        let operator = to_its_end(self.clone().replace_replicas(until).boxed());
        self.clone().make_faults(until).await;
        for client in clients {
            client.await.unwrap();
        }
        self.repair().await;
        let replaced = convergence::end("the replacement of replicas", operator).await;
        replaced.unwrap();
        self.agree().await;
    }

    /// Nodes, controllers and the scheduler instead of clients: they go on after the faults, until all runs that should.
    async fn run_plane(self: Arc<Self>, stop: Instant) -> Outcome {
        let actors = plane::actors(&self, stop).into_iter();
        let actors: Vec<_> = actors.map(to_its_end).collect();
        self.suffer(stop, Vec::new()).await;
        self.converge().await;
        if self.loses_a_node {
            plane::lose_a_node(&self).await;
            self.outcome.lock().lost_nodes += 1;
            self.converge().await;
        }
        *self.over.lock() = true;
        for actor in actors {
            actor.await.unwrap();
        }
        self.agree().await;
        self.finish().await
    }

    /// Waits until all runs that should.
    async fn converge(&self) {
        let what = "what was asked for does not run";
        let has_converged = || plane::has_converged(self);
        convergence::until(what, has_converged, || plane::describe(self)).await;
    }

    /// Why nobody hears a node, if so.
    pub fn absence(&self, node: &str) -> Option<plane::Absence> {
        self.absences.lock().get(node).copied()
    }

    /// Whether everybody may go home.
    pub fn is_over(&self) -> bool {
        *self.over.lock()
    }

    /// Whether this run has a bug.
    pub fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Whether this run has any bug.
    pub fn has_any_bug(&self) -> bool {
        self.bug.is_some()
    }

    /// Counts something that happened.
    pub fn count(&self, count: impl FnOnce(&mut Outcome)) {
        count(&mut self.outcome.lock());
    }

    /// Adds something that happened, and when, to the trace.
    pub fn trace(&self, what: impl Hash) {
        let mut hasher = Fnv(self.outcome.lock().trace);
        (what, Instant::now().duration_since(self.begun).as_micros()).hash(&mut hasher);
        self.outcome.lock().trace = hasher.0;
    }

    /// All replicas that there ever may be.
    pub fn seats(&self) -> Vec<Id> {
        self.seats.lock().keys().copied().collect()
    }

    /// The replicas of the moment, with a life or between two.
    pub fn replicas(&self) -> Vec<Id> {
        let seats = self.seats.lock();
        let taken = seats.iter().filter(|(_, seat)| seat.is_taken);
        taken.map(|(id, _)| *id).collect()
    }

    /// Any replica.
    pub fn any_replica(&self) -> Id {
        let replicas = self.replicas();
        replicas[self.below(replicas.len() as u64) as usize]
    }

    /// Who leads, as the first replica that knows of a leader says.
    pub fn leader(&self) -> Option<Id> {
        let known = |id| self.running(id)?.consensus.leadership().borrow().leader;
        self.replicas().into_iter().find_map(known)
    }

    /// A number below `bound` from the seed.
    pub fn below(&self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    /// The present life of a replica.
    pub fn life(&self, id: Id) -> u64 {
        self.seats.lock()[&id].life
    }

    /// A replica, if it has started and not crashed since.
    pub fn running(&self, id: Id) -> Option<Running> {
        self.seats.lock()[&id].running.clone()
    }

    /// Whether a replica has started and not crashed since.
    fn is_running(&self, id: Id) -> bool {
        self.seats.lock()[&id].running.is_some()
    }

    /// The store of a running replica.
    pub fn store(&self, id: Id) -> Option<Store> {
        Some(self.running(id)?.consensus.store().clone())
    }

    async fn start(self: &Arc<Self>, id: Id) {
        let (life, durable) = {
            let mut seats = self.seats.lock();
            let seat = seats.get_mut(&id).unwrap();
            seat.life += 1;
            seat.ended = CancellationToken::new();
            let life = Life {
                world: self.clone(),
                id,
                number: seat.life,
                ended: seat.ended.clone(),
            };
            (life, seat.durable.clone())
        };
        if let Some(running) = life.start(durable).await {
            let mut seats = self.seats.lock();
            let seat = seats.get_mut(&id).unwrap();
            (seat.running, seat.refuses_connections) = (Some(running), false);
        }
    }

    async fn finish(&self) -> Outcome {
        let last = |id| self.store(id).unwrap().snapshot();
        let last: Vec<_> = self.replicas().into_iter().map(last).collect();
        let mut outcome = self.outcome.lock().clone();
        self.history.look(|seen| {
            INVARIANTS.iter().for_each(|check| check(seen));
            agreement::at_the_end(seen, &last);
            let told = |wanted: fn(&Told) -> bool| {
                seen.writes
                    .iter()
                    .filter(|write| wanted(&write.told))
                    .count() as u64
            };
            outcome.acknowledged = told(|told| matches!(told, Told::Done(..)));
            outcome.unknown = told(|told| *told == Told::Nothing);
            outcome.reads = seen.reads.len() as u64;
            outcome.snapshots = seen.snapshots;
            outcome.watched = seen.watched.iter().map(|it| it.events.len() as u64).sum();
            outcome.governed = seen.governed.len() as u64;
            outcome.containers = seen.containers.len() as u64;
            outcome.revision = last[0].revision();
        });
        // The replicas refer to the world, so neither would ever be freed.
        for seat in self.seats.lock().values_mut() {
            seat.running = None;
        }
        outcome
    }
}
