//! Tests details of statuses and events that must be the same as with a kubelet.

use super::*;

fn reason(rig: &Rig, kind: &str) -> Option<String> {
    let mut all = rig.status().conditions.unwrap().into_iter();
    all.find(|it| it.type_ == kind).unwrap().reason
}

#[tokio::test(start_paused = true)]
async fn conditions_and_containers_are_in_the_kubelets_order() {
    let mut rig = Rig::new(pod_of("Always", &["z", "y"], &["b", "a"])).await;
    let status = rig.advance(5 * SECOND).await.status();
    let kinds: Vec<_> = status.conditions.into_iter().flatten().map(|it| it.type_).collect();
    let expected = "PodReadyToStartContainers Initialized Ready ContainersReady PodScheduled";
    assert_eq!(kinds.join(" "), expected);
    let all = [status.init_container_statuses, status.container_statuses];
    let names: Vec<_> = all.into_iter().flatten().flatten().map(|it| it.name).collect();
    assert_eq!(names, ["z", "y", "a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn each_container_has_its_own_pulled_event() {
    let mut rig = Rig::new(pod_of("Always", &[], &["a", "b", "c"])).await;
    assert_eq!(rig.advance(SECOND).await.messages("Pulled").len(), 3);
}

#[tokio::test(start_paused = true)]
async fn succeeded_pod_is_initialized_because_it_has_completed() {
    let mut rig = Rig::new(pod_of("Never", &[], &["main"])).await;
    assert_eq!(reason(rig.advance(SECOND).await, "Initialized"), None);
    rig.fake.finish("kontiki_main", 0);
    assert_eq!(reason(rig.advance(SECOND).await, "Initialized").unwrap(), "PodCompleted");
    assert_eq!(rig.condition("Initialized"), "True");
}

#[tokio::test(start_paused = true)]
async fn pod_without_its_image_records_the_error_and_stays_unready_when_deleted() {
    for (container, error) in [
        (json!({"image": "no image"}), "Error: InvalidImageName"),
        (json!({"imagePullPolicy": "Never"}), "Error: ErrImageNeverPull"),
        (json!({}), "Error: ImagePullBackOff"),
    ] {
        let mut rig = Rig::new(one_container(container)).await;
        rig.fake.set_absent("img:1", true);
        rig.advance(3 * SECOND).await;
        assert!(rig.messages("Failed").contains(&error), "{error}");
        rig.delete(1);
        rig.advance(2 * SECOND).await;
        assert_eq!(rig.phase(), "Failed");
        assert_eq!(reason(&rig, "Ready").unwrap(), "ContainersNotReady");
    }
}

#[tokio::test(start_paused = true)]
async fn final_attempt_is_not_also_the_last_state() {
    let mut rig = Rig::new(pod_of("Never", &[], &["main", "other"])).await;
    rig.advance(SECOND).await.fake.finish("kontiki_main", 1);
    rig.advance(SECOND).await.stop_agent(true);
    // This is the status directly after a failed start.
    let status = &mut rig.pod["status"]["containerStatuses"][0];
    status["lastState"] = status["state"].take();
    status["state"] = json!({"waiting": {"reason": "RunContainerError"}});
    rig.start_agent().await;
    assert_eq!(rig.ended(0)["exitCode"], 1);
    assert_eq!(json!(rig.container_status(0).last_state), json!({}));
}

#[tokio::test(start_paused = true)]
async fn killing_event_says_what_follows_a_failed_probe() {
    for (policy, names, expected) in [
        ("Always", &["main"][..], "Container main failed liveness probe, will be restarted"),
        ("Never", &["main", "other"][..], "Container main failed liveness probe"),
        ("Never", &["main"][..], "Stopping container main"),
    ] {
        let mut pod = pod_of(policy, &[], names);
        pod["spec"]["containers"][0]["livenessProbe"] =
            json!({"exec": {"command": ["x"]}, "periodSeconds": 1, "failureThreshold": 1});
        let mut rig = Rig::new(pod).await;
        rig.fake.set_exec_code(1);
        assert_eq!(rig.advance(3 * SECOND).await.messages("Killing")[0], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn events_of_failed_hooks_omit_their_output() {
    let hook = json!({"exec": {"command": ["x"]}});
    let lifecycle = json!({"lifecycle": {"postStart": hook, "preStop": hook}});
    let mut rig = Rig::new(one_container(lifecycle)).await;
    rig.fake.set_exec_code(1);
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.messages("FailedPostStartHook")[0], "PostStartHook failed");
    assert_eq!(rig.messages("FailedPreStopHook")[0], "PreStopHook failed");
}

#[tokio::test(start_paused = true)]
async fn each_exit_is_counted_once_in_the_metrics() {
    let mut rig = Rig::new(pod_of("OnFailure", &["init"], &["main"])).await;
    // The second crash is followed by a back-off.
    for code in [139, 139, 0] {
        rig.advance(15 * SECOND).await;
        assert!(rig.fake.finish("kontiki_main", code));
    }
    rig.advance(SECOND).await;
    rig.stop_agent(true);
    rig.start_agent().await;
    let request = http::Request::get("/metrics").body(String::new()).unwrap();
    let body = rig.agent.streams.http_api.handle(request).await.into_body();
    let text = http_body_util::BodyExt::collect(body).await.unwrap().to_bytes();
    let lines = str::from_utf8(&text).unwrap().lines();
    let series = lines.filter_map(|line| line.strip_prefix("kubelet_terminated_containers_total"));
    assert_eq!(
        series.collect::<Vec<_>>(),
        [
            r#"{container_type="container",exit_code="0",reason="Completed"} 1"#,
            r#"{container_type="container",exit_code="139",reason="Error"} 2"#,
            r#"{container_type="init_container",exit_code="0",reason="Completed"} 1"#,
        ]
    );
}
