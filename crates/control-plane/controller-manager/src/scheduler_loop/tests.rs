//! Bindings whose outcome is unknown for a long time, or that wait for volumes: their resources must not be given to others.
//! Also many large bindings.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use kontiki_base::clock::Clock;
use kontiki_base::random::SeededRandom;
use kontiki_controllers::Settings;
use kontiki_kinds::by_resource;
use kontiki_registry::testing::create_op;
use kontiki_replication::ReadError;
use kontiki_state::{Command, Key, Op, Origin, Precondition, Revision, State, Store};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;
use crate::sweep::SLICE;

const TERM: u64 = 3;

/// What becomes of the first binding. Another pod comes while it is on its way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum First {
    /// Nobody hears of it until after the next one; then it takes effect.
    Unheard,
    /// It takes effect after a while, and meanwhile a snapshot takes the place of the state.
    Overtaken,
}

#[derive(Clone)]
struct Slow {
    store: Store,
    index: Arc<AtomicU64>,
    first: First,
    held: Arc<Mutex<Option<Proposal>>>,
}

/// Takes what consensus would take, and at once; then others do something about it.
#[derive(Clone)]
struct Quick {
    store: Store,
    index: Arc<AtomicU64>,
    others: fn(&Key) -> Vec<Op>,
}

fn apply(store: &Store, index: &AtomicU64, proposal: Proposal) -> Vec<OpResult> {
    let index = index.fetch_add(1, Ordering::SeqCst) + 1;
    let proposals = vec![proposal];
    let applied = store.apply(index, TERM, &Command::Batch { proposals });
    applied.results.into_iter().next().unwrap()
}

fn creation(resource: &str, object: Value) -> Op {
    let kind = by_resource(resource).unwrap();
    create_op(kind, object)
}

fn pod(name: &str, node: Option<&str>) -> Op {
    let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
    let object = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"nodeName": node, "containers": [container]},
    });
    creation("pods", object)
}

impl Slow {
    /// One node with room for one pod, which is there; another one waits.
    fn new(first: First) -> Self {
        let this = Self {
            store: Store::default(),
            index: Arc::default(),
            first,
            held: Arc::default(),
        };
        let pods = [pod("old", Some("n1")), pod("waiting", None)];
        let ops = [node("1")].into_iter().chain(pods);
        this.apply(Proposal::batch(ops.collect()));
        this
    }

    fn n_bound(&self) -> usize {
        bound(&self.store).len()
    }

    fn apply(&self, proposal: Proposal) -> Vec<OpResult> {
        apply(&self.store, &self.index, proposal)
    }

    /// What a follower does that fell behind.
    fn install_a_snapshot(&self) {
        let snapshot = self.store.snapshot();
        let origin = Origin {
            index: snapshot.index(),
            revision: snapshot.revision(),
            ..Origin::default()
        };
        let objects = snapshot.objects();
        let objects =
            objects.map(|object| kontiki_state::Object::decode(&object.encode()).unwrap());
        self.store.replace(State::load(origin, objects).unwrap());
    }
}

impl ReplicatedStore for Slow {
    fn store(&self) -> &Store {
        &self.store
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async { Ok(()) })
    }

    fn wait_revision(&self, _: Revision, _: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.read_barrier()
    }

    fn propose(
        &self,
        proposal: Proposal,
        _: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        let this = self.clone();
        Box::pin(async move {
            let binds = proposal.ops.iter().any(|op| match op {
                Op::Update { header, .. } => header.field("spec.nodeName") == Some("n1"),
                _ => false,
            });
            let held = || this.held.lock().unwrap_or_else(PoisonError::into_inner);
            if !binds {
                // The pending pod has its condition; now there are free resources.
                let results = this.apply(proposal);
                let (key, pre) = (Key::new("pods", "default", "old"), Precondition::NONE);
                this.apply(Proposal::batch(vec![Op::Delete { key, pre }]));
                return Ok(results);
            }
            let late = held().take();
            if late.is_some() || this.n_bound() > 0 {
                let results = this.apply(proposal);
                late.map(|late| this.apply(late));
                return Ok(results);
            }
            this.apply(Proposal::batch(vec![pod("another", None)]));
            if this.first == First::Unheard {
                *held() = Some(proposal);
                return Err(ProposeError::Unknown);
            }
            this.install_a_snapshot();
            tokio::time::sleep(Duration::from_secs(5)).await;
            Ok(this.apply(proposal))
        })
    }
}

impl Quick {
    fn new(objects: Vec<Op>, others: fn(&Key) -> Vec<Op>) -> Self {
        let this = Self {
            store: Store::default(),
            index: Arc::default(),
            others,
        };
        apply(&this.store, &this.index, Proposal::batch(objects));
        this
    }
}

impl ReplicatedStore for Quick {
    fn store(&self) -> &Store {
        &self.store
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async { Ok(()) })
    }

    fn wait_revision(&self, _: Revision, _: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.read_barrier()
    }

    fn propose(
        &self,
        proposal: Proposal,
        _: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        let this = self.clone();
        Box::pin(async move {
            if proposal.admissible().is_err() {
                return Err(ProposeError::TooLarge);
            }
            let more = (this.others)(proposal.ops[0].key());
            let results = apply(&this.store, &this.index, proposal);
            apply(&this.store, &this.index, Proposal::batch(more));
            Ok(results)
        })
    }
}

