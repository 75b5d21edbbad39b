//! Other resources for a pod that runs.

use super::*;

fn asks(resources: Value) -> Value {
    one_container(json!({ "resources": resources }))
}

fn resize(rig: &mut Rig, resources: Value) {
    rig.pod["spec"]["containers"][0]["resources"] = resources;
    let pod = serde_json::from_value(rig.pod.clone()).unwrap();
    rig.mailbox.pod(Arc::new(pod));
}

fn shares(rig: &Rig) -> i64 {
    let container = rig.fake.container("kontiki_main").unwrap();
    container.share.cpu_shares.unwrap()
}

/// The reported resources of the first container.
fn told(rig: &Rig) -> Value {
    let mut all = rig.status().container_statuses.unwrap();
    serde_json::to_value(all.remove(0).resources).unwrap()
}

/// Reason and message of the condition that tells a resize.
fn condition(rig: &Rig) -> Option<(String, String)> {
    let mut all = rig.status().conditions.unwrap().into_iter();
    let found = all.find(|it| it.type_.starts_with("PodResize"))?;
    Some((
        found.reason.unwrap_or_default(),
        found.message.unwrap_or_default(),
    ))
}

#[tokio::test(start_paused = true)]
async fn a_running_pod_gets_what_there_is_room_for_and_waits_for_more() {
    let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let mut rig = Rig::new(asks(cpu("100m"))).await;
    rig.pass(SECOND).await;
    resize(&mut rig, cpu("1"));
    rig.pass(SECOND).await;
    assert_eq!((shares(&rig), rig.count("start kontiki_main")), (1024, 1));
    assert_eq!((told(&rig), condition(&rig)), (cpu("1"), None));

    let other = json!({"metadata": {"uid": "other"}, "spec": {"containers": [
        {"name": "c", "resources": {"requests": {"cpu": "500m"}}},
    ]}});
    let other = serde_json::from_value(other).unwrap();
    rig.node.ledger.admit(&rig.node, &other).unwrap();
    resize(&mut rig, cpu("2"));
    rig.pass(SECOND).await;
    assert_eq!(
        (shares(&rig), rig.condition("PodResizePending").as_str()),
        (1024, "True")
    );
    rig.node.ledger.release("other");
    rig.pass(15 * SECOND).await;
    assert_eq!((shares(&rig), condition(&rig)), (2048, None));
}

#[tokio::test(start_paused = true)]
async fn a_container_without_resources_says_so() {
    let mut rig = Rig::new(one_container(json!({}))).await;
    rig.pass(SECOND).await;
    assert_eq!(told(&rig), json!({}));
}

#[tokio::test(start_paused = true)]
async fn a_container_keeps_the_memory_that_it_uses() {
    let memory = |limit: &str| json!({"limits": {"memory": limit}, "requests": {"memory": limit}});
    let mut rig = Rig::new(asks(memory("64Mi"))).await;
    rig.fake.set_memory_bytes(32 << 20);
    rig.pass(SECOND).await;
    resize(&mut rig, memory("16Mi"));
    rig.pass(SECOND).await;
    let (reason, message) = condition(&rig).unwrap();
    assert_eq!(reason, "Error");
    assert!(message.contains("memory limit (16777216) below current usage (33554432)"));
    assert_eq!(told(&rig), memory("64Mi"), "what it has is told");

    resize(&mut rig, memory("48Mi"));
    rig.pass(SECOND).await;
    assert_eq!((told(&rig), condition(&rig)), (memory("48Mi"), None));
}
