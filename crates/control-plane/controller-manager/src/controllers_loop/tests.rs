//! Runs the controllers and the scheduler on a store without consensus.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use futures::future::BoxFuture;
use kontiki_apimachinery::meta::AUTHORITIES_ANNOTATION;
use kontiki_base::resources::{
    CONFIG_MAPS, DEPLOYMENTS, EVENTS, NODES, PODS, REPLICA_SETS, ResourceId, SERVICES,
};
use kontiki_controllers::commit::commit;
use kontiki_controllers::{ApiRequest, Settings, Write, maps_to_same_keys};
use kontiki_kinds::Kinds;
use kontiki_registry::testing::{fixture_writer, ready};
use kontiki_replication::Fenced;
use kontiki_replication::{Lane, ProposeError, ReadError};
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_state::{Command, Header, Key, Op, OpResult, Proposal, Revision, Store};
use serde_json::{Value, json};

use super::*;
use crate::sweep::SLICE_SIZE;
use crate::testing::{TERM, fenced, options};

mod overload;
mod slow_webhooks;

#[derive(Clone, Default)]
struct LocalStore {
    store: Store,
    index: Arc<AtomicU64>,
    num_proposals: Arc<AtomicUsize>,
    /// The controllers' proposals that write this resource do not commit.
    stalled: tokio::sync::watch::Sender<Option<&'static ResourceId>>,
}

impl ReplicatedStore for LocalStore {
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
            tokio::task::yield_now().await;
            let can_commit = |stalled: &Option<&ResourceId>| {
                proposal.fence.is_none()
                    || stalled.is_none_or(|it| !proposal.resources().contains(it))
            };
            this.stalled.subscribe().wait_for(can_commit).await.unwrap();
            if proposal.check_limits().is_err() {
                return Err(ProposeError::TooLarge);
            }
            let index = this.index.fetch_add(1, Ordering::SeqCst) + 1;
            this.num_proposals.fetch_add(1, Ordering::SeqCst);
            let command = Command::Batch { proposals: vec![proposal] };
            Ok(this.store.apply(index, TERM, &command).results.remove(0))
        })
    }
}

impl LocalStore {
    /// The operations of a write, after it has passed the write path.
    fn operations(&self, write: Write) -> Vec<Op> {
        let snapshot = self.store.snapshot();
        let writer = fixture_writer(&snapshot, 0, snapshot.revision());
        ready(commit(&Kinds::built_in(), writer, vec![write], false)).ops
    }

    async fn create(&self, resource: &str, object: Value) {
        let write = Write::Create {
            resource: ResourceId::new(resource),
            object,
            report: None,
            ownership: kontiki_registry::Ownership::AllFields,
        };
        let ops = self.operations(write);
        assert!(!ops.is_empty(), "{resource}");
        let results = self.propose(Proposal::batch(ops), Lane::User).await;
        assert!(results.unwrap().iter().all(OpResult::is_done), "{resource}");
    }

    /// Reports a node as ready, and retries on a conflict with the node controller, as an agent
    /// does.
    async fn make_ready(&self, name: &str) {
        loop {
            let snapshot = self.store.snapshot();
            let node = snapshot.find(NODES, "", name).unwrap();
            let mut value = node.value();
            value["status"] = json!({
                "allocatable": {"cpu": "64", "memory": "64Gi", "pods": "200"},
                "conditions": [{"type": "Ready", "status": "True"}],
            });
            let write = Write::Update {
                key: node.key.clone(),
                revision: node.revision,
                object: value,
                subresource: Some(kontiki_scheme::kind::Subresource::Status),
            };
            let ops = self.operations(write);
            let results = self.propose(Proposal::batch(ops), Lane::System).await;
            match results.unwrap()[0] {
                OpResult::Done { .. } => return,
                OpResult::Conflict { .. } => {}
                ref other => panic!("{other:?}"),
            }
        }
    }

