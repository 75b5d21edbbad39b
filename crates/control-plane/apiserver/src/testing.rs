//! A server with a store in memory, without a log, a disk or peers, for the tests of this crate, of
//! REST and of gRPC.
//!
//! Proposals are applied at once, in order, by the real state machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_base::clock::ManualClock;
use kontiki_base::random::SeededRandom;
use kontiki_base::resources::ResourceId;
use kontiki_kinds::built_in;
use kontiki_registry::key_of;
use kontiki_registry::testing::{create_op, update_op};
use kontiki_replication::{Lane, ProposeError, ReadError, ReplicatedStore};
use kontiki_scheme::custom::{CRD_RESOURCE, compute_status};
use kontiki_scheme::kind::Subresource;
use kontiki_state::resource_set::ResourceSet;
use kontiki_state::{Command, Op, OpResult, Proposal, Revision, Store};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::request::body::Body;
use crate::request::{Context, Target, User, WriteOptions};
use crate::server::{ApiServer, Options};

/// Bearer token of a user in `system:masters`.
pub const ADMIN_TOKEN: &str = "admin-token";
/// Bearer token of a user without rights.
pub const PLAIN_TOKEN: &str = "plain-token";
/// The time of the tests' clock.
pub const NOW_UNIX_MS: u64 = 1_767_225_600_000;

/// A store that applies proposals immediately.
#[derive(Clone, Default)]
pub struct MemoryStore(Arc<Inner>);

#[derive(Default)]
struct Inner {
    store: Store,
    index: AtomicU64,
    /// Errors for the next proposals.
    failures: Mutex<Vec<ProposeError>>,
    lanes: Mutex<Vec<Lane>>,
    /// A concurrent proposal that is committed before the next one.
    overtaking: Mutex<Option<Proposal>>,
    /// A committed proposal that this replica has not applied yet.
    unapplied: Mutex<Option<Proposal>>,
}

impl MemoryStore {
    /// Makes the next proposal fail. Several errors are returned in reverse order.
    pub fn fail_next(&self, error: ProposeError) {
        self.0.failures.lock().push(error);
    }

    /// Commits `proposal` immediately before the next one, as if it had won a race.
    pub fn overtake_next(&self, proposal: Proposal) {
        *self.0.overtaking.lock() = Some(proposal);
    }

    /// Simulates replication lag: `proposal` is only applied at the next read barrier.
    pub fn lag_behind(&self, proposal: Proposal) {
        *self.0.unapplied.lock() = Some(proposal);
    }

    /// The lanes of all proposals so far.
    pub fn lanes(&self) -> Vec<Lane> {
        self.0.lanes.lock().clone()
    }
}

impl ReplicatedStore for MemoryStore {
    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        Box::pin(async move {
            if let Some(error) = self.0.failures.lock().pop() {
                return Err(error);
            }
            // The lock serializes proposals, as consensus does.
            let mut lanes = self.0.lanes.lock();
            lanes.push(lane);
            let index = self.0.index.fetch_add(1, Ordering::SeqCst) + 1;
            let mut proposals = vec![proposal];
            proposals.splice(0..0, self.0.overtaking.lock().take());
            let applied = self.0.store.apply(index, 1, &Command::Batch { proposals });
            drop(lanes);
            debug_assert_eq!(self.0.store.validate(), Ok(()));
            Ok(applied.results.into_iter().next_back().unwrap_or_default())
        })
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        let proposals: Vec<Proposal> = self.0.unapplied.lock().take().into_iter().collect();
        if !proposals.is_empty() {
            let index = self.0.index.fetch_add(1, Ordering::SeqCst) + 1;
            self.0.store.apply(index, 1, &Command::Batch { proposals });
        }
        Box::pin(async { Ok(()) })
    }

    fn wait_revision(
        &self,
        revision: Revision,
        _: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        let is_there = self.0.store.revision() >= revision;
        Box::pin(async move { if is_there { Ok(()) } else { Err(ReadError::Timeout) } })
    }

    fn store(&self) -> &Store {
        &self.0.store
    }
}

/// A server with the namespace `default` and its ServiceAccount, both tokens, and a stopped clock.
pub async fn server() -> ApiServer {
    server_over(MemoryStore::default()).await
}

/// Like `server`, on a store that the test controls.
pub async fn server_over(memory: MemoryStore) -> ApiServer {
    server_with(memory, Arc::new(crate::NoNodes)).await
}

/// Like `server_over`, with a source of node heartbeats.
pub async fn server_with(memory: MemoryStore, liveness: Arc<dyn crate::NodeLiveness>) -> ApiServer {
    let options = Options { liveness, ..Options::default() };
    server_with_options(memory, options).await
}

