//! The test harness for controllers: an in-memory state, a manual clock, and a fake kubelet and
//! scheduler.
//!
//! Like the manager, each step reconciles the affected keys against one snapshot and applies the
//! writes. The fixpoint is reached when nothing changes anymore. A full resync must then find
//! nothing to do either, or else a watch is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_apimachinery::time;
use kontiki_base::random::SeededRandom;
use kontiki_base::resources::{NODE_PORT_CLAIMS, PODS, ResourceId};
use kontiki_base::status::{Reason, Status};
use kontiki_controllers::commit::commit;
use kontiki_controllers::{
    ApiRequest, ApiResponse, ApiResponses, CONTROLLERS, Error, Indexes, NeighbourVerdicts, Plan,
    Propagation, Settings, View, Write,
};
use kontiki_kinds::by_resource;
use kontiki_registry::testing::{fixture_writer, ready, update_op};
use kontiki_registry::{
    Actor, Admission, Attributes, Component, LazyObject, Operation, Registry, ServedKinds,
};
use kontiki_state::{
    Command, Key, Object, Op, OpResult, Precondition, Proposal, Snapshot, State, StatePosition,
};
use serde_json::{Value, json};

use crate::work_queue::{WorkItem, WorkQueue, all_keys};

/// An invariant of every state.
pub type Check = Box<dyn Fn(&Snapshot)>;
/// Answers the API requests of controllers.
pub type Api = Box<dyn Fn(&ApiRequest) -> Result<Value, String>>;

pub struct World {
    pub state: State,
    pub now_ms: u64,
    pub leader_since_ms: u64,
    index: u64,
    seed: u64,
    pub settings: Settings,
    pub served: ServedKinds,
    pub heartbeats: BTreeMap<String, u64>,
    pub verdicts: NeighbourVerdicts,
    /// Checked after every applied step.
    pub check: Option<Check>,
    /// The resource whose creates admission rejects.
    pub rejects: Option<&'static str>,
    /// Whether the fake kubelet runs pods.
    pub kubelet: bool,
    /// The number of controller writes until the manager crashes once, possibly in the middle of a
    /// plan.
    pub crashes_after: Option<usize>,
    /// The number of steps until the manager skips one.
    pub skips_step: Option<usize>,
    /// The names of the controllers to run. `None` runs all except the one that creates the Gateway
    /// API's CRDs, which are so large that they would slow down every step.
    pub only: Option<&'static [&'static str]>,
    /// If set, collects the snapshot of each step, to be replayed as a stale view.
    pub history: Option<Vec<Snapshot>>,
    /// Without it, all API requests fail.
    pub api: Option<Api>,
    /// The reasons of all events that the controllers have recorded.
    pub event_reasons: Vec<String>,
    /// The messages of the warning events that the controllers have asked for.
    pub warnings: BTreeSet<String>,
    /// Whether each plan is compared with that of a controller that has kept no summaries.
    pub checks_summaries: bool,
    responses: ApiResponses,
    indexes: Indexes,
    queue: WorkQueue,
}

/// Admission that rejects the creates of one resource.
struct RejectCreates(Option<&'static str>);

impl Admission for RejectCreates {
    fn handles(&self, write: &Attributes<'_>) -> bool {
        write.operation == Operation::Create && self.0 == Some(write.kind.resource())
    }

    fn mutate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Err(Status::new(Reason::Forbidden, "rejected by the test")) })
    }

    fn validate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: Option<&'a mut LazyObject>,
        _: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        unreachable!("the mutating phase rejects the write")
    }
}

impl World {
    pub fn new() -> Self {
        let mut world = Self::from_state(State::new());
        world.settle();
        world
    }

