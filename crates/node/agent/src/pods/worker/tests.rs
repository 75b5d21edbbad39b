//! Tests of the pod worker over the fake runtime, with the executor's time paused.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kontiki_base::clock::{Clock, SharedClock};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_network::hollow::Hollow;
use kontiki_network::{NodeNetwork, PodNetwork as _};
use kontiki_proto::node::PodStatusUpdate;
use kontiki_runtime::Capabilities;
use kontiki_runtime::fake::{Fake, exit_if_once};
use serde_json::{Value, json};

use super::*;
use crate::components::Components;
use crate::testing::{self, EPOCH_MS, TempDir};

mod clock;
mod external_docker_commands;
mod halting;
mod host_address;
mod images;
mod kept_logs;
mod kubelet_reports;
mod large_pods;
mod lifecycles;
mod normalizing;
mod preemption;
mod readiness;
mod reclaiming;
mod resizes;
mod restarts;
mod runtime_restarts;
mod sandboxes;
mod starts;
mod termination;
mod updates;
mod volumes;

/// The executor's time as a wall clock, so that pausing it pauses everything.
struct ExecutorClock {
    start: tokio::time::Instant,
    /// How far the wall clock has been set forward.
    offset_ms: AtomicI64,
}

impl Clock for ExecutorClock {
    fn unix_ms(&self) -> u64 {
        let unix_ms = EPOCH_MS + self.start.elapsed().as_millis() as u64;
        unix_ms.saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }
}

struct Rig {
    agent: Components,
    wall_clock: Arc<ExecutorClock>,
    fake: Fake,
    mailbox: Arc<Mailbox>,
    worker: tokio::task::JoinHandle<()>,
    pod: Value,
    last: Option<PodStatusUpdate>,
    events: Vec<Value>,
}

impl Rig {
    async fn new(pod: Value) -> Self {
        Self::over(pod, None).await
    }

    /// A pod with one plain container.
    async fn plain() -> Self {
        Self::new(one_container(json!({}))).await
    }

    /// Like [`Self::plain`], after the container has started.
    async fn running() -> Self {
        let mut rig = Self::plain().await;
        rig.advance(SECOND).await;
        rig
    }

    /// Pods write files only if there is a `data_dir`.
    async fn over(pod: Value, data_dir: Option<PathBuf>) -> Self {
        Self::on(Capabilities::DOCKER, pod, data_dir).await
    }

    async fn on(runtime: Capabilities, pod: Value, data_dir: Option<PathBuf>) -> Self {
        let wall_clock = Arc::new(ExecutorClock {
            start: tokio::time::Instant::now(),
            offset_ms: AtomicI64::new(0),
        });
        let clock: SharedClock = wall_clock.clone();
        let fake = Fake::new(Arc::clone(&clock), exit_if_once);
        fake.set_capabilities(runtime);
        let network = Hollow::default();
        network
            .configure(NodeNetwork {
                pod_cidr: "10.244.1.0/24".parse().unwrap(),
                cluster_cidr: "10.244.0.0/16".parse().unwrap(),
                service_cidr: "10.96.0.0/16".parse().unwrap(),
                dns_ip: [10, 96, 0, 10].into(),
                domain: "cluster.local".into(),
                node_ip: [192, 0, 2, 1].into(),
                peers: Vec::new(),
                ipv6: None,
            })
            .await
            .unwrap();
        let agent = testing::components(testing::node_info(clock, data_dir), &fake, network);
        let mailbox = Arc::new(Mailbox::default());
        let worker = start_worker(&agent, &mailbox, &pod);
        Self { agent, wall_clock, fake, mailbox, worker, pod, last: None, events: Vec::new() }
    }

    /// Lets time pass, delivering the engine's events as the pod manager would.
    async fn advance(&mut self, time: Duration) -> &mut Self {
        let step = Duration::from_millis(50);
        let mut left = time;
        loop {
            self.mailbox.relist();
            tokio::time::sleep(step.min(left.max(Duration::from_millis(1)))).await;
            while let Some(batch) = self.agent.outbox.take() {
                let events = batch.events_json.iter();
                self.events
                    .extend(events.map(|json| serde_json::from_slice::<Value>(json).unwrap()));
                self.last = batch.pods.into_iter().last().or(self.last.take());
                self.agent.outbox.commit_all_for_test();
            }
            left = left.saturating_sub(step);
            if left.is_zero() {
                return self;
            }
        }
    }

