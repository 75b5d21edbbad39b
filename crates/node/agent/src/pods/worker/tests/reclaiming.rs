//! Reclaiming the resources of terminated pods.

use super::*;

/// A running pod that has written a file into an `emptyDir`; also returns the data directory and
/// that file.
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
