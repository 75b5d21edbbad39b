//! Containers that cannot start yet, or never will.

use k8s_openapi::api::core::v1::ContainerState;

use super::*;

fn state(rig: &Rig, idx: usize) -> ContainerState {
    let mut all = rig.status().container_statuses.unwrap();
    all.remove(idx).state.unwrap()
}

fn why_it_waits(rig: &Rig, idx: usize) -> String {
    state(rig, idx).waiting.unwrap().reason.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_corrected_image_is_tried_at_once() {
    let mut rig = Rig::new(one_container(json!({"image": "no image"}))).await;
    rig.pass(SECOND).await;
    assert_eq!(why_it_waits(&rig, 0), "InvalidImageName");
    rig.pod["spec"]["containers"][0]["image"] = "img:1".into();
    let pod = serde_json::from_value(rig.pod.clone()).unwrap();
    rig.mailbox.pod(Arc::new(pod));
    rig.pass(SECOND).await;
    assert_eq!(rig.phase(), "Running");
}

#[tokio::test(start_paused = true)]
async fn a_sandbox_that_fails_is_tried_again_after_a_pause() {
    let mut rig = Rig::new(one_container(json!({}))).await;
    rig.fake.set_starts_fail(true);
    // Each attempt creates and removes a container, which causes two events of the engine.
    rig.pass(20 * SECOND).await;
    let n_attempts = rig.count("create kontiki_POD");
    assert!((5..15).contains(&n_attempts), "{n_attempts}");
    rig.fake.set_starts_fail(false);
    rig.pass(3 * SECOND).await;
    assert_eq!(rig.phase(), "Running");
}

#[tokio::test(start_paused = true)]
async fn while_an_image_is_pulled_the_other_containers_are_looked_after() {
    let probe = json!({"exec": {"command": ["x"]}, "periodSeconds": 1, "failureThreshold": 1});
    let containers = json!([
        {"name": "main", "image": "img:1", "readinessProbe": probe},
        {"name": "slow", "image": "far:1"},
    ]);
    let mut rig = Rig::new(pod(json!({ "containers": containers }))).await;
    rig.fake.set_absent("far:1", true);
    rig.fake.set_pulls_hang(true);
    for (code, is_ready) in [(0, true), (1, false)] {
        rig.fake.set_exec_code(code);
        rig.pass(2 * SECOND).await;
        let told = rig.status().container_statuses.unwrap();
        assert_eq!(told[0].ready, is_ready);
        assert_eq!(why_it_waits(&rig, 1), "ContainerCreating");
    }
    rig.delete(1);
    rig.pass(2 * SECOND).await;
    assert!(rig.worker.is_finished(), "nor does the end wait for it");
}

#[tokio::test(start_paused = true)]
async fn log_collectors_find_a_container_as_long_as_it_exists() {
    let folder = std::env::temp_dir().join(format!("kontiki-logs-{}", std::process::id()));
    let mut rig = Rig::over(one_container(json!({})), Some(folder.clone())).await;
    rig.pass(SECOND).await;
    let id = rig.fake.running("kontiki_main").unwrap();
    let log = folder.join(format!("log/containers/web_default_main-{id}.log"));
    assert!(log.exists());
    rig.delete(1);
    rig.pass(2 * SECOND).await;
    assert!(rig.worker.is_finished() && log.symlink_metadata().is_err());
    std::fs::remove_dir_all(&folder).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_container_that_never_ran_ends_with_its_pod() {
    let mut rig = Rig::new(one_container(json!({}))).await;
    rig.fake.set_absent("img:1", true);
    rig.pass(SECOND).await;
    rig.mailbox.evict(mailbox::Eviction {
        reason: "Evicted",
        message: "The node was low on resource: memory.".into(),
        grace_s: 1,
    });
    rig.pass(SECOND).await;
    assert_eq!(rig.phase(), "Failed");
    let ended = state(&rig, 0).terminated.unwrap();
    assert_eq!(ended.reason.as_deref(), Some("ContainerStatusUnknown"));
}

#[tokio::test(start_paused = true)]
async fn an_image_that_was_built_here_needs_no_registry() {
    let always = json!({"imagePullPolicy": "Always"});
    let mut rig = Rig::new(one_container(always.clone())).await;
    rig.fake.set_pulls_fail(true);
    rig.pass(SECOND).await;
    assert_eq!((rig.phase().as_str(), rig.count("pull")), ("Running", 1));

    // The image is only built after several pulls have failed, when the next one has to wait for long.
    let mut rig = Rig::new(one_container(always)).await;
    rig.fake.set_absent("img:1", true);
    rig.pass(60 * SECOND).await;
    assert_eq!(why_it_waits(&rig, 0), "ImagePullBackOff");
    rig.fake.set_pulls_fail(true);
    rig.fake.set_absent("img:1", false);
    rig.pass(12 * SECOND).await;
    assert_eq!(rig.phase(), "Running");
}

#[tokio::test(start_paused = true)]
async fn a_corrected_container_does_not_wait_for_the_back_off_of_the_old_one() {
    let memory = |limit: &str| json!({"limits": {"memory": limit}});
    let mut rig = Rig::new(one_container(json!({"resources": memory("16Mi")}))).await;
    for _ in 0..2 {
        rig.pass(SECOND).await;
        rig.fake.finish("kontiki_main", 1);
    }
    rig.pass(SECOND).await;
    assert_eq!(why_it_waits(&rig, 0), "CrashLoopBackOff");
    for (field, value) in [("resources", memory("32Mi")), ("image", "img:2".into())] {
        rig.pod["spec"]["containers"][0][field] = value;
        let pod = serde_json::from_value(rig.pod.clone()).unwrap();
        rig.mailbox.pod(Arc::new(pod));
        rig.pass(SECOND).await;
        assert!(rig.fake.running("kontiki_main").is_some(), "{field}");
        rig.fake.finish("kontiki_main", 1);
        rig.pass(SECOND).await;
        assert_eq!(why_it_waits(&rig, 0), "CrashLoopBackOff");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sandbox_that_is_made_anew_is_told() {
    let mut rig = Rig::new(one_container(json!({}))).await;
    rig.pass(SECOND).await;
    assert_eq!(rig.messages("SandboxChanged"), [] as [&str; 0]);
    rig.fake.finish("kontiki_POD", 137);
    rig.pass(3 * SECOND).await;
    let told = "Pod sandbox changed, it will be killed and re-created.";
    assert_eq!(rig.messages("SandboxChanged"), [told]);
    assert_eq!(rig.messages("Killing"), ["Stopping container main"]);
    assert_eq!(
        (rig.phase().as_str(), rig.count("create kontiki_POD")),
        ("Running", 2)
    );
}