    /// Marks a CRD as established, as its controller would. Returns whether the write succeeded.
    fn establish(&self, definition: &str) -> bool {
        let snapshot = self.store.snapshot();
        let found = snapshot.find(CRD_RESOURCE, "", definition).unwrap();
        let mut object = found.value();
        object["status"] = json!({
            "acceptedNames": object["spec"]["names"],
            "conditions": [{"type": "Established", "status": "True"}],
        });
        let write = Write::Update {
            key: found.key.clone(),
            revision: found.revision,
            object,
            subresource: Some(kontiki_scheme::kind::Subresource::Status),
        };
        let ops = self.operations(write);
        let index = self.index.fetch_add(1, Ordering::SeqCst) + 1;
        let proposals = vec![Proposal::batch(ops)];
        let applied = self.store.apply(index, TERM, &Command::Batch { proposals });
        applied.results[0].iter().all(OpResult::is_done)
    }
}

/// Lets the loops finish their work: the paused clock only advances while they are idle. This is
/// longer than any cooldown, and far shorter than a controller's resync period.
async fn settle() {
    tokio::time::sleep(2 * MAX_COOLDOWN).await;
}

#[tokio::test(start_paused = true)]
async fn deployment_results_in_bound_pods_with_few_proposals() {
    let backend = LocalStore::default();
    let controllers = Box::pin(run(fenced(backend.clone()), options(), Duration::ZERO));
    let (loaded, _) = tokio::sync::oneshot::channel();
    let scheduler = crate::scheduler_loop::run(fenced(backend.clone()), options(), loaded);
    let scheduler = Box::pin(scheduler);
    let scenario = async {
        settle().await;
        backend.create("nodes", json!({"metadata": {"name": "n1"}})).await;
        backend.make_ready("n1").await;
        // The pods are so large that neither their creates nor their bindings fit into one
        // proposal.
        let padding = "x".repeat(50_000);
        backend.create(
            "deployments.apps",
            json!({
                "metadata": {"name": "web", "namespace": "default"},
                "spec": {"replicas": 100, "selector": {"matchLabels": {"app": "web"}},
                    "template": {
                        "metadata": {"labels": {"app": "web"}, "annotations": {"note": padding}},
                        "spec": {"containers": [{"name": "c", "image": "i"}]}}},
            }),
        )
        .await;
        settle().await;
        let snapshot = backend.store.snapshot();
        assert_eq!(snapshot.by_field(PODS, "spec.nodeName", "n1").len(), 100);
        let reasons: Vec<String> = snapshot
            .list(EVENTS, Some("default"), None)
            .map(|event| event.value()["reason"].as_str().unwrap().to_owned())
            .collect();
        for (reason, count) in [
            ("ScalingReplicaSet", 1),
            // Ten individual events, and one that aggregates the rest.
            ("SuccessfulCreate", 11),
            ("Scheduled", 100),
        ] {
            assert_eq!(reasons.iter().filter(|it| *it == reason).count(), count, "{reason}");
        }
        let proposals = backend.num_proposals.load(Ordering::SeqCst);
        assert!(
            proposals < 60,
            "expected hundreds of writes to share few proposals, got {proposals}"
        );
    };
    tokio::select! {
        ended = controllers => panic!("controllers ended: {ended:?}"),
        ended = scheduler => panic!("scheduler ended: {ended:?}"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn controllers_stop_at_their_reserve_of_the_quota_and_say_why() {
    const QUOTA_BYTES: usize = 1 << 20;
    let backend = LocalStore::default();
    backend.store.quota().set_limit(kontiki_state::quota::Limit {
        size_bytes: QUOTA_BYTES,
        replica: "small".into(),
    });
    backend.create("namespaces", json!({"metadata": {"name": "default"}})).await;
    // The ReplicaSets are reconciled against one snapshot, and the pods of each alone would fit
    // into the quota.
    for name in ["a", "b", "c", "d"] {
        let labels = json!({"app": name});
        let replica_set = json!({
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"replicas": 10, "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels, "annotations": {"note": "x".repeat(50_000)}},
                    "spec": {"containers": [{"name": "c", "image": "i"}]}}},
        });
        backend.create("replicasets.apps", replica_set).await;
    }
    let options = Options { only: Some(&["replicaset-controller"]), ..options() };
    tokio::select! {
        ended = run(fenced(backend.clone()), options, Duration::ZERO) => panic!("controllers ended: {ended:?}"),
        () = settle() => {}
    }
    let snapshot = backend.store.snapshot();
    let percent = snapshot.usage().object_bytes * 100 / QUOTA_BYTES;
    assert!((100..=110).contains(&percent), "{percent}%");
    for resource in [REPLICA_SETS, EVENTS] {
        let says_why = |it: Arc<Object>| it.value().to_string().contains("store is full");
        assert!(snapshot.list(resource, None, None).any(says_why), "{resource}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_leader_reconciles_during_its_relist() {
    let backend = LocalStore::default();
    backend.create("namespaces", json!({"metadata": {"name": "default"}})).await;
    let map = |name: String| json!({"metadata": {"name": name, "namespace": "default"}});
    for n in 0..8 * SLICE_SIZE {
        backend.create("configmaps", map(format!("many-{n}"))).await;
    }
    let mut orphan = map("orphan".into());
    orphan["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Secret", "name": "gone", "uid": "gone"}]);
    backend.create("configmaps", orphan).await;
    let deployment = json!({
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "i"}]}}},
    });
    backend.create("deployments.apps", deployment).await;
    let options = Options {
        only: Some(&["deployment-controller", "garbage-collector-controller"]),
        ..options()
    };
    let has_orphan = || {
        let snapshot = backend.store.snapshot();
        snapshot.find(CONFIG_MAPS, "default", "orphan").is_some()
    };
    let scenario = async {
        while backend.store.snapshot().count(REPLICA_SETS) == 0 {
            tokio::task::yield_now().await;
        }
        assert!(has_orphan(), "the relist should still be in progress");
        settle().await;
        assert!(!has_orphan());
    };
    tokio::select! {
        ended = run(fenced(backend.clone()), options, Duration::ZERO) => panic!("controllers ended: {ended:?}"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn ca_rotation_is_published_without_a_resync() {
    let backend = LocalStore::default();
    let shared = backend.clone();
    let settings = move || Settings {
        serves_api: true,
        api_endpoints: vec![("192.0.2.1".into(), 6443)],
        rotated_ca_digest: match shared.store.snapshot().count(CONFIGURATION) {
            0 => String::new(),
            _ => "digest".into(),
        },
        ..Settings::default()
    };
    let options = Options { settings: Arc::new(settings), ..options() };
    let published = || {
        let service = backend.store.snapshot().find(SERVICES, "default", "kubernetes");
        service.unwrap().value()["metadata"]["annotations"][AUTHORITIES_ANNOTATION].clone()
    };
    let scenario = async {
        settle().await;
        assert_eq!(published(), Value::Null);
        let step = Op::Create {
            key: Key::new(CONFIGURATION, "", "authorities"),
            header: Header::default(),
            bytes: "{}".into(),
        };
        let proposed = backend.propose(Proposal::batch(vec![step]), Lane::System);
        assert!(proposed.await.unwrap()[0].is_done());
        settle().await;
        assert_eq!(published(), "digest");
    };
    tokio::select! {
        ended = run(fenced(backend.clone()), options, Duration::ZERO) => panic!("controllers ended: {ended:?}"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn crd_established_during_a_refresh_is_not_missed() {
    const CLASSES: &str = "gatewayclasses.gateway.networking.k8s.io";
    const ROUTES: &str = "httproutes.gateway.networking.k8s.io";
    let backend = LocalStore::default();
    let shared = backend.clone();
    let is_due = Arc::new(AtomicUsize::new(0));
    let due = is_due.clone();
    // The loop reads the settings in the middle of its work, so this establishes the CRD at that
    // point.
    let settings = move || {
        if due.swap(0, Ordering::SeqCst) == 1 {
            assert!(shared.establish(CLASSES));
        }
        Settings::default()
    };
    let options = Options {
        settings: Arc::new(settings),
        only: Some(&["gateway-api-controller"]),
        ..options()
    };
    let scenario = async {
        settle().await;
        is_due.store(1, Ordering::SeqCst);
        assert!(backend.establish(ROUTES));
        settle().await;
        let class = backend.store.snapshot().find(&ResourceId::new(CLASSES), "", "kontiki");
        assert!(class.is_some(), "the GatewayClass should be created");
    };
    tokio::select! {
        ended = run(fenced(backend.clone()), options, Duration::ZERO) => panic!("controllers ended: {ended:?}"),
        () = scenario => {}
    }
}

#[test]
fn csi_calls_for_one_object_are_serialized() {
    let num_sent = Arc::new(AtomicUsize::new(0));
    let counted = num_sent.clone();
    let ask: crate::ApiClient = Arc::new(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        Box::pin(std::future::pending())
    });
    let call = |method: &str, uid: &str| ApiRequest {
        path: method.to_owned(),
        query: vec![("for", uid.to_owned())],
        body: Some("{}".to_owned()),
    };
    let mut api_requests = RequestCache::default();
    let attach = call("attach", "one");
    let detach = call("detach", "one");
    let [first, second] = ["first", "second"].map(|name| (0, WorkKey::new("", name)));
    assert!(api_requests.send(&ask, attach.clone(), &first));
    assert!(api_requests.send(&ask, detach.clone(), &second));
    assert_eq!(num_sent.load(Ordering::SeqCst), 1, "detach should wait");
    assert!(api_requests.send(&ask, call("attach", "other"), &first));
    assert_eq!(num_sent.load(Ordering::SeqCst), 2);
    let waiting = api_requests.take(attach, Err("timed out".to_owned()), 0);
    assert_eq!(waiting, [first, second.clone()]);
    assert!(api_requests.send(&ask, detach, &second));
    assert_eq!(num_sent.load(Ordering::SeqCst), 3);
}

#[tokio::test(start_paused = true)]
async fn deposed_leader_is_fenced() {
    let backend = LocalStore::default();
    let former = Fenced::new(backend.clone(), TERM - 1);
    assert_eq!(run(former, options(), Duration::ZERO).await, Ended::Fenced);
    assert!(backend.store.snapshot().is_empty(), "a fenced write landed");
}

#[test]
fn previous_pod_state_is_mapped_after_label_changes_and_deletion() {
    let pod = |phase: &str, label: &str, deleting: bool| {
        let header = Header {
            labels: [("app".into(), label.into())].into(),
            fields: kontiki_state::Fields::new(&[("status.phase", phase)]),
            deleting,
            ..Header::default()
        };
        let bytes = b"{}".as_slice().into();
        Object::new(Key::new(PODS, "default", "web"), 1, 1, header, bytes)
    };
    let pending = pod("Pending", "web", false);
    assert!(maps_to_same_keys(&pending, &pod("Running", "web", false)));
    assert!(!maps_to_same_keys(&pending, &pod("Pending", "db", false)));
    assert!(!maps_to_same_keys(&pending, &pod("Pending", "web", true)));
}

#[test]
fn previous_pod_state_is_mapped_after_the_loss_of_its_address() {
    let pod = |address: &str| {
        let header = Header {
            fields: kontiki_state::Fields::new(&[("status.podIP", address)]),
            ..Header::default()
        };
        Object::new(Key::new(PODS, "default", "web"), 1, 1, header, "{}".into())
    };
    assert!(maps_to_same_keys(&pod(""), &pod("10.0.0.1")));
    assert!(!maps_to_same_keys(&pod("10.0.0.1"), &pod("")));
}

#[tokio::test(start_paused = true)]
async fn busy_loop_reaches_the_final_statuses() {
    const NUM_DEPLOYMENTS: usize = 80;
    let backend = LocalStore::default();
    backend.create("namespaces", json!({"metadata": {"name": "default"}})).await;
    for n in 0..NUM_DEPLOYMENTS {
        let labels = json!({"app": format!("web-{n}")});
        let deployment = json!({
            "metadata": {"name": format!("web-{n}"), "namespace": "default"},
            "spec": {"replicas": 2, "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"labels": labels},
                    "spec": {"containers": [{"name": "c", "image": "i"}]}}},
        });
        backend.create("deployments.apps", deployment).await;
    }
    let options =
        Options { only: Some(&["deployment-controller", "replicaset-controller"]), ..options() };
    let is_done = || {
        let snapshot = backend.store.snapshot();
        let mut deployments = snapshot.list(DEPLOYMENTS, None, None);
        deployments.all(|it| it.value()["status"]["updatedReplicas"] == 2)
    };
    let scenario = async {
        let changes = Feed::start(&backend.store, std::slice::from_ref(DEPLOYMENTS));
        while !is_done() {
            changes.changed().await;
        }
        assert_eq!(backend.store.snapshot().count(PODS), 2 * NUM_DEPLOYMENTS);
    };
    tokio::select! {
        ended = run(fenced(backend.clone()), options, Duration::ZERO) => panic!("controllers ended: {ended:?}"),
        () = scenario => {}
    }
}
