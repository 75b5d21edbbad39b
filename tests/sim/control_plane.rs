//! The control plane scenario: controllers and the scheduler on the leader, agents on three nodes,
//! and a user who scales workloads and deletes pods.
//!
//! Controllers, scheduler, dispatcher and agents are the product's own code, with their loops and
//! workers. Only the connections between them are simulated.

mod local;
mod manager;
mod node;
mod node_fault;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_base::clock::Clock;
use kontiki_base::resources::{self, NAMESPACES, PODS, REPLICA_SETS, ResourceId, STATEFUL_SETS};
use kontiki_controllers::Write;
use kontiki_controllers::commit::commit;
use kontiki_kinds::Kinds;
use kontiki_registry::Actor;
use kontiki_registry::testing::{component, ready};
use kontiki_state::{Object, OpResult, Proposal, Snapshot};
pub use local::Endpoint;
pub use node_fault::{NodeFault, lose_node};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::{ProposeResult, propose, read_linearizably};
use crate::world::{Id, World};

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Just enough for the final state, but too little while the user scales up.
pub const PODS_PER_NODE: usize = 2;
const CPU_MILLI: u64 = 500;
const POD_CPU: &str = "250m";
/// The wall-clock time at the start of a run.
const EPOCH_MS: u64 = 1_767_322_800_000;

/// The tasks that run besides the replicas.
pub fn actors(world: &Arc<World>, until: Instant) -> Vec<BoxFuture<'static, ()>> {
    let slots = world.slots().into_iter();
    let managers = slots.map(|id| manager::run(world.clone(), id).boxed());
    let nodes = NODES.iter().map(|name| node::run(world.clone(), name).boxed());
    managers.chain(nodes).chain([user(world.clone(), until).boxed()]).collect()
}

/// The wall clock of a machine, including its skew.
pub fn now_ms(world: &World, machine_id: u64) -> u64 {
    let true_ms = EPOCH_MS + world.start_time.elapsed().as_millis() as u64;
    true_ms.saturating_add_signed(world.clock_offset_ms(machine_id))
}

/// The clocks of one machine: its skewed wall clock, and the time since the start of the run.
pub struct WallClock {
    world: Weak<World>,
    start_time: Instant,
    machine_id: u64,
}

impl WallClock {
    pub fn for_replica(world: &Arc<World>, id: Id) -> Self {
        Self { world: Arc::downgrade(world), start_time: world.start_time, machine_id: id }
    }

    pub fn for_node(world: &Arc<World>, name: &str) -> Self {
        Self::for_replica(world, node::machine_id(name))
    }
}

impl Clock for WallClock {
    fn unix_ms(&self) -> u64 {
        let world = self.world.upgrade();
        world.map_or(EPOCH_MS, |world| now_ms(&world, self.machine_id))
    }

    fn monotonic(&self) -> Duration {
        self.start_time.elapsed()
    }
}

/// Turns the user's writes into operations, through the product's write path.
fn to_ops(world: &World, snapshot: &Snapshot, writes: Vec<Write>) -> Vec<kontiki_state::Op> {
    let actor = Actor::Controller { name: "kubectl", field_manager: "kubectl" };
    let component = component(snapshot, now_ms(world, 0), world.below(u64::MAX), actor);
    ready(commit(&Kinds::built_in(), component, writes, false)).ops
}

fn template(app: &str) -> Value {
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {
            "containers": [
                {"name": "c", "image": "i", "imagePullPolicy": "IfNotPresent",
                    "resources": {"requests": {"cpu": POD_CPU}}},
            ],
            "terminationGracePeriodSeconds": 1,
            // The default is five minutes.
            "tolerations": [{
                "key": "node.kubernetes.io/unreachable",
                "operator": "Exists",
                "effect": "NoExecute",
                "tolerationSeconds": 2,
            }],
        },
    })
}

fn create(resource: &str, object: Value) -> Write {
    Write::Create {
        resource: ResourceId::new(resource),
        object,
        report: None,
        ownership: kontiki_registry::Ownership::AllFields,
    }
}

fn workloads() -> Vec<Write> {
    let workload = |resource: &str, app: &str| {
        let selector = json!({"matchLabels": {"app": app}});
        let spec = json!({"replicas": 3, "selector": selector, "template": template(app)});
        let metadata = json!({"name": app, "namespace": "default"});
        create(resource, json!({"metadata": metadata, "spec": spec}))
    };
    vec![workload(STATEFUL_SETS, "db"), workload(REPLICA_SETS, "web")]
}

