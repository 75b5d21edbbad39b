//! Tests sandboxes on two fake runtimes, which behave like Docker and like containerd.

use kontiki_runtime::ContainerUser;
use kontiki_runtime::labels::kubernetes;

use super::*;
use crate::pods::{Grace, remove_everything};

/// A pod on a runtime like containerd, one second after its start.
async fn on_containerd(pod: Value) -> Rig {
    let mut rig = Rig::on(Capabilities::CONTAINERD, pod, None).await;
    rig.advance(SECOND).await;
    assert_eq!(rig.fake.connected_sandboxes().len(), 1);
    rig
}

#[tokio::test(start_paused = true)]
async fn containers_have_the_labels_of_a_kubelet() {
    let rig = Rig::running().await;
    let sandbox = rig.fake.container("kontiki_POD").unwrap();
    let main = rig.fake.container("kontiki_main").unwrap();
    for (found, name, kind) in [(&sandbox, "POD", "podsandbox"), (&main, "main", "container")] {
        for (label, value) in [
            (kubernetes::POD_NAME, "web"),
            (kubernetes::POD_NAMESPACE, "default"),
            (kubernetes::POD_UID, "u1"),
            (kubernetes::CONTAINER_NAME, name),
            (kubernetes::TYPE, kind),
        ] {
            assert_eq!(found.labels[label], value);
        }
    }
    assert_eq!(main.labels[kubernetes::SANDBOX_ID], sandbox.id);
    assert_eq!(rig.fake.spec("kontiki_main").unwrap().sandbox, sandbox.id);
}

#[tokio::test(start_paused = true)]
async fn sandbox_has_the_host_ports_and_privileges_of_sidecars() {
    let mut spec = pod_of("Always", &[], &["main"]);
    spec["spec"]["initContainers"] = json!([{
        "name": "proxy", "image": "img:1", "restartPolicy": "Always",
        "ports": [{"containerPort": 53, "hostPort": 5353, "protocol": "UDP"}, {"containerPort": 80}],
        "securityContext": {"privileged": true},
    }]);
    let sandbox = on_containerd(spec).await.fake.sandbox_spec("kontiki_POD").unwrap();
    let ports = sandbox.host_ports.iter().map(|it| (it.protocol, it.host_port, it.pod_port));
    assert_eq!(ports.collect::<Vec<_>>(), [("UDP", 5353, 53)]);
    assert!(sandbox.privileged);
}

