//! Tests that one namespace cannot starve another. The pods in the namespace `red` either make
//! measurements of their resource usage hang, or flood the runtime with events. The pod in the
//! namespace `blue` must not be affected.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use kontiki_agent_core::node_pressure::ResourceLevel;
use kontiki_base::clock::{ManualClock, SharedClock};
use kontiki_base::resources::PODS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_network::hollow::Hollow;
use kontiki_runtime::Runtime as _;
use kontiki_runtime::fake::{Fake, exit_if_once};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::PodManager;
use crate::components::Components;
use crate::testing;

const MINUTE: Duration = Duration::from_secs(60);

struct Node {
    agent: Components,
    fake: Fake,
    pods: Arc<PodManager>,
}

impl Node {
    /// Runs the pods `a0`, `a1` and so on in `red`, and then `b` in `blue`. Each has one container,
    /// which may use 1 MiB of disk space.
    async fn start(n_red: usize) -> Self {
        let clock: SharedClock = ManualClock::new(testing::EPOCH_MS);
        let fake = Fake::new(Arc::clone(&clock), exit_if_once);
        let agent = testing::components(testing::node_info(clock, None), &fake, Hollow::default());
        let pods = PodManager::new(Arc::clone(&agent.workers));
        let red = (0..n_red).map(|idx| ("red", format!("a{idx}")));
        for (namespace, name) in red.chain([("blue", "b".to_owned())]) {
            let resources = json!({"limits": {"ephemeral-storage": "1Mi"}});
            let pod = json!({
                "metadata": {"name": name, "namespace": namespace, "uid": name},
                "spec": {"hostNetwork": true, "restartPolicy": "Never",
                    "containers": [{"name": "main", "image": "img:1", "resources": resources}]},
            });
            let change = testing::change(PODS, namespace, &name, &name, &pod);
            pods.assigned(agent.cache.apply(false, vec![change]));
            sleep(Duration::from_secs(1)).await;
            assert!(fake.running(&format!("kontiki_main_{name}_")).is_some());
        }
        fake.set_measurements_hang("red");
        Self { agent, fake, pods }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_measurements_delay_no_limit_of_another_namespace() {
    let node = Node::start(1).await;
    let manager = node.agent.eviction_manager();
    let mut watch = Box::pin(manager.watch_limits(&node.pods));
    timeout(MINUTE, &mut watch).await.unwrap_err();
    assert!(!node.pods.is_evicted("b"));
    node.fake.set_disk_bytes(2 << 20);
    timeout(MINUTE, &mut watch).await.unwrap_err();
    assert!(node.pods.is_evicted("b"));
}

#[tokio::test(start_paused = true)]
async fn pod_that_cannot_be_measured_is_evicted_before_those_of_another_namespace() {
    let node = Node::start(1).await;
    node.fake.set_disk_bytes(1 << 19);
    let manager = node.agent.eviction_manager();
    let level = ResourceLevel { resource: "ephemeral-storage", free: 0, threshold: 1 };
    timeout(MINUTE, manager.evict_for_disk(&node.pods, || level)).await.unwrap();
    assert_eq!(["a0", "b"].map(|uid| node.pods.is_evicted(uid)), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn slow_containers_hide_no_statistics_of_another_namespace() {
    let Node { agent, pods: _pods, .. } = Node::start(100).await;
    let usage = timeout(MINUTE, agent.sampler.take(&agent.node, &*agent.runtime)).await;
    let containers = usage.unwrap().unwrap().containers;
    assert!(matches!(&containers[..], [it] if it.namespace == "blue"), "{containers:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_disks_of_containers_hide_none_of_another_namespace() {
    let Node { agent, fake, pods: _pods } = Node::start(100).await;
    fake.set_measurements_hang("none");
    let mut usage = agent.sampler.take(&agent.node, &fake).await.unwrap();
    // If the whole node had a single queue, `blue` would now come last.
    usage.containers.reverse();
    fake.set_measurements_hang("red");
    let filled = agent.sampler.disks.fill_containers(&agent.node, &fake, &mut usage);
    timeout(MINUTE, filled).await.unwrap().unwrap();
    let measured = usage.containers.iter().filter(|it| it.disk.is_some());
    assert_eq!(measured.map(|it| it.namespace.as_str()).collect::<Vec<_>>(), ["blue"]);
}

#[tokio::test(start_paused = true)]
async fn flood_of_runtime_events_hides_no_exit_in_another_namespace() {
    let node = Node::start(1).await;
    let forwarding = spawn(TaskKind::Agent, Arc::clone(&node.pods).forward_engine_events());
    sleep(Duration::from_secs(1)).await;
    assert!(node.agent.workers.admitter.is_admitted("b"));
    // Nothing reads the events during this loop, so the queue overflows and loses the first event.
    assert!(node.fake.finish("kontiki_main_b_", 0));
    let red = node.fake.running("kontiki_main_a0_").unwrap();
    for _ in 0..5000 {
        node.fake.start(&red).now_or_never().unwrap().unwrap();
    }
    sleep(Duration::from_secs(2)).await;
    assert!(!node.agent.workers.admitter.is_admitted("b"), "its end has been noticed");
    forwarding.abort();
}

#[tokio::test(start_paused = true)]
async fn pressure_that_ends_during_a_slow_measurement_evicts_no_pod() {
    let node = Node::start(1).await;
    let start = tokio::time::Instant::now();
    let level = || ResourceLevel {
        resource: "ephemeral-storage",
        free: start.elapsed().as_secs(),
        threshold: 10,
    };
    node.agent.eviction_manager().evict_for_disk(&node.pods, level).await;
    assert_eq!(["a0", "b"].map(|uid| node.pods.is_evicted(uid)), [false, false]);
}
