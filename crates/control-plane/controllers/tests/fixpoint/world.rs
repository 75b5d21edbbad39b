//! A small world for controllers: an in-memory state, a clock that is set, and a fake kubelet and scheduler.
//!
//! Every step reconciles the keys that changes concern against one snapshot and applies the writes, as the manager does;
//! the fixpoint is reached when nothing changes any more. Then a look at everything must find nothing to do either: what
//! it finds no watch tells of.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_apimachinery::time;
use kontiki_base::random::SeededRandom;
use kontiki_base::status::{Reason, Status};
use kontiki_controllers::commit::commit;
use kontiki_controllers::{
    Answer, Answers, CONTROLLERS, Error, Plan, Propagation, Question, Settings, View, Write,
    defined,
};
use kontiki_kinds::{Kinds, by_resource};
use kontiki_registry::testing::{fixture_writer, ready, update_op};
use kontiki_registry::{Actor, Admission, Attributes, Component, Operation, Registry};
use kontiki_state::{
    Command, Key, Object, Op, OpResult, Origin, Precondition, Proposal, Snapshot, State,
};
use serde_json::{Value, json};

use crate::news::{Job, News, all};

/// What must hold of every state.
pub type Check = Box<dyn Fn(&Snapshot)>;
/// Answers controllers' questions.
pub type Api = Box<dyn Fn(&Question) -> Result<Value, String>>;

pub struct World {
    pub state: State,
    pub now_ms: u64,
    index: u64,
    bits: u64,
    pub settings: Settings,
    pub kinds: Kinds,
    pub heartbeats: BTreeMap<String, u64>,
    /// Checked after every applied step.
    pub check: Option<Check>,
    /// The resource whose creations admission refuses.
    pub refuses: Option<&'static str>,
    /// Pods are made ready by the fake kubelet.
    pub kubelet: bool,
    pub n_steps: usize,
    /// Controllers' writes until the manager dies once, in the midst of a plan.
    pub dies_after: Option<usize>,
    /// Steps until the manager once sees nothing of what is there.
    pub misses: Option<usize>,
    /// The controllers that run, by name; if none are named, all but the one that defines the Gateway API's kinds: these
    /// are large, and every world would pay for them at every step.
    pub only: Option<&'static [&'static str]>,
    /// Views of the past, if they are kept: a controller may be shown them again.
    pub past: Option<Vec<Snapshot>>,
    /// Who answers questions; without him there is no answer.
    pub api: Option<Api>,
    answers: Answers,
    news: News,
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
        _: &'a mut Value,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Err(Status::new(Reason::Forbidden, "it is refused")) })
    }

    fn validate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: Option<&'a Value>,
        _: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        unreachable!("the mutating phase rejects the write")
    }
}

impl World {
    pub fn new() -> Self {
        let mut world = Self::with(State::new());
        world.settle();
        world
    }

