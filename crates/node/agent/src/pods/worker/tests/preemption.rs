//! Tests that critical pods preempt other pods on a full node.

use kontiki_agent_core::cache::ChangedResources;
use kontiki_base::resources;

use super::*;
use crate::pods::PodManager;

fn assign(rig: &Rig, pods: &PodManager, name: &str, cpu: &str, priority: i32) {
    let container = json!({
        "name": "main", "image": "img:1", "resources": {"requests": {"cpu": cpu}},
    });
    let spec = json!({
        "priority": priority, "containers": [container], "terminationGracePeriodSeconds": 5,
    });
    let pod =
        json!({"metadata": {"name": name, "namespace": "default", "uid": name}, "spec": spec});
    let change = testing::change(resources::PODS, "default", name, name, &pod);
    rig.agent.cache.apply(false, vec![change]);
    pods.assigned(ChangedResources { pods: true, ..ChangedResources::default() });
}

#[tokio::test(start_paused = true)]
async fn critical_pod_starts_after_the_preempted_pod_has_terminated() {
    let mut rig = Rig::plain().await;
    let pods = PodManager::new(Arc::clone(&rig.agent.workers));
    let watch = Arc::clone(&pods).forward_engine_events();
    let watch = spawn(TaskKind::Agent, watch);
    assign(&rig, &pods, "modest", "500m", 0);
    assign(&rig, &pods, "greedy", "1500m", 0);
    rig.advance(SECOND).await;
    rig.fake.set_ignores_sigterm(true);
    assign(&rig, &pods, "late", "1", 0);
    assign(&rig, &pods, "critical", "1", 2_000_000_000);
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.messages("OutOfcpu").len(), 1, "only the non-critical pod is rejected");
    let reason = "Preempted in order to admit critical pod";
    assert_eq!(rig.messages("Preempting"), [reason]);
    assert!(rig.fake.running("kontiki_main_greedy").is_some());
    assert!(rig.fake.running("kontiki_main_critical").is_none());
    rig.advance(4 * SECOND).await;
    assert!(rig.fake.running("kontiki_main_greedy").is_none());
    assert!(rig.fake.running("kontiki_main_modest").is_some());
    assert!(rig.fake.running("kontiki_main_critical").is_some());
    watch.abort();
}