/// Names of the pods that have a node.
fn bound(store: &Store) -> Vec<String> {
    let snapshot = store.snapshot();
    let pods = snapshot.by_field("pods", "spec.nodeName", "n1");
    pods.iter().map(|pod| pod.key.name.to_string()).collect()
}

/// tokio's time, which stands still while there is something to do.
struct Paused(Instant);

impl Clock for Paused {
    fn unix_ms(&self) -> u64 {
        self.monotonic().as_millis() as u64
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

async fn schedule_for_long<B: ReplicatedStore + Clone>(backend: B) {
    let options = Options {
        clock: Arc::new(Paused(Instant::now())),
        random: Arc::new(SeededRandom::new(5)),
        settings: Arc::new(Settings::default),
        heartbeats: Arc::new(|_| None),
        admission: Arc::new(kontiki_registry::AdmitAll),
        service_ranges: Default::default(),
        profiles: Vec::new(),
        ask: Arc::new(|_| Box::pin(std::future::ready(Err("nobody answers".to_owned())))),
        only: None,
    };
    let leader_term = LeaderTerm {
        term: TERM,
        since: Duration::ZERO,
    };
    let scheduling = run(backend, options, leader_term);
    let ended = tokio::time::timeout(Duration::from_secs(120), scheduling).await;
    assert!(ended.is_err(), "{ended:?}");
}

async fn bound_in_the_end(first: First) -> usize {
    let slow = Slow::new(first);
    schedule_for_long(slow.clone()).await;
    slow.n_bound()
}

#[tokio::test(start_paused = true)]
async fn a_binding_without_answer_keeps_its_room() {
    assert_eq!(bound_in_the_end(First::Unheard).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_binding_keeps_its_room_when_the_scheduler_starts_over() {
    assert_eq!(bound_in_the_end(First::Overtaken).await, 1);
}

fn node(cpu: &str) -> Op {
    let node = json!({
        "metadata": {"name": "n1", "uid": "n1"},
        "status": {"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "1000"}},
    });
    creation("nodes", node)
}

#[tokio::test(start_paused = true)]
async fn pods_that_are_too_large_for_one_proposal_are_bound_all_the_same() {
    let large = |idx: usize| {
        let name = format!("large-{idx}");
        let object = json!({
            "metadata": {"name": name, "namespace": "default", "uid": name,
                "annotations": {"note": "x".repeat(10_000)}},
            "spec": {"containers": [{"name": "c"}]},
        });
        creation("pods", object)
    };
    let pods = (0..500).map(large);
    let objects = [node("1")].into_iter().chain(pods).collect();
    let quick = Quick::new(objects, |_| Vec::new());
    schedule_for_long(quick.clone()).await;
    assert_eq!(bound(&quick.store).len(), 500);
}

const CLAIMS: &str = "persistentvolumeclaims";

fn claim(phase: &str, annotations: Value, volume: Option<&str>) -> Op {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "default", "uid": "data", "annotations": annotations},
        "spec": {"storageClassName": "later", "volumeName": volume}, "status": {"phase": phase},
    });
    creation(CLAIMS, claim)
}

/// Another pod is created when the claim gets its node. Its volume only appears after that pod was found unschedulable.
fn late_volume(written: &Key) -> Vec<Op> {
    match (&*written.resource, &*written.name) {
        (CLAIMS, _) => vec![pod("another", None)],
        ("pods", "another") => {
            let done = json!({"pv.kubernetes.io/bind-completed": "yes"});
            let Op::Create { key, header, bytes } = claim("Bound", done, Some("v")) else {
                return Vec::new();
            };
            let pre = Precondition::NONE;
            let volume = json!({"metadata": {"name": "v", "uid": "v"}, "spec": {}});
            let claim = Op::Update {
                key,
                pre,
                header,
                bytes,
            };
            vec![creation("persistentvolumes", volume), claim]
        }
        _ => Vec::new(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_keeps_its_room_until_its_volume_is_there() {
    let class = json!({"metadata": {"name": "later", "uid": "later"},
        "provisioner": "disks", "volumeBindingMode": "WaitForFirstConsumer"});
    let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
    let source = json!({"claimName": "data"});
    let first = json!({
        "metadata": {"name": "first", "namespace": "default", "uid": "first"},
        "spec": {"containers": [container],
            "volumes": [{"name": "d", "persistentVolumeClaim": source}]},
    });
    let objects = vec![
        node("1"),
        creation("storageclasses.storage.k8s.io", class),
        claim("Pending", json!({}), None),
        creation("pods", first),
    ];
    let quick = Quick::new(objects, late_volume);
    schedule_for_long(quick.clone()).await;
    assert_eq!(bound(&quick.store), ["first"]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_bound_before_the_last_pod_is_known() {
    let elsewhere = (0..2 * SLICE).map(|n| pod(&format!("b-{n}"), Some("n2")));
    let rivals = [node("1"), pod("a-waiting", None), pod("z-old", Some("n1"))];
    let quick = Quick::new(elsewhere.chain(rivals).collect(), |_| Vec::new());
    schedule_for_long(quick.clone()).await;
    assert_eq!(bound(&quick.store), ["z-old"]);
    let waiting = quick.store.snapshot().find("pods", "default", "a-waiting");
    let condition = &waiting.unwrap().value()["status"]["conditions"][0];
    assert_eq!(condition["reason"], "Unschedulable");
}
