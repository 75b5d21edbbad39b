//! In-place resizes of running pods.

use super::*;

fn pod_with(resources: Value) -> Value {
    one_container(json!({ "resources": resources }))
}

fn resize(rig: &mut Rig, resources: Value) {
    rig.pod["spec"]["containers"][0]["resources"] = resources;
    rig.update_pod();
}

fn shares(rig: &Rig) -> i64 {
    let container = rig.fake.container("kontiki_main").unwrap();
    container.resources.cpu_shares.unwrap()
}

fn reported(rig: &Rig) -> Value {
    serde_json::to_value(rig.container_status(0).resources).unwrap()
}

fn condition(rig: &Rig) -> Option<(String, String)> {
    let mut all = rig.status().conditions.unwrap().into_iter();
    let found = all.find(|it| it.type_.starts_with("PodResize"))?;
    Some((found.reason.unwrap_or_default(), found.message.unwrap_or_default()))
}

#[tokio::test(start_paused = true)]
async fn resize_is_deferred_until_the_node_has_room() {
    let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let mut rig = Rig::new(pod_with(cpu("100m"))).await;
    rig.advance(SECOND).await;
    resize(&mut rig, cpu("1"));
    rig.advance(SECOND).await;
    assert_eq!((shares(&rig), rig.count("start kontiki_main")), (1024, 1));
    assert_eq!((reported(&rig), condition(&rig)), (cpu("1"), None));
    let summary =
        r#"{"containers":[{"name":"main","resources":{"requests":{"cpu":"1"}}}],"generation":0}"#;
    assert_eq!(rig.messages("ResizeStarted"), [format!("Pod resize started: {summary}")]);
    assert_eq!(rig.messages("ResizeCompleted"), [format!("Pod resize completed: {summary}")]);

    let other = json!({"metadata": {"uid": "other"}, "spec": {"containers": [
        {"name": "c", "resources": {"requests": {"cpu": "500m"}}},
    ]}});
    let other = serde_json::from_value(other).unwrap();
    rig.agent.workers.admitter.admit(&other).unwrap();
    resize(&mut rig, cpu("2"));
    rig.advance(SECOND).await;
    assert_eq!(shares(&rig), 1024);
    assert_eq!(rig.condition("PodResizePending"), "True");
    rig.agent.workers.admitter.release("other");
    rig.advance(15 * SECOND).await;
    assert_eq!((shares(&rig), condition(&rig)), (2048, None));
}

#[tokio::test(start_paused = true)]
async fn container_without_resources_reports_empty_resources() {
    let rig = Rig::running().await;
    assert_eq!(reported(&rig), json!({}));
}

#[tokio::test(start_paused = true)]
async fn memory_limit_below_current_usage_is_rejected() {
    let memory = |limit: &str| json!({"limits": {"memory": limit}, "requests": {"memory": limit}});
    let mut rig = Rig::new(pod_with(memory("64Mi"))).await;
    rig.fake.set_memory_bytes(32 << 20);
    rig.advance(SECOND).await;
    resize(&mut rig, memory("16Mi"));
    rig.advance(SECOND).await;
    let (reason, message) = condition(&rig).unwrap();
    assert_eq!(reason, "Error");
    assert!(message.contains("memory limit (16777216) below current usage (33554432)"));
    assert_eq!(reported(&rig), memory("64Mi"), "the actual resources are reported");

    resize(&mut rig, memory("48Mi"));
    rig.advance(SECOND).await;
    assert_eq!((reported(&rig), condition(&rig)), (memory("48Mi"), None));
}

#[tokio::test(start_paused = true)]
async fn resize_is_in_progress_until_the_container_has_restarted() {
    let memory = |request: &str| json!({"requests": {"memory": request}});
    let mut pod = pod_with(memory("32Mi"));
    pod["spec"]["containers"][0]["resizePolicy"] =
        json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let mut rig = Rig::new(pod).await;
    rig.advance(SECOND).await;
    rig.fake.set_ignores_sigterm(true);
    resize(&mut rig, memory("48Mi"));
    rig.advance(SECOND).await;
    assert_eq!(rig.condition("PodResizeInProgress"), "True");
    rig.fake.finish("kontiki_main", 143);
    rig.advance(SECOND).await;
    assert_eq!(rig.container_status(0).restart_count, 1);
    assert_eq!(condition(&rig), None);
}
