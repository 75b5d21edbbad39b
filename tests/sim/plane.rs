//! The control plane above the state: on each replica a manager that runs the product's controllers and scheduler while it
//! leads, nodes that run what they are told, and a user who scales and deletes.
//!
//! Controllers, scheduler, dispatcher and agents are the product's own code, with their loops and workers. Only what connects
//! them is a model, and its every choice follows from the seed.

mod absence;
mod local;
mod manager;
mod node;

use std::sync::{Arc, Weak};
use std::time::Duration;

pub use absence::{Absence, lose_a_node};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_base::clock::Clock;
use kontiki_controllers::Write;
use kontiki_controllers::commit::commit;
use kontiki_kinds::Kinds;
use kontiki_registry::Actor;
use kontiki_registry::testing::{component, ready};
use kontiki_state::{OpResult, Proposal, Snapshot};
pub use local::Front;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::client::{Answer, propose, read_linearizably};
use crate::world::{Id, World};

/// Machines.
pub const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Pods for which each has room: just enough for all in the end, too little on the way there.
pub const ROOM: usize = 2;
const CPU_MILLI: u64 = 500;
const POD_CPU: &str = "250m";
const SETS: &str = "statefulsets.apps";
const REPLICA_SETS: &str = "replicasets.apps";
/// Moment 0 of the simulation on its wall clock.
const EPOCH_MS: u64 = 1_767_322_800_000;

/// All that runs beside the replicas, until the faults end.
pub fn actors(world: &Arc<World>, until: Instant) -> Vec<BoxFuture<'static, ()>> {
    let seats = world.seats().into_iter();
    let managers = seats.map(|id| manager::run(world.clone(), id).boxed());
    let nodes = NODES
        .iter()
        .map(|name| node::run(world.clone(), name).boxed());
    managers
        .chain(nodes)
        .chain([user(world.clone(), until).boxed()])
        .collect()
}

/// The wall clock of a replica, which may be wrong.
pub fn now_ms(world: &World, whose: u64) -> u64 {
    let right = EPOCH_MS + world.begun.elapsed().as_millis() as u64;
    right.saturating_add_signed(world.clock_error(whose))
}

/// The clocks of one machine: its own wall clock, and time since the simulation began.
pub struct WallClock {
    world: Weak<World>,
    begun: Instant,
    whose: u64,
}

impl WallClock {
    /// That of a replica's machine.
    pub fn of_replica(world: &Arc<World>, id: Id) -> Self {
        Self {
            world: Arc::downgrade(world),
            begun: world.begun,
            whose: id,
        }
    }

    /// That of a node.
    pub fn of_node(world: &Arc<World>, name: &str) -> Self {
        Self::of_replica(world, node::number(name))
    }
}

impl Clock for WallClock {
    fn unix_ms(&self) -> u64 {
        let world = self.world.upgrade();
        world.map_or(EPOCH_MS, |world| now_ms(&world, self.whose))
    }

    fn monotonic(&self) -> Duration {
        self.begun.elapsed()
    }
}

/// What becomes of writes, as the product makes operations of them.
pub fn ops(
    world: &World,
    snapshot: &Snapshot,
    writes: Vec<Write>,
    manager: &'static str,
    now_ms: u64,
) -> Vec<kontiki_state::Op> {
    let actor = Actor::Controller {
        name: manager,
        field_manager: manager,
    };
    ready(commit(
        &Kinds::built_in(),
        component(snapshot, now_ms, world.below(u64::MAX), actor),
        writes,
        false,
    ))
    .ops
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
            // Not for five minutes, which is the default.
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
        resource: resource.into(),
        object,
        report: None,
        ownership: kontiki_registry::Ownership::AllFields,
    }
}

fn beginnings() -> Vec<Write> {
    let spec = |app: &str, n: u64| json!({"replicas": n, "selector": {"matchLabels": {"app": app}}, "template": template(app)});
    let named = |name: &str| json!({"name": name, "namespace": "default"});
    vec![
        create(
            SETS,
            json!({"metadata": named("db"), "spec": spec("db", 3)}),
        ),
        create(
            REPLICA_SETS,
            json!({"metadata": named("web"), "spec": spec("web", 3)}),
        ),
    ]
}