    fn status(&self) -> PodStatus {
        serde_json::from_slice(&self.last.as_ref().unwrap().status_json).unwrap()
    }

    fn phase(&self) -> String {
        self.status().phase.unwrap()
    }

    fn condition(&self, kind: &str) -> String {
        let mut all = self.status().conditions.unwrap().into_iter();
        all.find(|it| it.type_ == kind).unwrap().status
    }

    fn messages(&self, reason: &str) -> Vec<&str> {
        self.events
            .iter()
            .filter(|event| event["reason"] == reason)
            .filter_map(|event| event["message"].as_str())
            .collect()
    }

    fn update_pod(&self) {
        let pod = serde_json::from_value(self.pod.clone()).unwrap();
        self.mailbox.pod(Arc::new(pod));
    }

    fn evict(&self, resource: &str) {
        let message = format!("The node was low on resource: {resource}.");
        self.mailbox.evict(mailbox::Eviction { reason: "Evicted", message, grace_s: 1 });
    }

    /// The status of the container at this index of the spec.
    fn container_status(&self, idx: usize) -> ContainerStatus {
        let mut all = self.status().container_statuses.unwrap().into_iter();
        all.find(|it| self.pod["spec"]["containers"][idx]["name"] == it.name).unwrap()
    }

    fn waiting_reason(&self, idx: usize) -> Option<String> {
        self.container_status(idx).state?.waiting?.reason
    }

    fn delete(&mut self, grace_s: u64) {
        self.pod["metadata"]["deletionTimestamp"] = json!("2027-01-15T08:00:00Z");
        self.pod["metadata"]["deletionGracePeriodSeconds"] = grace_s.into();
        self.update_pod();
    }

    /// The `terminated` state of a container, as JSON.
    fn ended(&self, idx: usize) -> Value {
        json!(self.container_status(idx).state)["terminated"].take()
    }

    /// Stops the agent. The pod's last status is in the API only if `was_delivered` is true.
    fn stop_agent(&mut self, was_delivered: bool) {
        self.worker.abort();
        if was_delivered {
            self.pod["status"] = json!(self.status());
        } else {
            self.last = None;
        }
    }

    async fn start_agent(&mut self) {
        self.mailbox = Arc::new(Mailbox::default());
        self.worker = start_worker(&self.agent, &self.mailbox, &self.pod);
        self.advance(3 * SECOND).await;
    }

    fn count(&self, call: &str) -> usize {
        let calls = self.fake.calls();
        calls.iter().filter(|made| made.starts_with(call)).count()
    }
}

fn start_worker(
    agent: &Components,
    mailbox: &Arc<Mailbox>,
    pod: &Value,
) -> tokio::task::JoinHandle<()> {
    let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod.clone()).unwrap());
    let worker = Worker::new(Arc::clone(&agent.workers), Arc::clone(mailbox), pod);
    spawn(TaskKind::PodWorker, Box::new(worker).run())
}

fn pod(spec: Value) -> Value {
    json!({
        "metadata": { "name": "web", "namespace": "default", "uid": "u1" },
        "spec": spec,
    })
}

/// A pod with this restart policy and plain containers of these names. Init containers exit with 0
/// at once.
fn pod_of(policy: &str, inits: &[&str], containers: &[&str]) -> Value {
    let specs = |names: &[&str], args: Value| -> Vec<Value> {
        let spec = |name| json!({"name": name, "image": "img:1", "args": args});
        names.iter().map(spec).collect()
    };
    pod(json!({
        "restartPolicy": policy,
        "initContainers": specs(inits, json!(["--once"])),
        "containers": specs(containers, json!([])),
    }))
}

fn one_container(extra: Value) -> Value {
    let mut container = json!({ "name": "main", "image": "img:1" });
    for (key, value) in extra.as_object().unwrap() {
        container[key] = value.clone();
    }
    pod(json!({ "containers": [container] }))
}

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn pod_gets_an_address_and_becomes_ready() {
    let rig = Rig::running().await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.condition("Ready"), "True");
    let status = rig.status();
    assert_eq!(status.pod_ip.as_deref(), Some("10.244.1.2"));
    assert_eq!(status.host_ip.as_deref(), Some("192.0.2.1"));
    let container = &status.container_statuses.unwrap()[0];
    assert!(container.ready);
    let id = container.container_id.as_ref().unwrap();
    assert!(id.starts_with("docker://"));
    assert_eq!(rig.fake.names().len(), 2, "pause and main");
}

