//! A machine: containers that outlive the agent, and the product's agent with its pod workers over an engine in memory. Only its
//! connection is a model: sessions break, agents are started again, and machines lose their power.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_agent::hollow::{self, Host, Unconnected};
use kontiki_agent::{AgentConfig, Assignments, Capacity, TlsConfig};
use kontiki_base::random::SeededRandom;
use kontiki_dispatcher::SessionResponses;
use kontiki_proto::node::session_request::Message as Request;
use kontiki_proto::node::session_response::Message as Response;
use kontiki_proto::node::{Heartbeat, Hello, SessionRequest, StatusBatch};
use kontiki_runtime::fake::{Fake, once_ends};
use kontiki_runtime::{EventKind, labels};
use kontiki_state::Key;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::absence::Absence;
use super::local::Front;
use super::{CPU_MILLI, NODES, WallClock};
use crate::bug::Bug;
use crate::history::{Container, History};
use crate::world::{Id, World};

/// One message in so many is the last of its session, while there are faults.
const BREAKS_ONE_IN: u64 = 30;
/// One broken session in so many means that the agent has ended, or the machine with its containers.
const AGENT_ENDS_ONE_IN: u64 = 3;
const MACHINE_ENDS_ONE_IN: u64 = 6;
/// Containers of one node in so many end only when they are killed.
const STUBBORN_ONE_IN: u64 = 3;
/// Messages towards a replica that wait.
const OUTGOING: usize = 16;

/// Runs to the end of the simulation.
pub async fn run(world: Arc<World>, name: &'static str) {
    let clock = Arc::new(WallClock::of_node(&world, name));
    let engine = Fake::new(clock.clone(), once_ends);
    engine.set_ignores_sigterm(world.below(STUBBORN_ONE_IN) == 0);
    observe(&engine, &world);
    let config = config(name, &engine);
    let mut agent = None;
    while !world.is_over() {
        tokio::time::sleep(Duration::from_millis(20 + world.below(60))).await;
        match world.absence(name) {
            Some(Absence::Dead) => {
                agent = None;
                end_all(&engine, &world);
            }
            Some(Absence::Silent) => {}
            None => {
                if agent.is_none() {
                    let random = Arc::new(SeededRandom::new(world.below(u64::MAX)));
                    let started = Unconnected::start(config.clone(), clock.clone(), random);
                    agent = Some(started.await.unwrap());
                }
                let agent = agent.as_ref().unwrap();
                if let Some(session) = Session::open(&world, name, agent).await {
                    session.serve(agent).await;
                }
            }
        }
        if world.one_in(AGENT_ENDS_ONE_IN) {
            agent = None;
        }
        if world.one_in(MACHINE_ENDS_ONE_IN) {
            agent = None;
            end_all(&engine, &world);
        }
    }
}

fn config(name: &str, engine: &Fake) -> AgentConfig {
    let tls = TlsConfig {
        ca_pem: Default::default(),
        cert_pem: Default::default(),
        key_pem: Default::default(),
        server_name: String::new(),
    };
    let host = Host::new("simulation".to_owned(), name.to_owned(), Duration::ZERO);
    AgentConfig {
        node_name: name.to_owned(),
        runtime: Arc::new(engine.clone()),
        capacity: Some(Capacity {
            cpu_milli: CPU_MILLI,
            memory_bytes: 16 << 30,
            ephemeral_storage_bytes: 16 << 30,
            pods: 110,
        }),
        ..hollow::config(0, Arc::default(), tls, String::new(), host)
    }
}

