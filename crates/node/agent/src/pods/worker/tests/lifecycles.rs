//! Tests that containers with a Docker lifecycle stop, start and restart as under Docker.

use kontiki_pod_options::{
    DESCRIBE_IMAGE_ANNOTATION, IMAGE_DESCRIBED, LIFECYCLE_ANNOTATION, POD_ANNOTATION,
};

use super::restarts::with_files;
use super::*;
use crate::Grace;
use crate::pods::remove_everything;

/// The pod of a Compose service, with the given Kubernetes restart policy and Docker lifecycle.
fn service(policy: &str, lifecycle: Value) -> Value {
    let mut pod = pod_of(policy, &[], &["main"]);
    pod["metadata"]["annotations"] = json!({
        POD_ANNOTATION: json!({"service": "web"}).to_string(),
        LIFECYCLE_ANNOTATION: json!({"main": lifecycle}).to_string(),
    });
    pod["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "r1"}]);
    pod
}

async fn request(rig: &mut Rig, lifecycle: Value) {
    rig.pod["metadata"]["annotations"][LIFECYCLE_ANNOTATION] =
        json!({"main": lifecycle}).to_string().into();
    rig.update_pod();
    rig.advance(3 * SECOND).await;
}

async fn restart_node(rig: &mut Rig) {
    rig.mailbox.halt();
    rig.advance(SECOND).await;
    rig.stop_agent(true);
    remove_everything(&Arc::clone(&rig.agent.workers), Grace::Honour).await.unwrap();
    rig.start_agent().await;
}

fn last_code(rig: &Rig) -> i32 {
    rig.container_status(0).last_state.unwrap().terminated.unwrap().exit_code
}

#[tokio::test(start_paused = true)]
async fn stopped_service_keeps_its_pod_and_on_docker_its_container() {
    for runtime in [Capabilities::DOCKER, Capabilities::CONTAINERD] {
        for policy in ["Always", "Never"] {
            let mut rig = Rig::on(runtime, service(policy, json!({})), None).await;
            rig.advance(SECOND).await;
            let first = rig.container_status(0).container_id;
            let address = rig.status().pod_ip;
            rig.fake.set_ignores_sigterm(true);
            request(&mut rig, json!({"stopped": true, "timeoutSeconds": 1})).await;
            assert_eq!(rig.waiting_reason(0).unwrap(), "Stopped");
            assert_eq!((rig.phase().as_str(), last_code(&rig)), ("Running", 137));
            let ready = rig.status().conditions.unwrap().into_iter().find(|it| it.type_ == "Ready");
            assert_eq!(ready.unwrap().reason.unwrap(), "ContainersStopped");

            for generation in [1, 2] {
                request(&mut rig, json!({"generation": generation, "timeoutSeconds": 1})).await;
                let status = rig.container_status(0);
                assert_eq!((status.ready, status.restart_count), (true, generation));
                assert_eq!(status.container_id == first, runtime.restarts_containers);
                assert_eq!(rig.status().pod_ip, address);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn changed_image_replaces_a_service_that_does_not_restart() {
    let mut rig = Rig::new(service("Always", json!({}))).await;
    rig.advance(SECOND).await;
    rig.pod["spec"]["containers"][0]["image"] = "img:2".into();
    rig.update_pod();
    rig.advance(SECOND).await;
    let status = rig.container_status(0);
    assert_eq!((status.ready, status.image.as_str()), (true, "img:2"));
}

#[tokio::test(start_paused = true)]
async fn new_agent_keeps_a_container_whose_status_describes_an_earlier_run() {
    let (mut rig, _dir) = with_files(service("Always", json!({}))).await;
    request(&mut rig, json!({"stopped": true})).await;
    rig.pod["status"] = json!(rig.status());
    request(&mut rig, json!({"generation": 1})).await;
    rig.stop_agent(false);
    rig.start_agent().await;
    assert!(rig.container_status(0).ready);
    assert_eq!((rig.count("start kontiki_main"), rig.count("SIGKILL")), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn service_without_a_policy_outlasts_its_node_but_not_its_own_exit() {
    let (mut rig, _dir) = with_files(service("Always", json!({}))).await;
    let address = rig.status().pod_ip;
    restart_node(&mut rig).await;
    assert!(rig.container_status(0).ready);
    assert_eq!(rig.status().pod_ip, address);

    rig.fake.finish("kontiki_main", 3);
    rig.advance(30 * SECOND).await;
    restart_node(&mut rig).await;
    assert_eq!((rig.waiting_reason(0).unwrap().as_str(), last_code(&rig)), ("Exited", 3));
    assert_eq!(rig.count("start kontiki_main"), 2);
    request(&mut rig, json!({"generation": 1})).await;
    assert!(rig.container_status(0).ready);
}

#[tokio::test(start_paused = true)]
async fn failed_task_is_retried_after_dockers_delays_until_its_limit() {
    let lifecycle = json!({"restart": "on-failure", "maxRetries": 5});
    let mut rig = Rig::new(service("Never", lifecycle)).await;
    rig.advance(SECOND).await;
    for delay_ms in [100, 200, 400, 800, 1600] {
        assert!(rig.fake.finish("kontiki_main", 3));
        rig.advance(Duration::from_millis(delay_ms - 50)).await;
        assert!(rig.fake.running("kontiki_main").is_none(), "{delay_ms}");
        rig.advance(Duration::from_millis(200)).await;
    }
    assert!(rig.fake.finish("kontiki_main", 3));
    rig.advance(30 * SECOND).await;
    assert_eq!((rig.phase().as_str(), rig.count("start kontiki_main")), ("Failed", 6));
    assert_eq!(rig.ended(0)["exitCode"], 3);
}

#[tokio::test(start_paused = true)]
async fn successor_waits_for_the_address_of_its_predecessor() {
    let mut rig = Rig::new(service("Always", json!({}))).await;
    rig.advance(SECOND).await;
    let address = rig.status().pod_ip;
    let mut successor = rig.pod.clone();
    successor["metadata"]["uid"] = "u2".into();
    rig.fake.set_ignores_sigterm(true);
    rig.delete(5);
    rig.advance(SECOND).await;
    let _worker = AbortOnDropHandle::new(start_worker(&rig.agent, &Arc::default(), &successor));
    rig.advance(10 * SECOND).await;
    assert_eq!(rig.last.as_ref().unwrap().uid, "u2");
    assert_eq!((rig.phase().as_str(), rig.status().pod_ip), ("Running", address));
}

#[tokio::test(start_paused = true)]
async fn unknown_lifecycle_option_is_reported() {
    let mut rig = Rig::new(service("Always", json!({"later": true}))).await;
    rig.advance(SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "CreateContainerConfigError");
}

#[tokio::test(start_paused = true)]
async fn container_that_fails_to_start_again_is_kept_and_retried() {
    let mut rig = Rig::new(service("Always", json!({}))).await;
    rig.advance(SECOND).await;
    let first = rig.fake.running("kontiki_main").unwrap();
    request(&mut rig, json!({"stopped": true})).await;
    rig.fake.set_starts_fail(true);
    request(&mut rig, json!({"generation": 1})).await;
    rig.advance(60 * SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "RunContainerError");
    rig.fake.set_starts_fail(false);
    rig.advance(10 * SECOND).await;
    assert_eq!(rig.fake.running("kontiki_main"), Some(first));
    assert_eq!((rig.count("create kontiki_main"), rig.container_status(0).restart_count), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn evicted_task_has_failed_even_if_it_exits_cleanly() {
    for (policy, phase) in [("Never", "Failed"), ("OnFailure", "Failed"), ("Always", "Succeeded")] {
        let mut rig = Rig::new(service(policy, json!({}))).await;
        rig.advance(SECOND).await;
        rig.fake.set_ignores_sigterm(true);
        rig.delete(30);
        rig.advance(SECOND).await;
        assert!(rig.fake.finish("kontiki_main", 0));
        rig.advance(3 * SECOND).await;
        assert_eq!(rig.phase(), phase, "{policy}");
    }
}

#[tokio::test(start_paused = true)]
async fn image_is_described_instead_of_run() {
    let mut pod = pod_of("Never", &[], &["main"]);
    pod["metadata"]["annotations"] = json!({DESCRIBE_IMAGE_ANNOTATION: "true"});
    let mut rig = Rig::new(pod).await;
    rig.advance(10 * SECOND).await;
    let waiting = rig.container_status(0).state.unwrap().waiting.unwrap();
    assert_eq!(waiting.reason.unwrap(), IMAGE_DESCRIBED);
    assert_eq!(waiting.message.unwrap(), "[]");
    assert_eq!(rig.count("create kontiki_main"), 0);
}
