//! Tests of the scheduler's loop: a pod keeps its reservation while its binding is in flight or
//! waits for volumes, and large batches of bindings are split.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use kontiki_base::resources::{PODS, ResourceId};
use kontiki_kinds::by_resource;
use kontiki_registry::testing::create_op;
use kontiki_replication::ReadError;
use kontiki_state::{Command, Key, Op, Precondition, Revision, State, StatePosition, Store};
use serde_json::{Value, json};

use super::*;
use crate::sweep::SLICE_SIZE;
use crate::testing::{TERM, fenced, options};

/// What happens to the first binding. A second pod is created while it is in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstBinding {
    /// Its outcome is reported as unknown, and it takes effect after the next proposal.
    OutcomeUnknown,
    /// It takes effect after a delay, during which a Raft snapshot replaces the state.
    DelayedBySnapshot,
}

#[derive(Clone)]
struct DelayingStore {
    store: Store,
    index: Arc<AtomicU64>,
    first: FirstBinding,
    held: Arc<Mutex<Option<Proposal>>>,
}

/// Applies each admissible proposal at once, followed by the writes that `reaction` returns for it.
#[derive(Clone)]
struct ReactingStore {
    store: Store,
    index: Arc<AtomicU64>,
    reaction: fn(&Key) -> Vec<Op>,
}

fn apply(store: &Store, index: &AtomicU64, proposal: Proposal) -> Vec<OpResult> {
    let index = index.fetch_add(1, Ordering::SeqCst) + 1;
    let proposals = vec![proposal];
    let applied = store.apply(index, TERM, &Command::Batch { proposals });
    applied.results.into_iter().next().unwrap()
}

fn create(resource: &str, object: Value) -> Op {
    let kind = by_resource(&ResourceId::new(resource)).unwrap();
    create_op(kind, object)
}

fn pod(name: &str, node: Option<&str>) -> Op {
    let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
    let object = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"nodeName": node, "containers": [container]},
    });
    create("pods", object)
}

impl DelayingStore {
    /// One node with room for one pod. That pod is running, and a second one is pending.
    fn new(first: FirstBinding) -> Self {
        let this =
            Self { store: Store::default(), index: Arc::default(), first, held: Arc::default() };
        let pods = [pod("old", Some("n1")), pod("waiting", None)];
        let ops = [node("1")].into_iter().chain(pods);
        this.apply(Proposal::batch(ops.collect()));
        this
    }

    fn num_bound(&self) -> usize {
        bound(&self.store).len()
    }

    fn apply(&self, proposal: Proposal) -> Vec<OpResult> {
        apply(&self.store, &self.index, proposal)
    }

    /// Replaces the state, as a follower does after falling behind.
    fn install_snapshot(&self) {
        let snapshot = self.store.snapshot();
        let origin = StatePosition {
            index: snapshot.index(),
            revision: snapshot.revision(),
            ..StatePosition::default()
        };
        let objects = snapshot
            .objects()
            .map(|object| kontiki_state::Object::decode(&object.encode()).unwrap());
        self.store.replace(State::load(origin, objects).unwrap());
    }
}

impl ReplicatedStore for DelayingStore {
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
                let key = Key::new(PODS, "default", "old");
                let pre = Precondition::NONE;
                this.apply(Proposal::batch(vec![Op::Delete { key, pre }]));
                return Ok(results);
            }
            let late = held().take();
            if late.is_some() || this.num_bound() > 0 {
                let results = this.apply(proposal);
                late.map(|late| this.apply(late));
                return Ok(results);
            }
            this.apply(Proposal::batch(vec![pod("another", None)]));
            if this.first == FirstBinding::OutcomeUnknown {
                *held() = Some(proposal);
                return Err(ProposeError::Unknown);
            }
            this.install_snapshot();
            tokio::time::sleep(Duration::from_secs(5)).await;
            Ok(this.apply(proposal))
        })
    }
}

impl ReactingStore {
    fn new(objects: Vec<Op>, reaction: fn(&Key) -> Vec<Op>) -> Self {
        let this = Self { store: Store::default(), index: Arc::default(), reaction };
        apply(&this.store, &this.index, Proposal::batch(objects));
        this
    }
}

impl ReplicatedStore for ReactingStore {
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
            if proposal.check_limits().is_err() {
                return Err(ProposeError::TooLarge);
            }
            let more = (this.reaction)(proposal.ops[0].key());
            let results = apply(&this.store, &this.index, proposal);
            apply(&this.store, &this.index, Proposal::batch(more));
            Ok(results)
        })
    }
}

/// Refuses the first proposal, and delays the following ones. Each causes a new pod, until as many
/// as possible are in flight.
#[derive(Clone)]
struct CongestedStore {
    inner: ReactingStore,
    n_proposals: Arc<AtomicUsize>,
}

impl ReplicatedStore for CongestedStore {
    fn store(&self) -> &Store {
        self.inner.store()
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        self.inner.read_barrier()
    }

