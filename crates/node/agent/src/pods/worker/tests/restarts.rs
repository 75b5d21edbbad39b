//! Tests restarts of the agent, with and without each of these: the engine's containers, a
//! checkpoint, and a current status.

use kontiki_agent_core::cache::ChangedResources;
use kontiki_base::resources;
use kontiki_runtime::labels;

use super::*;
use crate::pods::{Grace, PodManager, remove_everything};

/// A pod on a node that writes checkpoints, one second after its start.
pub(super) async fn with_files(spec: Value) -> (Rig, TempDir) {
    let dir = TempDir::new();
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.advance(SECOND).await;
    (rig, dir)
}

fn lose_all_containers(rig: &Rig) {
    while rig.fake.finish("", 255) {}
    rig.fake.prune();
}

/// Assigns exactly these pods.
pub(super) fn assign(rig: &Rig, pods: &PodManager, assigned: &[&Value]) {
    let change = |pod: &&Value| {
        let text = |field: &str| pod["metadata"][field].as_str().unwrap();
        testing::change(resources::PODS, "default", text("name"), text("uid"), pod)
    };
    let changes = assigned.iter().map(change).collect();
    rig.agent.cache.apply(true, changes);
    pods.assigned(ChangedResources { pods: true, ..ChangedResources::default() });
}

#[tokio::test(start_paused = true)]
async fn checkpoint_or_status_alone_keeps_a_container_from_running_twice() {
    for (has_checkpoint, was_delivered) in [(true, false), (false, true), (true, true)] {
        let (mut rig, dir) = with_files(pod_of("Never", &["init"], &["a", "b"])).await;
        std::fs::write(dir.join("pods/u1/containers/a/0"), "no space").unwrap();
        rig.fake.finish("kontiki_a", 3);
        rig.advance(SECOND).await;
        let before = rig.status();
        let n_starts = rig.count("start");
        rig.stop_agent(was_delivered);
        lose_all_containers(&rig);
        std::fs::remove_dir_all(dir.join("pods")).unwrap();
        if !has_checkpoint {
            std::fs::remove_dir_all(dir.join("checkpoints")).unwrap();
        }
        rig.start_agent().await;
        assert_eq!(rig.count("start"), n_starts);
        let after = rig.status();
        assert_eq!(after.phase.as_deref(), Some("Failed"));
        assert_eq!(after.start_time, before.start_time);
        assert_eq!(after.init_container_statuses, before.init_container_statuses);
        let finished = &before.container_statuses.unwrap()[0];
        assert_eq!(rig.container_status(0), *finished);
        assert_eq!(rig.ended(0)["message"], "no space");
        assert_eq!(rig.ended(1)["reason"], "ContainerStatusUnknown");
    }
}

#[tokio::test(start_paused = true)]
async fn new_sandbox_runs_init_containers_and_sidecars_but_no_completed_container() {
    let mut spec = pod_of("OnFailure", &["init", "beside"], &["done", "busy"]);
    spec["spec"]["initContainers"][1] =
        json!({"name": "beside", "image": "img:1", "restartPolicy": "Always"});
    let (mut rig, _dir) = with_files(spec).await;
    rig.fake.finish("kontiki_done", 0);
    rig.advance(SECOND).await;
    rig.stop_agent(true);
    lose_all_containers(&rig);
    rig.start_agent().await;
    let starts = |name| rig.count(&format!("start kontiki_{name}"));
    assert_eq!(["init", "beside", "done", "busy"].map(starts), [2, 2, 1, 2]);
    assert_eq!(rig.ended(0)["exitCode"], 0);
    assert_eq!(rig.container_status(1).restart_count, 1);
    assert_eq!(rig.phase(), "Running");
}