#[tokio::test(start_paused = true)]
async fn crashed_container_restarts_with_exponential_back_off() {
    let mut rig = Rig::running().await;
    rig.fake.finish("kontiki_main", 1);
    rig.advance(SECOND).await;
    assert!(rig.fake.running("kontiki_main").is_some(), "the first restart is immediate");
    rig.fake.finish("kontiki_main", 1);
    rig.advance(SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "CrashLoopBackOff");
    let last = rig.container_status(0).last_state.unwrap().terminated.unwrap();
    assert_eq!((last.exit_code, last.reason.as_deref()), (1, Some("Error")));
    rig.advance(8 * SECOND).await;
    assert!(rig.fake.running("kontiki_main").is_none());
    rig.advance(3 * SECOND).await;
    assert!(rig.fake.running("kontiki_main").is_some());
    assert_eq!(rig.container_status(0).restart_count, 2);
    assert_eq!(rig.phase(), "Running");
    let names = rig.fake.names();
    let n_kept = names.iter().filter(|name| name.contains("_main_")).count();
    assert_eq!(n_kept, 2, "the running one and the last one");
}

#[tokio::test(start_paused = true)]
async fn succeeded_pod_stops_its_sandbox() {
    let mut spec = one_container(json!({ "args": ["--once"] }));
    spec["spec"]["restartPolicy"] = "Never".into();
    let mut rig = Rig::new(spec).await;
    rig.advance(2 * SECOND).await;
    assert_eq!(rig.phase(), "Succeeded");
    assert_eq!(rig.condition("Ready"), "False");
    assert!(rig.fake.running("kontiki_POD").is_none());
    rig.advance(60 * SECOND).await;
    assert_eq!(rig.count("start kontiki_main"), 1, "it does not run again");
}

