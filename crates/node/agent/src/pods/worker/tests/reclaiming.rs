//! Tests that the resources of terminated pods are reclaimed.

use super::*;

/// Starts a pod that has written a file into an `emptyDir`. Also returns the data directory and the
/// path of that file.
async fn writer() -> (Rig, TempDir, PathBuf) {
    let dir = TempDir::new();
    let mut spec = one_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}));
    spec["spec"]["restartPolicy"] = "Never".into();
    spec["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.advance(SECOND).await;
    let file = dir.join("pods/u1/volumes/v/file");
    std::fs::write(&file, "written").unwrap();
    rig.advance(SECOND).await;
    assert!(file.exists() && !rig.mailbox.is_settled());
    (rig, dir, file)
}

#[tokio::test(start_paused = true)]
async fn finished_pod_loses_its_volumes_and_keeps_its_logs() {
    let (mut rig, _dir, file) = writer().await;
    rig.fake.finish("kontiki_main", 0);
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Succeeded");
    assert!(!file.exists());
    let names = rig.fake.names();
    assert!(names.iter().any(|name| name.starts_with("kontiki_main")));
}

#[tokio::test(start_paused = true)]
async fn evicted_pod_keeps_only_its_status_across_agent_restarts() {
    let (mut rig, _dir, file) = writer().await;
    rig.fake.set_ignores_sigterm(true);
    rig.evict("ephemeral-storage");
    rig.advance(3 * SECOND).await;
    assert!(!file.exists() && rig.fake.names().is_empty() && rig.mailbox.is_settled());
    let status = serde_json::to_value(rig.status()).unwrap();
    let ended = &status["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(ended["exitCode"], 137);
    assert_eq!(ended["reason"], "Error");

    rig.worker.abort();
    rig.pod["status"] = status.clone();
    rig.worker = start_worker(&rig.agent, &rig.mailbox, &rig.pod);
    rig.advance(3 * SECOND).await;
    assert_eq!(serde_json::to_value(rig.status()).unwrap(), status);
    assert!(rig.fake.names().is_empty());
}

#[tokio::test(start_paused = true)]
async fn large_finished_pods_hold_back_only_large_pods_of_their_namespace() {
    let job = |namespace: &str, uid: &str, bytes: usize| {
        let mut job = one_container(json!({"name": uid, "args": ["--once"]}));
        job["spec"]["restartPolicy"] = "Never".into();
        let annotations = json!({"a": "x".repeat(bytes)});
        job["metadata"] =
            json!({"name": uid, "namespace": namespace, "uid": uid, "annotations": annotations});
        job
    };
    // One huge pod uses up the share. With the API's size limit for annotations, that would take a
    // few hundred pods.
    let mut rig = Rig::new(job("red", "old", 64 << 20)).await;
    rig.advance(SECOND).await;
    let jobs = [("red", "large", 250_000), ("red", "small", 100), ("blue", "other", 250_000)];
    let _workers = jobs.map(|(namespace, uid, bytes)| {
        AbortOnDropHandle::new(start_worker(
            &rig.agent,
            &Arc::default(),
            &job(namespace, uid, bytes),
        ))
    });
    let starts = |rig: &Rig| jobs.map(|(_, uid, _)| rig.count(&format!("start kontiki_{uid}")));
    assert_eq!(starts(rig.advance(SECOND).await), [0, 1, 1]);
    assert!(rig.messages("FailedCreatePodSandBox")[0].contains("Delete some"));
    rig.mailbox.removed();
    assert_eq!(starts(rig.advance(5 * SECOND).await), [1, 1, 1]);
}