    /// One in which only some controllers ever run: it has little else.
    pub fn of(only: &'static [&'static str]) -> Self {
        let mut world = Self::with(State::new());
        world.only = Some(only);
        world.settle();
        world
    }

    /// Another world that begins where this one is, and draws the same numbers.
    pub fn fork(&self) -> Self {
        let snapshot = self.snapshot();
        let origin = Origin {
            revision: snapshot.revision(),
            index: snapshot.index(),
            ..Origin::default()
        };
        let objects = snapshot.objects();
        let objects = objects.map(|object| Object::decode(&object.encode()).unwrap());
        Self {
            index: self.index,
            bits: self.bits,
            heartbeats: self.heartbeats.clone(),
            only: self.only,
            ..Self::with(State::load(origin, objects).unwrap())
        }
    }

    fn with(state: State) -> Self {
        Self {
            state,
            now_ms: 1_767_322_800_000,
            index: 0,
            bits: 1,
            settings: Settings::default(),
            kinds: Kinds::built_in(),
            heartbeats: BTreeMap::new(),
            check: None,
            refuses: None,
            kubelet: true,
            n_steps: 0,
            dies_after: None,
            misses: None,
            only: None,
            past: None,
            api: None,
            answers: Answers::new(),
            news: News::default(),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        self.state.snapshot()
    }

    /// Returns whether all is done.
    fn apply(&mut self, proposal: Proposal) -> bool {
        self.index += 1;
        let proposals = vec![proposal];
        let applied = self
            .state
            .apply(self.index, 1, &Command::Batch { proposals });
        self.state.validate().unwrap();
        if let Some(check) = &self.check {
            check(&self.state.snapshot());
        }
        applied.results.iter().flatten().all(OpResult::is_done)
    }

    /// Commits what a user writes.
    pub fn commit(&mut self, writes: Vec<Write>, atomic: bool) {
        self.commit_as(
            fixture_writer(&self.snapshot(), self.now_ms, self.bits),
            writes,
            atomic,
        );
    }

    /// Returns whether all is done.
    fn commit_as(&mut self, writer: Component, writes: Vec<Write>, atomic: bool) -> bool {
        // Only creates advance the seed, so that generated names do not depend on how often other writes were repeated.
        self.bits += u64::from(
            writes
                .iter()
                .any(|write| matches!(write, Write::Create { .. })),
        );
        let committed = ready(commit(&self.kinds, writer, writes, atomic));
        let invalid = committed
            .rejections
            .iter()
            .find(|status| status.reason == Reason::Invalid);
        assert!(
            invalid.is_none(),
            "a controller wrote an invalid object: {invalid:?}"
        );
        let is_whole = committed.rejections.is_empty() && !committed.is_truncated;
        if committed.ops.is_empty() {
            return is_whole;
        }
        let mut proposal = Proposal::batch(committed.ops);
        proposal.atomic = atomic;
        proposal.admissible().unwrap();
        self.apply(proposal) && is_whole
    }

    pub fn create(&mut self, resource: &str, object: Value) {
        let write = Write::Create {
            resource: resource.into(),
            object,
            report: None,
            ownership: kontiki_registry::Ownership::AllFields,
        };
        self.commit(vec![write], false);
    }

    /// A node that is heard of for ever.
    pub fn add_node(&mut self, name: &str) {
        let labels = json!({"kubernetes.io/hostname": name});
        self.create(
            "nodes",
            json!({"metadata": {"name": name, "labels": labels}}),
        );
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
        let stored = self
            .state
            .snapshot()
            .find(resource, namespace, name)
            .unwrap();
        let mut object = stored.value();
        edit(&mut object);
        let (key, revision) = (stored.key.clone(), stored.revision);
        self.commit(
            vec![Write::Update {
                key,
                revision,
                object,
                subresource: None,
            }],
            false,
        );
    }

    pub fn delete(
        &mut self,
        resource: &str,
        namespace: &str,
        name: &str,
        propagation: Propagation,
    ) {
        let stored = self
            .state
            .snapshot()
            .find(resource, namespace, name)
            .unwrap();
        let (key, uid) = (stored.key.clone(), stored.header.uid.clone());
        let write = Write::Delete {
            key,
            uid,
            revision: None,
            grace_seconds: None,
            propagation,
            releases: None,
        };
        self.commit(vec![write], false);
    }

    pub fn list(&self, resource: &str, namespace: &str) -> Vec<Value> {
        let snapshot = self.state.snapshot();
        snapshot
            .list(resource, Some(namespace), None)
            .map(|object| object.value())
            .collect()
    }

    pub fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.state
            .snapshot()
            .find(resource, namespace, name)
            .map(|object| object.value())
    }

    /// One round of all that there is to look at. Returns whether something changed.
    pub fn step(&mut self) -> bool {
        let before = self.state.snapshot().revision();
        let snapshot = self.state.snapshot();
        if let Some(past) = &mut self.past {
            past.push(snapshot.clone());
        }
        let misses = self.misses == Some(0);
        self.misses = self.misses.and_then(|left| left.checked_sub(1));
        let mortal = self.dies_after.is_some();
        let has_asked = misses || self.reconcile(&snapshot, false);
        let died = mortal && self.dies_after.is_none();
        self.run_pods();
        self.n_steps += 1;
        died || has_asked || self.state.snapshot().revision() != before
    }

    /// Controllers act on a view, of now or of the past: on what is new, or on everything. Returns whether one asked
    /// something.
    pub fn reconcile(&mut self, snapshot: &Snapshot, everything: bool) -> bool {
        let heartbeats = self.heartbeats.clone();
        let settings = self.settings.clone();
        self.kinds = defined(&self.kinds, snapshot);
        let kinds = self.kinds.clone();
        let view = View {
            snapshot,
            now_ms: self.now_ms,
            heartbeats: &|node: &str| heartbeats.get(node).copied(),
            leader_since_ms: 0,
            settings: &settings,
            kinds: &kinds,
            answers: &self.answers,
            unreadable: &|_| (),
        };
        let only = self.only;
        let runs = |name: &str| match only {
            Some(only) => only.contains(&name),
            None => name != "gateway-api-controller",
        };
        let mut jobs = if everything {
            all(&view)
        } else {
            self.news.take(&view)
        };
        jobs.retain(|(idx, _)| {
            let name = CONTROLLERS[*idx].name();
            // What is charged to a quota is counted again by time alone.
            runs(name) && !(everything && name == "resourcequota-controller")
        });
        let reconcile = |job: Job| match CONTROLLERS[job.0].reconcile(&view, &job.1) {
            // It is tried again when something changes.
            Err(Error::Undecodable(_)) => (Plan::none(), job),
            plan => (plan.unwrap(), job),
        };
        let plans: Vec<(Plan, Job)> = jobs.into_iter().map(reconcile).collect();
        let mut has_asked = false;
        for (plan, job) in plans {
            for question in plan.asks {
                has_asked = true;
                self.answer(question);
                self.news.come_back(job.clone(), self.now_ms);
            }
            if let Some(after) = plan.requeue_after {
                let at_ms = self.now_ms + after.as_millis() as u64;
                self.news.come_back(job.clone(), at_ms);
            }
            let n_writes = plan.writes.len().min(self.dies_after.unwrap_or(usize::MAX));
            let mut writes = plan.writes;
            if !plan.atomic || n_writes == 0 {
                writes.truncate(n_writes);
            }
            let controller = CONTROLLERS[job.0];
            let actor = Actor::Controller {
                name: controller.name(),
                field_manager: controller.field_manager(),
            };
            let registry = Registry::new(
                self.snapshot(),
                self.now_ms,
                Arc::new(SeededRandom::new(self.bits)),
            );
            let writer = Component::new(registry, actor, Arc::new(RejectCreates(self.refuses)));
            if !self.commit_as(writer, writes, plan.atomic) {
                self.news.come_back(job, self.now_ms);
            }
            self.dies_after = self.dies_after.map(|left| left - n_writes);
            if self.dies_after == Some(0) {
                self.dies_after = None;
                self.start_over();
                return has_asked;
            }
        }
        has_asked
    }

    /// When a controller looks again although nothing has changed.
    pub fn next_look_ms(&self) -> Option<u64> {
        self.news.next_ms()
    }

    fn answer(&mut self, question: Question) {
        let nobody = || Err("the server could not find the requested resource".to_owned());
        let body = self.api.as_ref().map_or_else(nobody, |api| api(&question));
        let answer = Answer {
            at_ms: self.now_ms,
            body: body.map(std::sync::Arc::new),
        };
        self.answers.insert(question, answer);
    }

    /// Another manager takes over, which has seen nothing yet.
    pub fn start_over(&mut self) {
        self.news = News::default();
    }

    /// Runs until nothing changes, and a look at everything finds nothing to do.
    pub fn settle(&mut self) {
        let mut last = 0;
        for _ in 0..100 {
            last = self.state.snapshot().revision();
            if !self.step() {
                self.reconcile(&self.snapshot(), true);
                let snapshot = self.snapshot();
                let new = snapshot.objects().find(|object| object.revision > last);
                assert!(
                    new.is_none(),
                    "no watch told of this: {:?}",
                    new.map(|it| it.value())
                );
                assert_eq!(snapshot.revision(), last, "no watch told of a deletion");
                return;
            }
        }
        let snapshot = self.state.snapshot();
        let restless = snapshot.objects().filter(|object| object.revision > last);
        let restless: Vec<String> = restless.map(|it| format!("{}", it.value())).collect();
        panic!("no fixpoint, still changing: {restless:#?}");
    }

    /// Binds pods, makes them ready, ends those that are deleted.
    fn run_pods(&mut self) {
        if !self.kubelet {
            return;
        }
        let kind = by_resource("pods").unwrap();
        let mut ops = Vec::new();
        for object in self.state.snapshot().list("pods", None, None) {
            let mut pod = object.value();
            let pre = Precondition::revision(object.revision);
            let phase = pod["status"]["phase"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            if object.header.deleting {
                pod["metadata"]["deletionGracePeriodSeconds"] = json!(0);
                if pod["metadata"]["finalizers"].is_null() {
                    ops.push(Op::Delete {
                        key: object.key.clone(),
                        pre,
                    });
                    continue;
                }
            } else if phase != "Running" && phase != "Succeeded" && phase != "Failed" {
                pod["spec"]["nodeName"] = pinned(&pod).unwrap_or_else(|| json!("n1"));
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

    /// Ends the pods of a job, as its containers would.
    pub fn end_pods(&mut self, phase: &str) {
        let pods: Vec<Key> = self
            .state
            .snapshot()
            .list("pods", None, None)
            .map(|pod| pod.key.clone())
            .collect();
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

/// The node that a daemon's pod asks for.
fn pinned(pod: &Value) -> Option<Value> {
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
