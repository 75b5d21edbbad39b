//! A node: the product's agent with its pod workers, on an in-memory container runtime that
//! outlives it. Only the connection is simulated. Sessions break, agents restart and machines lose
//! power.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_agent::hollow::{self, Host, Unconnected};
use kontiki_agent::{Assignments, Capacity, Setup};
use kontiki_base::random::SeededRandom;
use kontiki_base::resources::PODS;
use kontiki_dispatcher::SessionResponses;
use kontiki_internal_proto::node::session_request::Message as Request;
use kontiki_internal_proto::node::session_response::Message as Response;
use kontiki_internal_proto::node::{Hello, SessionRequest};
use kontiki_pki::TlsConfig;
use kontiki_proto::node::{Heartbeat, StatusBatch};
use kontiki_runtime::fake::{Fake, exit_if_once};
use kontiki_runtime::{EventKind, labels};
use kontiki_state::Key;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::local::Endpoint;
use super::node_fault::NodeFault;
use super::{CPU_MILLI, NODES, WallClock};
use crate::bug::Bug;
use crate::history::Container;
use crate::world::{Id, World};

/// While there are faults, a session breaks after one in this many messages.
const DISCONNECT_ONE_IN: u64 = 30;
/// After one in this many sessions the agent restarts, or the whole machine with its containers.
const AGENT_RESTART_ONE_IN: u64 = 3;
const REBOOT_ONE_IN: u64 = 6;
/// On one in this many nodes, containers ignore SIGTERM.
const IGNORE_SIGTERM_ONE_IN: u64 = 3;
/// The capacity of the channel to a replica.
const REQUEST_QUEUE: usize = 16;

pub async fn run(world: Arc<World>, name: &'static str) {
    let clock = Arc::new(WallClock::for_node(&world, name));
    let runtime = Fake::new(clock.clone(), exit_if_once);
    runtime.set_ignores_sigterm(world.below(IGNORE_SIGTERM_ONE_IN) == 0);
    observe(&runtime, &world);
    let setup = setup(name, &runtime);
    let mut agent = None;
    while !world.is_finished() {
        tokio::time::sleep(Duration::from_millis(20 + world.below(60))).await;
        match world.node_fault(name) {
            Some(NodeFault::PoweredOff) => {
                agent = None;
                power_off(&runtime, &world);
            }
            Some(NodeFault::Partitioned) => {}
            None => {
                if agent.is_none() {
                    let random = Arc::new(SeededRandom::new(world.below(u64::MAX)));
                    let started = Unconnected::start(setup.clone(), clock.clone(), random);
                    agent = Some(started.await.unwrap());
                }
                let agent = agent.as_ref().unwrap();
                if let Some(session) = Session::open(&world, name, agent).await {
                    session.serve(agent).await;
                }
            }
        }
        if world.one_in(AGENT_RESTART_ONE_IN) {
            agent = None;
        }
        if world.one_in(REBOOT_ONE_IN) {
            agent = None;
            power_off(&runtime, &world);
        }
    }
}

fn setup(name: &str, runtime: &Fake) -> Setup {
    let tls = TlsConfig {
        ca_pem: Default::default(),
        cert_pem: Default::default(),
        key_pem: Default::default(),
        server_name: String::new(),
    };
    let host = Host::new("simulation".to_owned(), name.to_owned(), Duration::ZERO);
    let mut hollow = hollow::setup(0, Arc::default(), tls, String::new(), host);
    Arc::make_mut(&mut hollow.config).node_name = name.to_owned();
    Setup {
        runtime: Arc::new(runtime.clone()),
        capacity: Some(Capacity {
            cpu_milli: CPU_MILLI,
            memory_bytes: 16 << 30,
            ephemeral_storage_bytes: 16 << 30,
            pods: 110,
        }),
        ..hollow
    }
}

/// Records the runs of all containers except pause containers.
fn observe(runtime: &Fake, world: &Arc<World>) {
    let world = Arc::downgrade(world);
    let indices = Mutex::new(BTreeMap::new());
    runtime.observe(Box::new(move |container: &kontiki_runtime::Container, kind| {
        let label = |name: &str| container.labels.get(name).cloned().unwrap_or_default();
        let is_pause = label(labels::CONTAINER) == labels::PAUSE;
        if is_pause {
            return;
        }
        let Some(world) = world.upgrade() else {
            return;
        };
        let id = container.id.clone();
        let now = world.history().tick();
        match kind {
            EventKind::Started => {
                let namespace = label(labels::POD_NAMESPACE);
                let name = label(labels::POD_NAME);
                let container = Container {
                    pod: Key::new(PODS, namespace, name),
                    uid: label(labels::POD_UID),
                    started_at: now,
                    ended_at: None,
                    lost_power: false,
                };
                let containers = &mut world.history().containers;
                indices.lock().insert(id, containers.len());
                containers.push(container);
            }
            EventKind::Died | EventKind::Removed => {
                // Only the first event counts: a container is removed long after its successor has
                // started.
                if let Some(index) = indices.lock().remove(&id) {
                    world.history().containers[index].ended_at = Some(now);
                }
            }
        }
    }));
}