/// Tells the history of all containers but those that only hold a pod's network.
fn observe(engine: &Fake, world: &Arc<World>) {
    let (world, known) = (Arc::downgrade(world), Mutex::new(BTreeMap::new()));
    engine.observe(Box::new(
        move |container: &kontiki_runtime::Container, kind| {
            let label = |name: &str| container.labels.get(name).cloned().unwrap_or_default();
            let Some(world) = world
                .upgrade()
                .filter(|_| label(labels::CONTAINER) != labels::PAUSE)
            else {
                return;
            };
            let (id, now) = (container.id.clone(), world.history.now());
            match kind {
                EventKind::Started => {
                    let container = Container {
                        pod: Key::new(
                            "pods",
                            label(labels::POD_NAMESPACE),
                            label(labels::POD_NAME),
                        ),
                        uid: label(labels::POD_UID),
                        begun: now,
                        ended: None,
                        by_machine: false,
                    };
                    let at = world.history.begin(container);
                    known.lock().insert(id, at);
                }
                EventKind::Died | EventKind::Removed => {
                    // An ended one is removed long after its successor in the same pod has begun.
                    if let Some(at) = known.lock().remove(&id) {
                        world
                            .history
                            .note(|seen| seen.containers[at].ended = Some(now));
                    }
                }
            }
        },
    ));
}

/// The machine has no power any more.
fn end_all(engine: &Fake, world: &World) {
    let begun = world.history.now();
    while engine.finish("", 137) {}
    let ended = |container: &&mut Container| container.ended.is_some_and(|at| at > begun);
    world.history.note(|seen| {
        let ended = seen.containers.iter_mut().filter(ended);
        ended.for_each(|container| container.by_machine = true);
    });
}

/// With one life of one replica: a connection does not outlive the process at its other end.
struct Session<'a> {
    world: &'a Arc<World>,
    node: &'static str,
    replica: Id,
    life: u64,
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
        let (life, dispatcher) = Front::dispatcher(world, replica)?;
        let (requests, incoming) = mpsc::channel(OUTGOING);
        let mut session = Self {
            world,
            node,
            replica,
            life,
            requests,
            responses: dispatcher.session(node, ReceiverStream::new(incoming)),
        };
        let hello = Hello {
            // It has no use for Services and the like, but the dispatcher for somebody to tell.
            without_network: false,
            ..agent.hello().await
        };
        session.send(Request::Hello(hello)).await?;
        Some(session)
    }

    async fn send(&mut self, message: Request) -> Option<()> {
        let message = Some(message);
        self.requests
            .send(Ok(SessionRequest { message }))
            .await
            .ok()
    }

    /// Works until the session breaks.
    async fn serve(mut self, agent: &Unconnected) -> Option<()> {
        let (mut assignments, mut n_beats) = (Assignments::default(), 0);
        let (mut beat_at, mut period) = (Instant::now(), Duration::from_secs(10));
        while !self.world.is_over() && self.world.absence(self.node).is_none() {
            let turn = Duration::from_millis(20 + self.world.below(60));
            self.world.stalled(self.replica).await;
            if self.world.life(self.replica) != self.life || self.world.one_in(BREAKS_ONE_IN) {
                return None;
            }
            tokio::select! {
                biased;
                message = self.responses.next() => match message?.ok()?.message? {
                    Response::Assignment(assignment) => {
                        if let Some(news) = assignments.take(assignment).ok()? {
                            agent.assigned(news).await;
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
                () = tokio::time::sleep(turn) => {
                    while let Some(batch) = agent.outbox().take() {
                        self.send(Request::Statuses(self.told(batch))).await?;
                    }
                }
            }
        }
        None
    }

    /// What arrives of a batch.
    fn told(&self, mut batch: StatusBatch) -> StatusBatch {
        // They are for people, and as many entries as all the rest.
        batch.events_json.clear();
        if self.world.has(Bug::RemovedBeforeEnded) {
            batch.pods.iter_mut().for_each(|pod| pod.terminated = true);
        }
        batch
    }
}

impl History {
    /// A container runs; answers its place.
    fn begin(&self, container: Container) -> usize {
        let mut at = 0;
        self.note(|seen| {
            at = seen.containers.len();
            seen.containers.push(container);
        });
        at
    }
}

/// The number of a node, for its clock.
pub fn number(name: &str) -> u64 {
    let at = NODES.iter().position(|node| *node == name);
    100 + at.unwrap_or_default() as u64
}
