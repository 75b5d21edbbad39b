//! Tests containers that cannot start yet, or will never start.

use super::*;

#[tokio::test(start_paused = true)]
async fn corrected_image_is_tried_at_once() {
    let mut rig = Rig::new(one_container(json!({"image": "no image"}))).await;
    rig.advance(SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "InvalidImageName");
    rig.pod["spec"]["containers"][0]["image"] = "img:1".into();
    rig.update_pod();
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Running");
}

#[tokio::test(start_paused = true)]
async fn failed_start_that_is_not_retried_is_reported_with_its_own_exit_code() {
    let main = json!({"name": "main", "image": "img:1", "args": [kontiki_runtime::fake::MISSING]});
    let mut rig = Rig::new(pod(json!({"restartPolicy": "Never", "containers": [main]}))).await;
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Failed");
    let ended = rig.ended(0);
    assert_eq!((&ended["exitCode"], &ended["reason"]), (&json!(127), &json!("ContainerCannotRun")));
}

#[tokio::test(start_paused = true)]
async fn failed_sandbox_is_retried_after_a_pause() {
    let mut rig = Rig::plain().await;
    rig.fake.set_starts_fail(true);
    // Each attempt creates and removes a container, which causes two events of the engine.
    rig.advance(20 * SECOND).await;
    let n_attempts = rig.count("create kontiki_POD");
    assert!((5..15).contains(&n_attempts), "{n_attempts}");
    rig.fake.set_starts_fail(false);
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.phase(), "Running");
}

#[tokio::test(start_paused = true)]
async fn slow_pull_does_not_block_other_containers() {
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
        rig.advance(2 * SECOND).await;
        let reported = rig.status().container_statuses.unwrap();
        assert_eq!(reported[0].ready, is_ready);
        assert_eq!(rig.waiting_reason(1).unwrap(), "ContainerCreating");
    }
    rig.delete(1);
    rig.advance(2 * SECOND).await;
    assert!(rig.worker.is_finished(), "deletion does not wait for the pull");
}

#[tokio::test(start_paused = true)]
async fn log_link_exists_as_long_as_the_container() {
    let dir = TempDir::new();
    let mut rig = Rig::over(one_container(json!({})), Some(dir.clone())).await;
    rig.advance(SECOND).await;
    let id = rig.fake.running("kontiki_main").unwrap();
    let log = dir.join(format!("log/containers/web_default_main-{id}.log"));
    assert!(log.exists());
    rig.delete(1);
    rig.advance(2 * SECOND).await;
    assert!(rig.worker.is_finished() && log.symlink_metadata().is_err());
}

#[tokio::test(start_paused = true)]
async fn waiting_container_is_terminated_with_its_pod() {
    let mut rig = Rig::plain().await;
    rig.fake.set_absent("img:1", true);
    rig.advance(SECOND).await;
    rig.evict("memory");
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Failed");
    let ended = rig.container_status(0).state.unwrap().terminated.unwrap();
    assert_eq!(ended.reason.as_deref(), Some("ContainerStatusUnknown"));
}

#[tokio::test(start_paused = true)]
async fn preloaded_image_needs_no_registry() {
    let always = json!({"imagePullPolicy": "Always"});
    let mut rig = Rig::new(one_container(always.clone())).await;
    rig.fake.set_pulls_fail(true);
    rig.advance(SECOND).await;
    assert_eq!((rig.phase().as_str(), rig.count("pull")), ("Running", 1));

    // The image is only built after several pulls have failed, when the next one has to wait for
    // long.
    let mut rig = Rig::new(one_container(always)).await;
    rig.fake.set_absent("img:1", true);
    rig.advance(60 * SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "ImagePullBackOff");
    rig.fake.set_pulls_fail(true);
    rig.fake.set_absent("img:1", false);
    rig.advance(12 * SECOND).await;
    assert_eq!(rig.phase(), "Running");
}

