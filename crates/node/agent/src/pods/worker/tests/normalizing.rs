//! Tests pods that a kubelet runs although the engine would refuse them, and probes that cannot be
//! run.

use super::*;

#[tokio::test(start_paused = true)]
async fn raised_memory_limit_is_not_mistaken_for_a_resize() {
    let resources = json!({"limits": {"memory": "4Mi"}});
    let mut rig = Rig::new(one_container(json!({"resources": resources}))).await;
    rig.advance(5 * SECOND).await;
    assert_eq!((rig.phase().as_str(), rig.count("update")), ("Running", 0));
}

#[tokio::test(start_paused = true)]
async fn unknown_capability_is_a_warning() {
    let context = json!({"capabilities": {"add": ["NET_BIND"]}});
    let mut rig = Rig::new(one_container(json!({"securityContext": context}))).await;
    rig.advance(SECOND).await;
    assert!(rig.fake.spec("kontiki_main").unwrap().cap_add.is_empty());
    assert!(rig.messages("UnknownCapability")[0].contains("NET_BIND"));
}

#[tokio::test(start_paused = true)]
async fn probe_that_cannot_be_run_restarts_nothing() {
    let probe = json!({"exec": {"command": ["x"]}, "periodSeconds": 1, "failureThreshold": 1});
    let mut rig = Rig::new(one_container(json!({"livenessProbe": probe}))).await;
    rig.advance(2 * SECOND).await;
    let first = rig.fake.running("kontiki_main").unwrap();
    rig.fake.set_unreachable(true);
    rig.advance(5 * SECOND).await;
    rig.fake.set_unreachable(false);
    rig.advance(10 * SECOND).await;
    assert_eq!(rig.fake.running("kontiki_main"), Some(first));
    assert!(rig.messages("Unhealthy")[0].starts_with("Liveness probe errored"));
}

#[tokio::test(start_paused = true)]
async fn variable_with_a_nul_byte_is_named_but_not_quoted() {
    let env = json!([{"name": "KEY", "value": "secret\u{0}"}]);
    let mut rig = Rig::new(one_container(json!({"env": env}))).await;
    rig.advance(SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "CreateContainerConfigError");
    let message = rig.messages("Failed")[0];
    assert!(message.contains("KEY") && !message.contains("secret"));
}