/// Sees to it that some writes are made, wherever the leader is.
async fn insist(world: &World, writes: impl Fn(&Snapshot) -> Vec<Write>) {
    loop {
        tokio::time::sleep(Duration::from_millis(20 + world.below(50))).await;
        let replica = world.leader().unwrap_or_else(|| world.any_replica());
        let Some(snapshot) = read_linearizably(world, replica).await else {
            continue;
        };
        let ops = ops(
            world,
            &snapshot,
            writes(&snapshot),
            "kubectl",
            now_ms(world, 0),
        );
        if ops.is_empty() {
            return;
        }
        if let Answer::Results(results) = propose(world, replica, Proposal::batch(ops)).await
            && results.iter().all(OpResult::is_done)
        {
            return;
        }
    }
}

/// Scales and deletes, and in the end wants three of each.
async fn user(world: Arc<World>, until: Instant) {
    // Nothing is created in a namespace that is not there yet.
    insist(&world, |snapshot| {
        match snapshot.find("namespaces", "", "default") {
            None => vec![create(
                "namespaces",
                json!({"metadata": {"name": "default"}}),
            )],
            Some(_) => Vec::new(),
        }
    })
    .await;
    insist(&world, |snapshot| {
        match snapshot.find(SETS, "default", "db") {
            None => beginnings(),
            Some(_) => Vec::new(),
        }
    })
    .await;
    while Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(100 + world.below(600))).await;
        let (sort, n) = (world.below(3), world.below(6));
        insist(&world, |snapshot| match sort {
            0 => scale(snapshot, 1 + n),
            _ => delete(snapshot, n as usize),
        })
        .await;
    }
    insist(&world, |snapshot| scale(snapshot, 3)).await;
}

fn scale(snapshot: &Snapshot, replicas: u64) -> Vec<Write> {
    let set = snapshot.find(REPLICA_SETS, "default", "web");
    let scaled = set.map(|set| {
        let mut object = set.value();
        object["spec"]["replicas"] = replicas.into();
        Write::Update {
            key: set.key.clone(),
            revision: set.revision,
            object,
            subresource: None,
        }
    });
    scaled.into_iter().collect()
}

fn delete(snapshot: &Snapshot, nth: usize) -> Vec<Write> {
    let pod = snapshot
        .list("pods", None, None)
        .filter(|pod| !pod.header.deleting)
        .nth(nth);
    let deleted = pod.map(|pod| Write::Delete {
        key: pod.key.clone(),
        uid: pod.header.uid.clone(),
        revision: None,
        grace_seconds: None,
        propagation: kontiki_controllers::Propagation::Background,
        releases: None,
    });
    deleted.into_iter().collect()
}

/// The state of a replica that runs.
fn newest(world: &World) -> Option<Snapshot> {
    let mut replicas = world.replicas().into_iter();
    Some(replicas.find_map(|id| world.store(id))?.snapshot())
}

/// Whether a pod has ended. One that its node refused stays until somebody cleans up, and has a successor.
fn is_over(pod: &kontiki_state::Object) -> bool {
    matches!(
        pod.header.field("status.phase"),
        Some("Failed" | "Succeeded")
    )
}

/// Whether all that was asked for runs, and nothing else, on nodes of which nothing bad is known.
pub fn has_converged(world: &World) -> bool {
    let Some(snapshot) = newest(world) else {
        return false;
    };
    let pods = snapshot.list("pods", None, None);
    let pods: Vec<_> = pods.filter(|pod| !is_over(pod)).collect();
    let runs = |pod: &&Arc<kontiki_state::Object>| {
        pod.header.field("status.phase") == Some("Running") && !pod.header.deleting
    };
    let is_tainted = |node: Arc<kontiki_state::Object>| {
        let taints = &node.value()["spec"]["taints"];
        taints.as_array().is_some_and(|taints| !taints.is_empty())
    };
    pods.len() == 6
        && pods.iter().filter(runs).count() == 6
        && n_running(world) == 6
        && !snapshot.list("nodes", None, None).any(is_tainted)
}

/// Containers that run, on all nodes.
fn n_running(world: &World) -> usize {
    world.history.look(|seen| {
        let running = seen.containers.iter();
        running.filter(|it| it.ended.is_none()).count()
    })
}

/// Pods and nodes as they are, for whoever looks for a reason.
pub fn describe(world: &World) -> String {
    let snapshot = newest(world);
    let listed = snapshot.iter().flat_map(|snapshot| {
        let pods = snapshot.list("pods", None, None);
        pods.chain(snapshot.list("nodes", None, None))
    });
    let objects: Vec<String> = listed.map(|object| object.value().to_string()).collect();
    let n_running = n_running(world);
    format!("{n_running} containers run\n{}", objects.join("\n"))
}