/// Cuts the machine's power, which kills all containers.
fn power_off(runtime: &Fake, world: &World) {
    let now = world.history().tick();
    while runtime.finish("", 137) {}
    for container in &mut world.history().containers {
        container.lost_power |= container.ended_at.is_some_and(|time| time > now);
    }
}

/// A session with one process of a replica. It breaks when that process ends.
struct Session<'a> {
    world: &'a Arc<World>,
    node: &'static str,
    replica: Id,
    generation: u64,
    requests: mpsc::Sender<Result<SessionRequest, tonic::Status>>,
    responses: SessionResponses,
}

impl<'a> Session<'a> {
    async fn open(
        world: &'a Arc<World>,
        node: &'static str,
        agent: &Unconnected,
    ) -> Option<Session<'a>> {
        let replica = world.any_replica();
        let (generation, dispatcher) = Endpoint::dispatcher(world, replica)?;
        let (requests, incoming) = mpsc::channel(REQUEST_QUEUE);
        let mut session = Self {
            world,
            node,
            replica,
            generation,
            requests,
            responses: dispatcher.session(node, ReceiverStream::new(incoming)),
        };
        let hello = Hello {
            // The agent needs no Services, but this exercises the dispatcher's feed.
            without_network: false,
            ..agent.hello().await
        };
        session.send(Request::Hello(hello)).await?;
        Some(session)
    }

    async fn send(&mut self, message: Request) -> Option<()> {
        let message = Some(message);
        let request = Ok(SessionRequest { message });
        self.requests.send(request).await.ok()
    }

    /// Exchanges messages until the session breaks.
    async fn serve(mut self, agent: &Unconnected) -> Option<()> {
        let mut assignments = Assignments::default();
        let mut n_beats = 0;
        let mut beat_at = Instant::now();
        let mut period = Duration::from_secs(10);
        while !self.world.is_finished() && self.world.node_fault(self.node).is_none() {
            let flush_delay = Duration::from_millis(20 + self.world.below(60));
            self.world.stalled(self.replica).await;
            if self.world.generation(self.replica) != self.generation
                || self.world.one_in(DISCONNECT_ONE_IN)
            {
                return None;
            }
            tokio::select! {
                biased;
                message = self.responses.next() => match message?.ok()?.message? {
                    Response::Assignment(assignment) => {
                        if let Some(update) = assignments.take(assignment).ok()? {
                            agent.assigned(update).await;
                        }
                    }
                    Response::StatusAck(ack) => agent.outbox().committed(ack.n_batches),
                    Response::Welcome(welcome) => {
                        period = Duration::from_millis(welcome.heartbeat_period_ms.into());
                        beat_at = Instant::now() + period;
                    }
                    Response::HeartbeatPeriod(new) => {
                        period = Duration::from_millis(new.period_ms.into());
                    }
                    Response::Redirect(_) => return None,
                    Response::OpenTunnel(_) => {}
                },
                () = tokio::time::sleep_until(beat_at) => {
                    n_beats += 1;
                    self.send(Request::Heartbeat(Heartbeat { sequence: n_beats })).await?;
                    beat_at = Instant::now() + period;
                }
                () = tokio::time::sleep(flush_delay) => {
                    while let Some(batch) = agent.outbox().take() {
                        self.send(Request::Statuses(self.filter_batch(batch))).await?;
                    }
                }
            }
        }
        None
    }

    fn filter_batch(&self, mut batch: StatusBatch) -> StatusBatch {
        // Events affect no invariant, and would double the number of log entries.
        batch.events_json.clear();
        if self.world.has(Bug::RemovedBeforeEnded) {
            batch.pods.iter_mut().for_each(|pod| pod.terminated = true);
        }
        batch
    }
}

/// The id of a node's machine, for its clock.
pub fn machine_id(name: &str) -> u64 {
    let index = NODES.iter().position(|node| *node == name);
    100 + index.unwrap_or_default() as u64
}