/// Recomputes and proposes the writes until they succeed or there are none.
async fn write_with_retries(world: &World, writes: impl Fn(&Snapshot) -> Vec<Write>) {
    loop {
        tokio::time::sleep(Duration::from_millis(20 + world.below(50))).await;
        let replica = world.leader().unwrap_or_else(|| world.any_replica());
        let Some(snapshot) = read_linearizably(world, replica).await else {
            continue;
        };
        let ops = to_ops(world, &snapshot, writes(&snapshot));
        if ops.is_empty() {
            return;
        }
        if let ProposeResult::Applied(results) = propose(world, replica, Proposal::batch(ops)).await
            && results.iter().all(OpResult::is_done)
        {
            return;
        }
    }
}

/// Scales the ReplicaSet and deletes pods at random. In the end, each workload has three replicas.
async fn user(world: Arc<World>, until: Instant) {
    // The namespace must exist first.
    write_with_retries(&world, |snapshot| {
        let namespace = json!({"metadata": {"name": "default"}});
        match snapshot.find(NAMESPACES, "", "default") {
            None => vec![create("namespaces", namespace)],
            Some(_) => Vec::new(),
        }
    })
    .await;
    write_with_retries(&world, |snapshot| match snapshot.find(STATEFUL_SETS, "default", "db") {
        None => workloads(),
        Some(_) => Vec::new(),
    })
    .await;
    while Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(100 + world.below(600))).await;
        let action = world.below(3);
        let n = world.below(6);
        write_with_retries(&world, |snapshot| match action {
            0 => scale(snapshot, 1 + n),
            _ => delete(snapshot, n as usize),
        })
        .await;
    }
    write_with_retries(&world, |snapshot| scale(snapshot, 3)).await;
}

fn scale(snapshot: &Snapshot, replicas: u64) -> Vec<Write> {
    let set = snapshot.find(REPLICA_SETS, "default", "web");
    let scaled = set.map(|set| {
        let mut object = set.value();
        object["spec"]["replicas"] = replicas.into();
        Write::Update { key: set.key.clone(), revision: set.revision, object, subresource: None }
    });
    scaled.into_iter().collect()
}

fn delete(snapshot: &Snapshot, nth: usize) -> Vec<Write> {
    let pod = snapshot.list(PODS, None, None).filter(|pod| !pod.header.deleting).nth(nth);
    let deleted = pod.map(|pod| Write::Delete {
        key: pod.key.clone(),
        uid: pod.header.uid.clone(),
        revision: None,
        grace_seconds: None,
        propagation: kontiki_controllers::Propagation::Background,
        removes_finalizer: None,
    });
    deleted.into_iter().collect()
}

/// The state of any running replica.
fn any_snapshot(world: &World) -> Option<Snapshot> {
    let mut replicas = world.replicas().into_iter();
    Some(replicas.find_map(|id| world.store(id))?.snapshot())
}

/// A pod that its node has rejected is terminal too. It stays in the store, and is replaced by a
/// new one.
fn is_terminal(pod: &Object) -> bool {
    PodPhase::parse(pod.header.field("status.phase")).is_terminal()
}

/// Whether exactly the desired pods run, and no node is tainted.
pub fn has_converged(world: &World) -> bool {
    let Some(snapshot) = any_snapshot(world) else {
        return false;
    };
    let pods: Vec<_> = snapshot.list(PODS, None, None).filter(|pod| !is_terminal(pod)).collect();
    let runs = |pod: &&Arc<Object>| {
        pod.header.field("status.phase") == Some("Running") && !pod.header.deleting
    };
    let is_tainted = |node: Arc<Object>| {
        let taints = &node.value()["spec"]["taints"];
        taints.as_array().is_some_and(|taints| !taints.is_empty())
    };
    pods.len() == 6
        && pods.iter().filter(runs).count() == 6
        && n_running(world) == 6
        && !snapshot.list(resources::NODES, None, None).any(is_tainted)
}

/// The number of running containers on all nodes.
fn n_running(world: &World) -> usize {
    let containers = &world.history().containers;
    containers.iter().filter(|it| it.ended_at.is_none()).count()
}

/// Dumps pods and nodes for a failure message.
pub fn describe(world: &World) -> String {
    let snapshot = any_snapshot(world);
    let objects = snapshot.iter().flat_map(|snapshot| {
        let pods = snapshot.list(PODS, None, None);
        pods.chain(snapshot.list(resources::NODES, None, None))
    });
    let objects: Vec<String> = objects.map(|object| object.value().to_string()).collect();
    let n_running = n_running(world);
    format!("{n_running} containers run\n{}", objects.join("\n"))
}