#[tokio::test(start_paused = true)]
async fn removing_all_containers_records_the_latest_exits() {
    let (mut rig, _dir) = with_files(pod_of("OnFailure", &[], &["main"])).await;
    rig.stop_agent(true);
    rig.fake.finish("kontiki_main", 0);
    remove_everything(&rig.agent.workers, Grace::Honour).await.unwrap();
    rig.start_agent().await;
    assert_eq!(rig.phase(), "Succeeded");
    assert_eq!(rig.count("start kontiki_main"), 1);
}

#[tokio::test(start_paused = true)]
async fn finished_pod_keeps_its_status_without_containers() {
    let mut rig = Rig::new(pod_of("Never", &[], &["main"])).await;
    rig.advance(SECOND).await;
    rig.fake.finish("kontiki_main", 3);
    rig.advance(SECOND).await;
    let before = rig.status();
    rig.stop_agent(true);
    rig.fake.prune();
    rig.start_agent().await;
    assert_eq!(rig.status(), before);
}

#[tokio::test(start_paused = true)]
async fn eviction_outlasts_the_agent() {
    // The agent stops during the grace period, or after it has removed the pod's containers.
    for wait in [SECOND / 4, 3 * SECOND] {
        let (mut rig, _dir) = with_files(one_container(json!({}))).await;
        rig.fake.set_ignores_sigterm(true);
        rig.evict("memory");
        rig.advance(wait).await;
        rig.stop_agent(false);
        rig.start_agent().await;
        assert_eq!(rig.phase(), "Failed");
        assert_eq!(rig.status().reason.unwrap(), "Evicted");
        assert_eq!(rig.condition("DisruptionTarget"), "True");
        assert_eq!(rig.ended(0)["reason"], "Error");
        assert_eq!(rig.count("start kontiki_main"), 1);
        assert!(rig.fake.names().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn deadline_outlasts_the_agent_but_spares_a_pod_that_has_finished() {
    for (has_finished, phase) in [(false, "Failed"), (true, "Succeeded")] {
        let mut spec = pod_of("OnFailure", &[], &["main"]);
        spec["spec"]["activeDeadlineSeconds"] = 10.into();
        let (mut rig, _dir) = with_files(spec).await;
        rig.stop_agent(false);
        if has_finished {
            rig.fake.finish("kontiki_main", 0);
        }
        rig.advance(10 * SECOND).await;
        rig.start_agent().await;
        assert_eq!(rig.phase(), phase);
        assert_eq!(rig.count("start kontiki_main"), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn admission_is_decided_once_and_checkpoints_go_with_their_pods() {
    let requesting = |name: &str| {
        let mut pod = one_container(json!({"resources": {"requests": {"cpu": "1500m"}}}));
        pod["metadata"] = json!({"name": name, "namespace": "default", "uid": name});
        pod
    };
    let admitted = requesting("b");
    let rejected = requesting("a");
    let (mut rig, dir) = with_files(one_container(json!({}))).await;
    rig.stop_agent(false);
    let pods = PodManager::new(Arc::clone(&rig.agent.workers));
    assign(&rig, &pods, &[&admitted]);
    assign(&rig, &pods, &[&admitted, &rejected]);
    rig.advance(SECOND).await;
    drop(pods);
    rig.agent.workers.admitter.release("b");

    // No status has reached the API, and the node has room for the rejected pod now.
    let pods = PodManager::new(Arc::clone(&rig.agent.workers));
    let _events =
        AbortOnDropHandle::new(spawn(TaskKind::Agent, Arc::clone(&pods).forward_engine_events()));
    rig.last = None;
    assign(&rig, &pods, &[&rejected]);
    rig.advance(SECOND).await;
    assert_eq!(rig.status().reason.unwrap(), "OutOfcpu");
    assert_eq!(rig.count("create kontiki_main_a"), 0);

    assign(&rig, &pods, &[]);
    pods.sweep().await.unwrap();
    rig.advance(3 * SECOND).await;
    assert_eq!(kontiki_agent_core::files::list(&dir.join("checkpoints")).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn only_containers_that_run_once_need_a_checkpoint_to_start() {
    for (policy, n_starts) in [("Never", 0), ("Always", 1)] {
        let dir = TempDir::new();
        std::fs::write(dir.join("checkpoints"), "not a directory").unwrap();
        let mut rig = Rig::over(pod_of(policy, &[], &["main"]), Some(dir.clone())).await;
        rig.advance(SECOND).await;
        assert_eq!(rig.count("start kontiki_main"), n_starts);
        std::fs::remove_file(dir.join("checkpoints")).unwrap();
        rig.advance(6 * SECOND).await;
        assert_eq!(rig.count("start kontiki_main"), 1);
        assert_eq!(rig.container_status(0).restart_count, 0);
        assert!(dir.join("checkpoints/u1.json").exists());
    }
}

#[tokio::test(start_paused = true)]
async fn containers_of_an_older_agent_are_adopted() {
    let mut rig = Rig::new(pod_of("Always", &["init"], &["main"])).await;
    rig.advance(SECOND).await;
    rig.stop_agent(false);
    for name in ["kontiki_init", "kontiki_main"] {
        let mut spec = rig.fake.spec(name).unwrap();
        let id = rig.fake.inspect(&spec.name).await.unwrap().id;
        rig.fake.remove(&id).await.unwrap();
        spec.labels.remove(labels::SANDBOX).unwrap();
        let id = rig.fake.create(&spec).await.unwrap();
        rig.fake.start(&id).await.unwrap();
    }
    rig.advance(SECOND).await;
    let calls = rig.fake.calls();
    rig.start_agent().await;
    assert_eq!(rig.fake.calls(), calls);
    assert_eq!(rig.condition("Ready"), "True");
}

#[tokio::test(start_paused = true)]
async fn pod_waits_quietly_for_the_network_of_a_starting_agent() {
    let mut rig = Rig::running().await;
    rig.stop_agent(true);
    lose_all_containers(&rig);
    let node = testing::node_info(Arc::clone(&rig.agent.node.clock), None);
    rig.agent = testing::components(node, &rig.fake, Hollow::default());
    rig.start_agent().await;
    assert!(rig.messages("FailedCreatePodSandBox").is_empty());
    rig.advance(40 * SECOND).await;
    assert!(rig.messages("FailedCreatePodSandBox")[0].contains("not configured"));
}

/// The sandbox of a pod that CNI plugins have connected has no label with its address.
#[tokio::test(start_paused = true)]
async fn probes_need_the_pods_address_and_take_it_from_its_status() {
    let probe = json!({"readinessProbe": {"exec": {"command": ["true"]}}});
    let mut rig = Rig::new(one_container(probe)).await;
    rig.advance(SECOND).await;
    rig.stop_agent(true);
    for expected in ["10.244.1.2", ""] {
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(rig.pod.clone()).unwrap());
        let mut worker = Worker::new(Arc::clone(&rig.agent.workers), Arc::default(), pod);
        worker.run_probes();
        assert_eq!(worker.addresses.pod_ip_text(), expected);
        assert_eq!(worker.probes.is_empty(), expected.is_empty());
        rig.pod["status"]["podIP"] = Value::Null;
    }
}

#[tokio::test(start_paused = true)]
async fn pod_that_waits_for_its_devices_again_is_not_ready() {
    let limits = json!({"resources": {"limits": {"example.com/gpu": "1"}}});
    let (mut rig, dir) = with_files(one_container(limits)).await;
    assert_eq!(rig.condition("Ready"), "True");
    rig.stop_agent(true);
    lose_all_containers(&rig);
    let resources = r#"{"version":1,"items":["example.com/gpu"]}"#;
    std::fs::write(dir.join("device-plugins.json"), resources).unwrap();
    let node = testing::node_info(Arc::clone(&rig.agent.node.clock), Some(dir.clone()));
    rig.agent = testing::components(node, &rig.fake, Hollow::default());
    rig.start_agent().await;
    assert!(!rig.messages("FailedAllocateDevices").is_empty());
    assert_eq!(rig.condition("Ready"), "False");
}