/// A server that records requests by the rules of an audit policy.
pub async fn server_audited(rules: Value) -> (ApiServer, crate::audit::AuditReceiver) {
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules});
    let policy =
        kontiki_policy::audit::Policy::from_json(policy).expect("the test's policy is valid");
    let clock = ManualClock::new(NOW_UNIX_MS);
    let (auditor, entries) = crate::audit::Auditor::new(policy, clock, ResourceSet::default());
    let options = Options { auditor: Some(auditor), ..Options::default() };
    let server = server_with_options(MemoryStore::default(), options).await;
    (server, entries)
}

/// Like `server_over`, with custom options. Their clock and random generator are replaced by
/// deterministic ones.
pub async fn server_with_options(memory: MemoryStore, options: Options) -> ApiServer {
    started(memory, options, ManualClock::new(NOW_UNIX_MS)).await
}

/// Like `server`, with a clock that the test advances.
pub async fn server_timed() -> (ApiServer, Arc<ManualClock>) {
    let clock = ManualClock::new(NOW_UNIX_MS);
    let server = started(MemoryStore::default(), Options::default(), Arc::clone(&clock)).await;
    (server, clock)
}

async fn started(memory: MemoryStore, options: Options, clock: Arc<ManualClock>) -> ApiServer {
    let options = Options { clock, random: Arc::new(SeededRandom::new(7)), ..options };
    options.tokens.insert(ADMIN_TOKEN, admin().user);
    let plain = User { name: "jane".into(), ..User::default() };
    options.tokens.insert(PLAIN_TOKEN, plain);
    let server = ApiServer::new(memory, options);
    let namespace = json!({"metadata": {"name": "default"}});
    create(&server, "namespaces", "", namespace).await;
    // Pods need the account, which a controller would normally create.
    let account = json!({"metadata": {"name": "default"}});
    create(&server, "serviceaccounts", "default", account).await;
    server
}

/// A request of a user in `system:masters`, sent by kubectl.
pub fn admin() -> Context {
    let user = User {
        name: "kubernetes-admin".into(),
        groups: vec!["system:masters".into(), "system:authenticated".into()],
        ..User::default()
    };
    Context { user, user_agent: "kubectl/v1.35.0 (linux/amd64)".into(), ..Context::default() }
}

/// A request of a user without rights.
pub fn jane() -> Context {
    let groups = vec!["system:authenticated".into()];
    let user = User { name: "jane".into(), groups, ..User::default() };
    Context { user, ..admin() }
}

/// The target of a collection; `resource` as in `deployments.apps`.
pub fn collection(resource: &str, namespace: &str) -> Target {
    Target::collection(
        built_in::by_resource(&ResourceId::new(resource)).expect("a known resource"),
        namespace,
    )
}

/// The target of an object.
pub fn object(resource: &str, namespace: &str, name: &str) -> Target {
    Target { name: name.into(), ..collection(resource, namespace) }
}

/// Creates an object as the administrator, and returns it.
pub async fn create(server: &ApiServer, resource: &str, namespace: &str, value: Value) -> Value {
    let target = collection(resource, namespace);
    let options = WriteOptions::default();
    let written = server.create(&admin(), &target, Body::from(value), &options).await;
    written.expect("the test's object is valid").object.value()
}

/// Defines a kind and establishes it, as the controllers would.
pub async fn define(server: &ApiServer, definition: Value) {
    let mut stored = create(server, CRD_RESOURCE, "", definition).await;
    let status = compute_status(&stored, &[], "2026-01-01T00:00:00Z");
    stored["status"]["acceptedNames"] = status.accepted_names;
    stored["status"]["conditions"] = status.conditions.into();
    let name = stored["metadata"]["name"].as_str().unwrap_or_default();
    let target = object(CRD_RESOURCE, "", name).with(Subresource::Status);
    let body = Body::from(stored.clone());
    let options = WriteOptions::default();
    let written = server.update(&admin(), &target, body, &options).await;
    written.expect("the test's definition is valid");
}

/// A minimal valid pod.
pub fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "app", "image": "nginx"}]},
    })
}

/// A minimal valid Deployment.
pub fn deployment(name: &str, replicas: i64) -> Value {
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "app", "image": "nginx"}]},
            },
        },
    })
}

/// The operation that stores an object without defaults, admission or validation.
pub fn creation(resource: &str, namespace: &str, mut value: Value) -> Op {
    let target = collection(resource, namespace);
    value["apiVersion"] = target.kind.api_version().into();
    value["kind"] = target.kind.kind().into();
    if !namespace.is_empty() {
        value["metadata"]["namespace"] = namespace.into();
    }
    create_op(&target.kind, value)
}

/// Changes a label of a stored object immediately before the next proposal, which therefore
/// conflicts.
pub fn overtake(memory: &MemoryStore, target: &Target, object: &Value, label: &str) {
    let mut value = object.clone();
    value["metadata"]["labels"] = json!({"by": label});
    let key = key_of(&target.kind, &value);
    let stored = memory.store().snapshot().get(&key).expect("the object to overtake exists");
    memory.overtake_next(Proposal::batch(vec![update_op(&target.kind, stored.revision, value)]));
}