#[tokio::test(start_paused = true)]
async fn ephemeral_container_runs_once_and_does_not_affect_the_pod() {
    let mut rig = Rig::running().await;
    rig.pod["spec"]["ephemeralContainers"] = json!([
        {"name": "shell", "image": "img:1", "stdin": true, "targetContainerName": "main"},
        {"name": "once", "image": "img:1", "args": ["--once"]},
    ]);
    rig.update_pod();
    rig.advance(60 * SECOND).await;
    assert!(rig.fake.running("kontiki_shell").is_some());
    assert_eq!(rig.count("start kontiki_once"), 1, "it does not run again");
    let reported = rig.status().ephemeral_container_statuses.unwrap();
    let states = reported.iter().map(|it| it.state.clone().unwrap());
    let is_running: Vec<bool> = states.map(|state| state.running.is_some()).collect();
    assert_eq!(is_running, [false, true], "sorted by name");
    assert!(reported.iter().all(|it| !it.ready));
    assert_eq!(rig.condition("Ready"), "True");
    assert_eq!(rig.phase(), "Running");
    rig.delete(1);
    rig.advance(5 * SECOND).await;
    assert!(rig.fake.running("kontiki_shell").is_none());
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_adopts_running_containers() {
    let probe = json!({ "exec": { "command": ["x"] } });
    let probes = json!({ "startupProbe": probe, "readinessProbe": probe });
    let mut rig = Rig::new(one_container(probes)).await;
    rig.advance(2 * SECOND).await;
    assert_eq!(rig.condition("Ready"), "True");
    let before = rig.fake.running("kontiki_main").unwrap();
    let n_calls = rig.fake.calls().len();
    rig.worker.abort();
    rig.agent.network.pod_network.release("u1");
    let mut assigned = rig.pod.clone();
    assigned["status"] = serde_json::to_value(rig.status()).unwrap();
    rig.last = None;
    rig.mailbox = Arc::new(Mailbox::default());
    rig.worker = start_worker(&rig.agent, &rig.mailbox, &assigned);
    rig.advance(SECOND).await;
    assert_eq!(rig.fake.running("kontiki_main").unwrap(), before);
    assert_eq!(rig.fake.calls().len(), n_calls, "nothing was started, ended or removed");
    assert!(rig.last.is_none(), "an unchanged status is not reported");
    let network = &rig.agent.network.pod_network;
    let other = network.allocate("other").unwrap().unwrap();
    assert_ne!(other.to_string(), "10.244.1.2", "the pod keeps its address");
}

#[tokio::test(start_paused = true)]
async fn restarted_agent_keeps_pod_ips_until_the_network_is_configured() {
    let mut rig = Rig::running().await;
    rig.worker.abort();
    let mut assigned = rig.pod.clone();
    assigned["status"] = serde_json::to_value(rig.status()).unwrap();
    assigned["status"]["podIPs"] = json!([{"ip": "10.244.1.2"}, {"ip": "fd00::2"}]);
    // An unchanged status would not be reported.
    assigned["status"]["hostIP"] = Value::Null;
    let node = testing::node_info(Arc::clone(&rig.agent.node.clock), None);
    rig.agent = testing::components(node, &rig.fake, Hollow::default());
    rig.mailbox = Arc::new(Mailbox::default());
    rig.worker = start_worker(&rig.agent, &rig.mailbox, &assigned);
    rig.advance(SECOND).await;
    assert_eq!(rig.condition("PodReadyToStartContainers"), "True");
    let reported = rig.status().pod_ips.unwrap();
    let reported: Vec<&str> = reported.iter().map(|it| it.ip.as_str()).collect();
    assert_eq!(reported, ["10.244.1.2", "fd00::2"]);
}

#[tokio::test(start_paused = true)]
async fn status_is_sent_again_if_the_api_differs() {
    let mut rig = Rig::running().await;
    let reported = serde_json::to_value(rig.status()).unwrap();
    let mut other = reported.clone();
    let conditions = other["conditions"].as_array_mut().unwrap();
    let ready = conditions.iter_mut().find(|it| it["type"] == "Ready");
    ready.unwrap()["status"] = "False".into();
    conditions.push(json!({"type": "example.com/gate", "status": "True"}));
    for (status, is_sent_again) in [(other, true), (reported, false)] {
        rig.last = None;
        rig.pod["status"] = status;
        rig.update_pod();
        rig.advance(SECOND).await;
        assert_eq!(rig.last.is_some(), is_sent_again);
        if is_sent_again {
            assert_eq!(rig.condition("Ready"), "True");
            let mut all = rig.status().conditions.unwrap().into_iter();
            assert!(
                all.all(|it| it.type_ != "example.com/gate"),
                "another writer owns this condition"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn readiness_follows_its_probe_and_liveness_restarts() {
    let probe = |threshold: u32| json!({ "exec": { "command": ["x"] }, "periodSeconds": 1, "failureThreshold": threshold });
    let containers = json!({ "readinessProbe": probe(1), "livenessProbe": probe(3) });
    let mut rig = Rig::new(one_container(containers)).await;
    rig.advance(2 * SECOND).await;
    assert_eq!(rig.condition("Ready"), "True");
    let first = rig.fake.running("kontiki_main").unwrap();
    rig.fake.set_exec_code(1);
    rig.advance(Duration::from_millis(1500)).await;
    assert_eq!(rig.condition("Ready"), "False");
    assert_eq!(rig.fake.running("kontiki_main").as_ref(), Some(&first));
    rig.advance(2 * SECOND).await;
    rig.fake.set_exec_code(0);
    rig.advance(5 * SECOND).await;
    let second = rig.fake.running("kontiki_main").unwrap();
    assert_ne!(first, second, "liveness failed three times");
    assert_eq!(rig.condition("Ready"), "True");
    assert_eq!(rig.container_status(0).restart_count, 1);
}

#[tokio::test(start_paused = true)]
async fn missing_image_backs_off_until_it_is_available() {
    let mut rig = Rig::plain().await;
    rig.fake.set_absent("img:1", true);
    rig.advance(Duration::from_millis(500)).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "ErrImagePull");
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "ImagePullBackOff");
    assert_eq!((rig.count("pull"), rig.phase().as_str()), (1, "Pending"));
    rig.fake.set_absent("img:1", false);
    rig.advance(10 * SECOND).await;
    assert_eq!(rig.phase(), "Running");
}