#[tokio::test(start_paused = true)]
async fn changed_container_resets_its_back_off() {
    let memory = |limit: &str| json!({"limits": {"memory": limit}});
    let mut rig = Rig::new(one_container(json!({"resources": memory("16Mi")}))).await;
    for _ in 0..2 {
        rig.advance(SECOND).await;
        rig.fake.finish("kontiki_main", 1);
    }
    rig.advance(SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "CrashLoopBackOff");
    for (field, value) in [("resources", memory("32Mi")), ("image", "img:2".into())] {
        rig.pod["spec"]["containers"][0][field] = value;
        rig.update_pod();
        rig.advance(SECOND).await;
        assert!(rig.fake.running("kontiki_main").is_some(), "{field}");
        rig.fake.finish("kontiki_main", 1);
        rig.advance(SECOND).await;
        assert_eq!(rig.waiting_reason(0).unwrap(), "CrashLoopBackOff");
    }
}

#[tokio::test(start_paused = true)]
async fn recreated_sandbox_records_an_event() {
    let mut rig = Rig::running().await;
    assert_eq!(rig.messages("SandboxChanged"), [] as [&str; 0]);
    rig.fake.finish("kontiki_POD", 137);
    rig.advance(3 * SECOND).await;
    let reported = "Pod sandbox changed, it will be killed and re-created.";
    assert_eq!(rig.messages("SandboxChanged"), [reported]);
    assert_eq!(rig.messages("Killing"), ["Stopping container main"]);
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.count("create kontiki_POD"), 2);
}

#[tokio::test(start_paused = true)]
async fn compose_container_is_ready_once_its_health_check_passes() {
    let mut pod = one_container(json!({}));
    let options = json!({"containers": {"main": {"healthCheck": {"command": ["x"]}}}});
    pod["metadata"]["annotations"][kontiki_pod_options::POD_ANNOTATION] =
        options.to_string().into();
    let mut rig = Rig::new(pod).await;
    rig.fake.set_exec_code(1);
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.condition("Ready"), "False");
    rig.fake.set_exec_code(0);
    rig.advance(2 * SECOND).await;
    assert_eq!(rig.condition("Ready"), "True");
}

#[tokio::test(start_paused = true)]
async fn running_init_container_is_neither_ready_nor_complete() {
    let mut pod = pod_of("Always", &["done"], &["main"]);
    let inits = pod["spec"]["initContainers"].as_array_mut().unwrap();
    inits.push(json!({"name": "busy", "image": "img:1"}));
    inits.push(json!({"name": "beside", "image": "img:1", "restartPolicy": "Always"}));
    let mut rig = Rig::new(pod).await;
    let status = rig.advance(2 * SECOND).await.status();
    let inits = status.init_container_statuses.unwrap();
    assert!(inits[1].state.as_ref().unwrap().running.is_some());
    assert_eq!([inits[0].ready, inits[1].ready], [true, false]);
    let mut conditions = status.conditions.into_iter().flatten();
    let initialized = conditions.find(|it| it.type_ == "Initialized").unwrap();
    assert_eq!(initialized.message.unwrap(), "containers with incomplete status: [busy beside]");
}

#[tokio::test(start_paused = true)]
async fn condition_says_why_the_sandbox_is_not_ready() {
    let cause = |rig: &Rig| {
        let mut all = rig.status().conditions.unwrap().into_iter();
        let condition = all.find(|it| it.type_ == "PodReadyToStartContainers").unwrap();
        condition.reason.zip(condition.message)
    };
    let mut rig = Rig::new(pod_of("Never", &[], &["main"])).await;
    rig.advance(SECOND).await;
    assert_eq!(cause(&rig), None);
    rig.fake.finish("kontiki_main", 0);
    rig.advance(SECOND).await;
    let (reason, message) = cause(&rig).unwrap();
    assert_eq!(reason, "PodSandboxNotReady");
    assert_eq!(message, "pod sandbox is not ready");
}
