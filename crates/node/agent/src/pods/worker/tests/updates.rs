//! Tests changes to the spec of a running pod, other than in-place resizes.

use super::restarts::with_files;
use super::*;

fn set_image(rig: &mut Rig, list: &str, image: &str) {
    rig.pod["spec"][list][0]["image"] = image.into();
    rig.update_pod();
}

#[tokio::test(start_paused = true)]
async fn changed_image_is_started_whatever_the_restart_policy() {
    let rule = json!({"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}});
    for (policy, container) in [
        ("Always", json!({})),
        ("OnFailure", json!({})),
        ("Never", json!({})),
        ("Always", json!({"restartPolicy": "Never"})),
        ("Never", json!({"restartPolicy": "Never", "restartPolicyRules": [rule]})),
    ] {
        let mut spec = one_container(container);
        spec["spec"]["restartPolicy"] = policy.into();
        let mut rig = Rig::new(spec).await;
        rig.advance(SECOND).await;
        set_image(&mut rig, "containers", "img:2");
        rig.advance(SECOND).await;
        let status = rig.container_status(0);
        assert!(status.ready, "{}", rig.pod);
        assert_eq!((status.image.as_str(), status.restart_count), ("img:2", 1));
        assert!(status.last_state.unwrap().terminated.is_some());
        let message = "Container main definition changed, will be restarted";
        assert_eq!(rig.messages("Killing"), [message]);
    }
}

/// Tekton relies on this behaviour: it stops the sidecars of a task by changing their images.
#[tokio::test(start_paused = true)]
async fn pod_that_never_restarts_ends_with_the_result_of_the_new_image() {
    let mut rig = Rig::new(pod_of("Never", &[], &["main"])).await;
    rig.advance(SECOND).await;
    set_image(&mut rig, "containers", "img:2");
    rig.advance(SECOND).await;
    assert!(rig.fake.finish("kontiki_main", 0));
    rig.advance(60 * SECOND).await;
    assert_eq!(rig.phase(), "Succeeded");
    assert_eq!(rig.count("start kontiki_main"), 2);

    set_image(&mut rig, "containers", "img:3");
    rig.advance(SECOND).await;
    assert_eq!(rig.count("start kontiki_main"), 2, "only running containers are replaced");
    assert_eq!(rig.container_status(0).image, "img:2");
}

#[tokio::test(start_paused = true)]
async fn replaced_container_waits_for_its_image_until_the_pod_is_deleted() {
    let mut rig = Rig::new(pod_of("Never", &[], &["main"])).await;
    rig.advance(SECOND).await;
    rig.fake.set_absent("img:2", true);
    rig.fake.set_pulls_hang(true);
    set_image(&mut rig, "containers", "img:2");
    rig.advance(5 * SECOND).await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.waiting_reason(0).unwrap(), "ContainerCreating");
    assert_eq!(rig.container_status(0).image, "img:1");
    rig.delete(1);
    rig.advance(SECOND).await;
    assert!(rig.ended(0)["finishedAt"].is_string());
    assert_eq!(rig.count("start kontiki_main"), 1);
}

#[tokio::test(start_paused = true)]
async fn restart_policy_decides_after_the_new_image_has_failed_to_start() {
    for (policy, phase) in [("Never", "Failed"), ("OnFailure", "Running")] {
        let mut spec = pod_of(policy, &[], &["main"]);
        spec["spec"]["terminationGracePeriodSeconds"] = 2.into();
        let mut rig = Rig::new(spec).await;
        rig.advance(SECOND).await;
        rig.fake.set_ignores_sigterm(true);
        rig.fake.set_absent("img:2", true);
        set_image(&mut rig, "containers", "img:2");
        rig.advance(6 * SECOND).await;
        assert_eq!((rig.phase().as_str(), rig.count("pull")), (phase, 1));
        if policy == "Never" {
            assert_eq!(rig.ended(0)["reason"], "Error");
        } else {
            assert_eq!(rig.waiting_reason(0).unwrap(), "ImagePullBackOff");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_container_gets_two_seconds_without_a_grace_period() {
    let mut spec = pod_of("Never", &[], &["main"]);
    spec["spec"]["terminationGracePeriodSeconds"] = 0.into();
    let mut rig = Rig::new(spec).await;
    rig.advance(SECOND).await;
    rig.fake.set_ignores_sigterm(true);
    set_image(&mut rig, "containers", "img:2");
    rig.advance(SECOND).await;
    assert_eq!((rig.count("SIGTERM"), rig.count("SIGKILL")), (1, 0));
    rig.advance(2 * SECOND).await;
    assert_eq!(rig.count("start kontiki_main"), 2);
}

#[tokio::test(start_paused = true)]
async fn replacement_outlasts_the_agent() {
    let (mut rig, _dir) = with_files(pod_of("Never", &[], &["main"])).await;
    rig.fake.set_ignores_sigterm(true);
    set_image(&mut rig, "containers", "img:2");
    rig.advance(SECOND).await;
    assert_eq!(rig.container_status(0).image, "img:1");
    rig.stop_agent(true);
    rig.fake.finish("kontiki_main", 143);
    rig.start_agent().await;
    assert_eq!(rig.condition("Ready"), "True");
    assert_eq!(rig.container_status(0).image, "img:2");
}

#[tokio::test(start_paused = true)]
async fn init_container_keeps_its_image_until_it_has_exited() {
    let mut spec = pod_of("OnFailure", &["init"], &["main"]);
    spec["spec"]["initContainers"][0]["args"] = json!([]);
    let mut rig = Rig::new(spec).await;
    rig.advance(SECOND).await;
    set_image(&mut rig, "initContainers", "img:2");
    let image = |rig: &Rig| rig.status().init_container_statuses.unwrap()[0].image.clone();
    rig.advance(5 * SECOND).await;
    assert!(rig.messages("Killing").is_empty());
    assert_eq!(image(&rig), "img:1");
    rig.fake.finish("kontiki_init", 1);
    rig.advance(SECOND).await;
    assert_eq!(image(&rig), "img:2");
}

#[tokio::test(start_paused = true)]
async fn sidecar_is_replaced_after_its_startup_probe_has_succeeded() {
    let probe = json!({"exec": {"command": ["x"]}, "periodSeconds": 1, "failureThreshold": 100});
    let mut spec = pod_of("Never", &[], &["main"]);
    spec["spec"]["initContainers"] = json!([
        {"name": "proxy", "image": "img:1", "restartPolicy": "Always", "startupProbe": probe},
    ]);
    let mut rig = Rig::new(spec).await;
    rig.fake.set_exec_code(1);
    rig.advance(SECOND).await;
    set_image(&mut rig, "initContainers", "img:2");
    rig.advance(3 * SECOND).await;
    assert!(rig.messages("Killing").is_empty());
    assert_eq!(rig.condition("Initialized"), "False");
    rig.fake.set_exec_code(0);
    rig.advance(5 * SECOND).await;
    assert_eq!(rig.messages("Killing"), ["Init container proxy definition changed"]);
    assert_eq!((rig.count("start kontiki_proxy"), rig.count("start kontiki_main")), (2, 1));
    assert_eq!(rig.condition("Ready"), "True");
}

#[tokio::test(start_paused = true)]
async fn resize_policy_restarts_a_container_that_never_restarts_otherwise() {
    for list in ["limits", "requests"] {
        let mut rig = Rig::new(one_container(json!({
            "restartPolicy": "Never",
            "resources": {"limits": {"memory": "64Mi"}, "requests": {"memory": "32Mi"}},
            "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}],
        })))
        .await;
        rig.advance(SECOND).await;
        rig.pod["spec"]["containers"][0]["resources"][list]["memory"] = "48Mi".into();
        rig.update_pod();
        rig.advance(SECOND).await;
        let status = rig.container_status(0);
        assert_eq!((status.ready, status.restart_count), (true, 1), "{list}");
        assert_eq!(rig.messages("Killing"), ["Container main resize requires restart"]);
        assert_eq!(rig.messages("ResizeCompleted").len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn added_deadline_counts_from_the_start_of_the_pod() {
    let mut rig = Rig::running().await;
    rig.advance(20 * SECOND).await;
    rig.pod["spec"]["activeDeadlineSeconds"] = 25.into();
    rig.update_pod();
    rig.advance(2 * SECOND).await;
    assert_eq!(rig.phase(), "Running");
    rig.advance(4 * SECOND).await;
    assert_eq!(rig.status().reason.unwrap(), "DeadlineExceeded");
}