#[tokio::test(start_paused = true)]
async fn id_scheme_and_minimum_memory_depend_on_the_runtime() {
    for (runtime, scheme, memory) in [
        (Capabilities::DOCKER, "docker://", 6 << 20),
        (Capabilities::CONTAINERD, "containerd://", 4 << 20),
    ] {
        let spec = one_container(json!({"resources": {"limits": {"memory": "4Mi"}}}));
        let mut rig = Rig::on(runtime, spec, None).await;
        rig.advance(SECOND).await;
        rig.stop_agent(true);
        rig.start_agent().await;
        let main = rig.fake.container("kontiki_main").unwrap();
        assert_eq!(rig.container_status(0).container_id, Some(format!("{scheme}{}", main.id)));
        assert_eq!(main.resources.memory_bytes, Some(memory));
        assert_eq!((rig.count("start kontiki_main"), rig.count("update")), (1, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn strict_groups_reach_the_runtime_and_the_status_keeps_the_reported_user() {
    let mut pod = pod_of("Never", &[], &["main"]);
    pod["spec"]["securityContext"] = json!({"supplementalGroupsPolicy": "Strict"});
    let mut rig = Rig::on(Capabilities::CONTAINERD, pod, None).await;
    rig.fake.set_user(ContainerUser { uid: 1, gid: 2, supplemental_groups: vec![2, 3] });
    rig.advance(SECOND).await;
    assert!(rig.fake.spec("kontiki_main").unwrap().strict_groups);
    let expected = json!({"linux": {"uid": 1, "gid": 2, "supplementalGroups": [2, 3]}});
    assert_eq!(json!(rig.container_status(0).user), expected);
    rig.stop_agent(true);
    rig.fake.finish("kontiki_main", 0);
    rig.fake.prune();
    rig.start_agent().await;
    let status = rig.container_status(0);
    assert!(status.state.unwrap().terminated.is_some());
    assert_eq!(json!(status.user), expected);
}

#[tokio::test(start_paused = true)]
async fn container_of_the_previous_runtime_keeps_its_id() {
    let mut rig = Rig::running().await;
    let before = rig.container_status(0).container_id.unwrap();
    rig.stop_agent(true);
    remove_everything(&rig.agent.workers, Grace::Skip).await.unwrap();
    rig.fake.set_capabilities(Capabilities::CONTAINERD);
    rig.start_agent().await;
    let status = json!(rig.container_status(0));
    assert_eq!(status["lastState"]["terminated"]["containerID"], before);
    assert!(status["containerID"].as_str().unwrap().starts_with("containerd://"));
}

#[tokio::test(start_paused = true)]
async fn network_is_released_however_a_pod_ends() {
    let endings: [fn(&mut Rig); 4] = [
        |rig| assert!(rig.fake.finish("kontiki_main", 0)),
        |rig| assert!(rig.fake.finish("kontiki_POD", 137)),
        |rig| rig.delete(1),
        |rig| rig.evict("memory"),
    ];
    for end in endings {
        let mut rig = on_containerd(pod_of("Never", &[], &["main"])).await;
        let address = rig.agent.network.pod_network.allocate("u1").unwrap();
        end(&mut rig);
        rig.advance(5 * SECOND).await;
        assert!(rig.fake.connected_sandboxes().is_empty(), "{:?}", rig.fake.calls());
        // Addresses are handed out in turn, so only a pod that has kept its own gets the same.
        assert_ne!(rig.agent.network.pod_network.allocate("u1").unwrap(), address);
    }
    let mut rig = on_containerd(pod_of("Never", &[], &["main"])).await;
    rig.stop_agent(true);
    remove_everything(&rig.agent.workers, Grace::Skip).await.unwrap();
    assert!(rig.fake.connected_sandboxes().is_empty());
}

#[tokio::test(start_paused = true)]
async fn replaced_sandbox_is_disconnected_and_stays_for_the_previous_logs() {
    let mut rig = on_containerd(pod_of("Always", &[], &["main"])).await;
    let old = ["kontiki_POD", "kontiki_main"].map(|name| rig.fake.running(name).unwrap());
    rig.fake.finish("kontiki_POD", 137);
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.fake.connected_sandboxes(), [rig.fake.running("kontiki_POD").unwrap()]);
    rig.fake.inspect(&old[1]).await.unwrap();
    for _ in 0..2 {
        assert!(rig.fake.finish("kontiki_main", 1));
        rig.advance(30 * SECOND).await;
    }
    assert!(rig.fake.inspect(&old[0]).await.is_err(), "no container needs it any more");
}

fn with_own_users() -> Value {
    let mut spec = pod_of("OnFailure", &[], &["main"]);
    spec["spec"]["hostUsers"] = false.into();
    spec["spec"]["containers"][0]["securityContext"] = json!({"procMount": "Unmasked"});
    spec
}

#[tokio::test(start_paused = true)]
async fn pod_keeps_the_ids_of_its_user_namespace_until_it_ends() {
    let dir = TempDir::new();
    let mut rig = Rig::over(with_own_users(), Some(dir.clone())).await;
    rig.fake.set_user_namespaces(&[""]);
    rig.advance(SECOND).await;
    let ids = |rig: &Rig| rig.fake.sandbox_spec("kontiki_POD").unwrap().user_namespace.unwrap();
    let first = ids(&rig);
    assert_eq!(first.length, 65_536);
    assert!(rig.fake.spec("kontiki_main").unwrap().unmasked_proc);

    rig.stop_agent(true);
    while rig.fake.finish("", 255) {}
    rig.fake.prune();
    rig.start_agent().await;
    assert_eq!(ids(&rig), first);

    assert!(rig.fake.finish("kontiki_main", 0));
    rig.advance(3 * SECOND).await;
    assert!(!dir.join("pods/u1/userns").exists());
}

#[tokio::test(start_paused = true)]
async fn user_namespace_is_refused_if_the_handler_lacks_it() {
    let dir = TempDir::new();
    let mut rig = Rig::over(with_own_users(), Some(dir.clone())).await;
    rig.fake.set_user_namespaces(&["other"]);
    rig.advance(SECOND).await;
    let message = rig.messages("FailedCreatePodSandBox")[0];
    assert!(message.contains("the runtime does not support user namespaces"), "{message}");
    assert!(rig.fake.names().is_empty());
}

#[tokio::test(start_paused = true)]
async fn status_is_sent_again_if_the_api_lacks_an_ephemeral_container() {
    let mut rig = Rig::running().await;
    rig.pod["status"] = json!(rig.status());
    rig.pod["spec"]["ephemeralContainers"] = json!([{"name": "shell", "image": "img:1"}]);
    for _ in 0..2 {
        rig.last = None;
        rig.update_pod();
        rig.advance(SECOND).await;
        assert_eq!(rig.status().ephemeral_container_statuses.unwrap().len(), 1);
    }
}