    /// A world in which only the named controllers run.
    pub fn with_controllers(only: &'static [&'static str]) -> Self {
        let mut world = Self::from_state(State::new());
        world.only = Some(only);
        world.settle();
        world
    }

    /// A copy of this world that continues with the same random numbers.
    pub fn fork(&self) -> Self {
        self.fork_ahead(0)
    }

    /// Like `fork`, but skips revisions, as a restore does.
    pub fn fork_ahead(&self, n_revisions: u64) -> Self {
        let snapshot = self.snapshot();
        let origin = StatePosition {
            revision: snapshot.revision() + n_revisions,
            index: snapshot.index(),
            ..StatePosition::default()
        };
        let objects = snapshot.objects().map(|object| Object::decode(&object.encode()).unwrap());
        Self {
            index: self.index,
            seed: self.seed,
            heartbeats: self.heartbeats.clone(),
            only: self.only,
            ..Self::from_state(State::load(origin, objects).unwrap())
        }
    }

    fn from_state(state: State) -> Self {
        Self {
            state,
            now_ms: 1_767_322_800_000,
            leader_since_ms: 0,
            index: 0,
            seed: 1,
            settings: Settings::default(),
            served: ServedKinds::default(),
            heartbeats: BTreeMap::new(),
            verdicts: NeighbourVerdicts::new(),
            check: None,
            rejects: None,
            kubelet: true,
            crashes_after: None,
            skips_step: None,
            only: None,
            history: None,
            api: None,
            event_reasons: Vec::new(),
            warnings: BTreeSet::new(),
            checks_summaries: false,
            responses: ApiResponses::new(),
            indexes: Indexes::default(),
            queue: WorkQueue::default(),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        self.state.snapshot()
    }

    /// Returns whether all operations succeeded.
    fn apply(&mut self, proposal: Proposal) -> bool {
        self.index += 1;
        let proposals = vec![proposal];
        let applied = self.state.apply(self.index, 1, &Command::Batch { proposals });
        self.state.validate().unwrap();
        if let Some(check) = &self.check {
            check(&self.snapshot());
        }
        applied.results.iter().flatten().all(OpResult::is_done)
    }

    /// Commits the writes of a user.
    pub fn commit(&mut self, writes: Vec<Write>, atomic: bool) {
        self.commit_as(fixture_writer(&self.snapshot(), self.now_ms, self.seed), writes, atomic);
    }

    /// Returns whether all writes succeeded.
    fn commit_as(&mut self, writer: Component, writes: Vec<Write>, atomic: bool) -> bool {
        // Only creates advance the seed, so that generated names do not depend on how often other
        // writes were repeated.
        self.seed += u64::from(writes.iter().any(|write| matches!(write, Write::Create { .. })));
        let committed = ready(commit(self.served.kinds(), writer, writes, atomic));
        let invalid = committed.rejections.iter().find(|status| status.reason == Reason::Invalid);
        assert!(invalid.is_none(), "a controller wrote an invalid object: {invalid:?}");
        let is_complete = committed.rejections.is_empty() && !committed.is_truncated;
        if committed.ops.is_empty() {
            return is_complete;
        }
        let mut proposal = Proposal::batch(committed.ops);
        proposal.atomic = atomic;
        proposal.check_limits().unwrap();
        self.apply(proposal) && is_complete
    }

    pub fn create(&mut self, resource: &str, object: Value) {
        let write = Write::Create {
            resource: ResourceId::new(resource),
            object,
            report: None,
            ownership: kontiki_registry::Ownership::AllFields,
        };
        self.commit(vec![write], false);
    }

    /// Claims a node port, as the API server does in the write of a Service.
    pub fn claim_node_port(&mut self, port: u16) {
        let claim = Op::Create {
            key: Key::new(NODE_PORT_CLAIMS, "", port.to_string()),
            header: kontiki_state::Header::default(),
            bytes: "{}".into(),
        };
        assert!(self.apply(Proposal::batch(vec![claim])));
    }

    /// Adds a ready node whose heartbeat never expires.
    pub fn add_node(&mut self, name: &str) {
        let labels = json!({"kubernetes.io/hostname": name});
        self.create("nodes", json!({"metadata": {"name": name, "labels": labels}}));
        self.edit("nodes", "", name, |node| {
            node["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        });
        self.heartbeats.insert(name.into(), u64::MAX / 2);
    }

    pub fn edit(
        &mut self,
        resource: &str,
        namespace: &str,
        name: &str,
        edit: impl FnOnce(&mut Value),
    ) {
        let stored = self.snapshot().find(&ResourceId::new(resource), namespace, name).unwrap();
        let mut object = stored.value();
        edit(&mut object);
        let key = stored.key.clone();
        let revision = stored.revision;
        self.commit(vec![Write::Update { key, revision, object, subresource: None }], false);
    }

    pub fn delete_with(
        &mut self,
        resource: &str,
        namespace: &str,
        name: &str,
        propagation: Propagation,
    ) {
        let stored = self.snapshot().find(&ResourceId::new(resource), namespace, name).unwrap();
        let key = stored.key.clone();
        let uid = stored.header.uid.clone();
        let write = Write::Delete {
            key,
            uid,
            revision: None,
            grace_seconds: None,
            propagation,
            removes_finalizer: None,
        };
        self.commit(vec![write], false);
    }

    /// Sets `spec.replicas` of an object in the default namespace.
    pub fn scale(&mut self, resource: &str, name: &str, replicas: i32) {
        self.edit(resource, "default", name, |it| it["spec"]["replicas"] = json!(replicas));
    }

    pub fn delete(&mut self, resource: &str, namespace: &str, name: &str) {
        self.delete_with(resource, namespace, name, Propagation::Background);
    }

    pub fn create_and_settle(&mut self, resource: &str, object: Value) {
        self.create(resource, object);
        self.settle();
    }

    pub fn edit_and_settle(
        &mut self,
        resource: &str,
        namespace: &str,
        name: &str,
        edit: impl FnOnce(&mut Value),
    ) {
        self.edit(resource, namespace, name, edit);
        self.settle();
    }

    pub fn scale_and_settle(&mut self, resource: &str, name: &str, replicas: i32) {
        self.scale(resource, name, replicas);
        self.settle();
    }

    pub fn delete_and_settle(&mut self, resource: &str, namespace: &str, name: &str) {
        self.delete(resource, namespace, name);
        self.settle();
    }

    /// Advances the clock, and runs to the fixpoint.
    pub fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        self.settle();
    }

    pub fn list(&self, resource: &str, namespace: &str) -> Vec<Value> {
        let snapshot = self.snapshot();
        snapshot
            .list(&ResourceId::new(resource), Some(namespace), None)
            .map(|object| object.value())
            .collect()
    }

    pub fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.snapshot()
            .find(&ResourceId::new(resource), namespace, name)
            .map(|object| object.value())
    }

    /// Reconciles all queued keys and runs the kubelet. Returns whether anything changed.
    pub fn step(&mut self) -> bool {
        let before = self.snapshot().revision();
        let snapshot = self.snapshot();
        if let Some(history) = &mut self.history {
            history.push(snapshot.clone());
        }
        let skips_step = self.skips_step == Some(0);
        self.skips_step = self.skips_step.and_then(|left| left.checked_sub(1));
        let may_crash = self.crashes_after.is_some();
        let sent_requests = skips_step || self.reconcile(&snapshot, false);
        let crashed = may_crash && self.crashes_after.is_none();
        self.run_pods();
        crashed || sent_requests || self.snapshot().revision() != before
    }

    /// Reconciles the queued keys, or all keys, against a current or stale snapshot. Returns
    /// whether an API request was made.
    pub fn reconcile(&mut self, snapshot: &Snapshot, resync: bool) -> bool {
        let heartbeats = self.heartbeats.clone();
        let settings = self.settings.clone();
        self.served.update(snapshot);
        let kinds = self.served.kinds().clone();
        let view = View {
            snapshot,
            now_ms: self.now_ms,
            heartbeats: &|node: &str| heartbeats.get(node).copied(),
            verdicts: &self.verdicts,
            leader_since_ms: self.leader_since_ms,
            settings: &settings,
            kinds: &kinds,
            responses: &self.responses,
            indexes: &self.indexes,
            on_decode_error: &|_| (),
        };
        let only = self.only;
        let runs = |name: &str| match only {
            Some(only) => only.contains(&name),
            None => name != "gateway-api-controller",
        };
        let mut items = if resync { all_keys(&view) } else { self.queue.take(&view) };
        items.retain(|(idx, _)| {
            let name = CONTROLLERS[*idx].name();
            // Quotas are recounted periodically, so a resync may find work without a watch being
            // missing.
            runs(name) && !(resync && name == "resourcequota-controller")
        });
        let reconcile = |item: WorkItem| match CONTROLLERS[item.0].reconcile(&view, &item.1) {
            // The key is retried when something changes.
            Err(Error::Undecodable(_)) => (Plan::default(), item),
            plan => (plan.unwrap(), item),
        };
        let plans: Vec<(Plan, WorkItem)> = items.into_iter().map(reconcile).collect();
        if self.checks_summaries {
            for (plan, (idx, key)) in &plans {
                let fresh = View { indexes: &Indexes::default(), ..view };
                assert_eq!(Ok(plan), CONTROLLERS[*idx].reconcile(&fresh, key).as_ref(), "{key:?}");
            }
        }
        let mut sent_requests = false;
        for (plan, item) in plans {
            self.event_reasons.extend(plan.events.iter().map(|event| event.reason.clone()));
            let warnings = plan.events.into_iter().filter(|event| event.warning);
            self.warnings.extend(warnings.map(|event| event.message));
            for api_request in plan.requests {
                sent_requests = true;
                self.respond(api_request);
                self.queue.requeue_at(item.clone(), self.now_ms);
            }
            if let Some(after) = plan.requeue_after {
                let at_ms = self.now_ms + after.as_millis() as u64;
                self.queue.requeue_at(item.clone(), at_ms);
            }
            let num_writes = plan.writes.len().min(self.crashes_after.unwrap_or(usize::MAX));
            let mut writes = plan.writes;
            if !plan.atomic || num_writes == 0 {
                writes.truncate(num_writes);
            }
            let controller = CONTROLLERS[item.0];
            let actor = Actor::Controller {
                name: controller.name(),
                field_manager: controller.field_manager(),
            };
            let registry =
                Registry::new(self.snapshot(), self.now_ms, Arc::new(SeededRandom::new(self.seed)));
            let writer = Component::new(registry, actor, Arc::new(RejectCreates(self.rejects)));
            if !self.commit_as(writer, writes, plan.atomic) {
                self.queue.requeue_at(item, self.now_ms);
            }
            self.crashes_after = self.crashes_after.map(|left| left - num_writes);
            if self.crashes_after == Some(0) {
                self.crashes_after = None;
                self.restart_manager();
                return sent_requests;
            }
        }
        sent_requests
    }

    /// When the next requeued key is due.
    pub fn next_requeue_ms(&self) -> Option<u64> {
        self.queue.next_ms()
    }

    fn respond(&mut self, api_request: ApiRequest) {
        let not_found = || Err("the server could not find the requested resource".to_owned());
        let body = self.api.as_ref().map_or_else(not_found, |api| api(&api_request));
        let respond = ApiResponse { at_ms: self.now_ms, body: body.map(std::sync::Arc::new) };
        self.responses.insert(api_request, respond);
    }

    /// Simulates a new leader, which relists everything.
    pub fn restart_manager(&mut self) {
        self.queue = WorkQueue::default();
    }

    /// Runs to the fixpoint, and asserts that a full resync finds nothing to do.
    pub fn settle(&mut self) {
        let mut last = 0;
        for _ in 0..100 {
            last = self.snapshot().revision();
            if !self.step() {
                self.reconcile(&self.snapshot(), true);
                let snapshot = self.snapshot();
                let new = snapshot.objects().find(|object| object.revision > last);
                assert!(
                    new.is_none(),
                    "a watch is missing, only the resync wrote this: {:?}",
                    new.map(|it| it.value())
                );
                assert_eq!(snapshot.revision(), last, "a watch is missing for a deletion");
                return;
            }
        }
        let snapshot = self.snapshot();
        let changing: Vec<String> = snapshot
            .objects()
            .filter(|object| object.revision > last)
            .map(|it| format!("{}", it.value()))
            .collect();
        panic!("no fixpoint, still changing: {changing:#?}");
    }

    /// Binds pods, makes them ready, and removes deleted ones.
    fn run_pods(&mut self) {
        if !self.kubelet {
            return;
        }
        let kind = by_resource(PODS).unwrap();
        let mut ops = Vec::new();
        for object in self.snapshot().list(PODS, None, None) {
            let mut pod = object.value();
            let pre = Precondition::revision(object.revision);
            let phase = pod["status"]["phase"].as_str().unwrap_or_default().to_owned();
            if object.header.deleting {
                pod["metadata"]["deletionGracePeriodSeconds"] = json!(0);
                if pod["metadata"]["finalizers"].is_null() {
                    ops.push(Op::Delete { key: object.key.clone(), pre });
                    continue;
                }
            } else if phase != "Running" && phase != "Succeeded" && phase != "Failed" {
                pod["spec"]["nodeName"] = pinned_node(&pod).unwrap_or_else(|| json!("n1"));
                pod["status"] = json!({
                    "phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}],
                    "startTime": time::rfc3339(self.now_ms),
                    "conditions": [{"type": "Ready", "status": "True",
                        "lastTransitionTime": time::rfc3339(self.now_ms)}],
                });
            } else {
                continue;
            }
            ops.push(update_op(kind, object.revision, pod));
        }
        if !ops.is_empty() {
            self.apply(Proposal::batch(ops));
        }
    }

    /// Finishes all running pods with the given phase.
    pub fn end_pods(&mut self, phase: &str) {
        let pods: Vec<Key> =
            self.snapshot().list(PODS, None, None).map(|pod| pod.key.clone()).collect();
        for key in pods {
            self.edit("pods", &key.namespace, &key.name, |pod| {
                if pod["status"]["phase"] == "Running" {
                    pod["status"]["phase"] = json!(phase);
                    pod["status"]["conditions"] = json!([]);
                }
            });
        }
    }
}

/// The node that a DaemonSet's pod is pinned to.
fn pinned_node(pod: &Value) -> Option<Value> {
    let terms = pod.pointer(
        "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms",
    )?;
    terms.pointer("/0/matchFields/0/values/0").cloned()
}

pub fn template(app: &str, image: &str) -> Value {
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"containers": [{"name": "c", "image": image}]},
    })
}

pub fn deployment(name: &str, replicas: i32, image: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "default"},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": template(name, image),
            "strategy": {"type": "RollingUpdate",
                "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 1}},
        },
    })
}