    fn wait_revision(&self, _: Revision, _: Duration) -> BoxFuture<'_, Result<(), ReadError>> {
        self.read_barrier()
    }

    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        Box::pin(async move {
            let n = self.n_proposals.fetch_add(1, Ordering::SeqCst);
            if n < MAX_IN_FLIGHT {
                let next = Proposal::batch(vec![pod(&format!("pod-{n}"), None)]);
                apply(&self.inner.store, &self.inner.index, next);
            }
            if n == 0 {
                return Err(ProposeError::NoLeader);
            }
            tokio::time::sleep(Duration::from_secs(20)).await;
            self.inner.propose(proposal, lane).await
        })
    }
}

/// The names of the pods that are bound to `n1`.
fn bound(store: &Store) -> Vec<String> {
    let snapshot = store.snapshot();
    let pods = snapshot.by_field(PODS, "spec.nodeName", "n1");
    pods.iter().map(|pod| pod.key.name.to_string()).collect()
}

async fn run_scheduler<B: ReplicatedStore + Clone>(backend: B) {
    let scheduling = run(fenced(backend), options(), oneshot::channel().0);
    let ended = tokio::time::timeout(Duration::from_secs(120), scheduling).await;
    assert!(ended.is_err(), "{ended:?}");
}

async fn count_bound_pods(first: FirstBinding) -> usize {
    let backend = DelayingStore::new(first);
    run_scheduler(backend.clone()).await;
    backend.num_bound()
}

#[tokio::test(start_paused = true)]
async fn binding_with_unknown_outcome_keeps_its_reservation() {
    assert_eq!(count_bound_pods(FirstBinding::OutcomeUnknown).await, 1);
}

#[tokio::test(start_paused = true)]
async fn binding_keeps_its_reservation_across_a_relist() {
    assert_eq!(count_bound_pods(FirstBinding::DelayedBySnapshot).await, 1);
}

/// The paused clock only advances while the loop is idle, so this would never end in a busy loop.
#[tokio::test(start_paused = true)]
async fn backoff_that_ends_while_proposals_are_in_flight_causes_no_busy_loop() {
    let inner = ReactingStore::new(vec![node("8"), pod("refused", None)], |_| Vec::new());
    let backend = CongestedStore { inner, n_proposals: Arc::default() };
    run_scheduler(backend.clone()).await;
    assert_eq!(bound(backend.store()).len(), 1 + MAX_IN_FLIGHT);
}

fn node(cpu: &str) -> Op {
    let node = json!({
        "metadata": {"name": "n1", "uid": "n1"},
        "status": {"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "1000"}},
    });
    create("nodes", node)
}

#[tokio::test(start_paused = true)]
async fn large_bindings_are_split_across_proposals() {
    let large = |idx: usize| {
        let name = format!("large-{idx}");
        let object = json!({
            "metadata": {"name": name, "namespace": "default", "uid": name,
                "annotations": {"note": "x".repeat(10_000)}},
            "spec": {"containers": [{"name": "c"}]},
        });
        create("pods", object)
    };
    let pods = (0..500).map(large);
    let objects = [node("1")].into_iter().chain(pods).collect();
    let backend = ReactingStore::new(objects, |_| Vec::new());
    run_scheduler(backend.clone()).await;
    assert_eq!(bound(&backend.store).len(), 500);
}

const CLAIMS: &str = "persistentvolumeclaims";

fn claim(phase: &str, annotations: Value, volume: Option<&str>) -> Op {
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "default", "uid": "data", "annotations": annotations},
        "spec": {"storageClassName": "later", "volumeName": volume}, "status": {"phase": phase},
    });
    create(CLAIMS, claim)
}

/// Another pod is created when the claim gets its node. Its volume only appears after that pod was
/// found unschedulable.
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
            let claim = Op::Update { key, pre, header, bytes };
            vec![create("persistentvolumes", volume), claim]
        }
        _ => Vec::new(),
    }
}

#[tokio::test(start_paused = true)]
async fn pod_keeps_its_reservation_while_waiting_for_volumes() {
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
        create("storageclasses.storage.k8s.io", class),
        claim("Pending", json!({}), None),
        create("pods", first),
    ];
    let backend = ReactingStore::new(objects, late_volume);
    run_scheduler(backend.clone()).await;
    assert_eq!(bound(&backend.store), ["first"]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_bound_before_the_initial_list_completes() {
    let elsewhere = (0..2 * SLICE_SIZE).map(|n| pod(&format!("b-{n}"), Some("n2")));
    let rivals = [node("1"), pod("a-waiting", None), pod("z-old", Some("n1"))];
    let backend = ReactingStore::new(elsewhere.chain(rivals).collect(), |_| Vec::new());
    run_scheduler(backend.clone()).await;
    assert_eq!(bound(&backend.store), ["z-old"]);
    let waiting = backend.store.snapshot().find(PODS, "default", "a-waiting");
    let condition = &waiting.unwrap().value()["status"]["conditions"][0];
    assert_eq!(condition["reason"], "Unschedulable");
}
