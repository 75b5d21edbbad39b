//! What pods that are over give back.

use super::*;

/// A running pod that has written a file into an `emptyDir`; also returns the data directory and that file.
async fn writer(test: &str) -> (Rig, PathBuf, PathBuf) {
    let folder = std::env::temp_dir().join(format!("kontiki-{test}-{}", std::process::id()));
    let mut spec = one_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}));
    spec["spec"]["restartPolicy"] = "Never".into();
    spec["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    rig.pass(SECOND).await;
    let file = folder.join("pods/u1/volumes/v/file");
    std::fs::write(&file, "written").unwrap();
    rig.pass(SECOND).await;
    assert!(file.exists() && !rig.mailbox.is_settled());
    (rig, folder, file)
}

#[tokio::test(start_paused = true)]
async fn a_finished_pod_loses_its_volumes_and_keeps_its_logs() {
    let (mut rig, folder, file) = writer("finished").await;
    rig.fake.finish("kontiki_main", 0);
    rig.pass(SECOND).await;
    assert_eq!(rig.phase(), "Succeeded");
    assert!(
        !file.exists()
            && rig
                .fake
                .names()
                .iter()
                .any(|name| name.starts_with("kontiki_main"))
    );
    std::fs::remove_dir_all(folder).unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_evicted_pod_leaves_nothing_but_its_status_also_with_the_next_agent() {
    let (mut rig, folder, file) = writer("evicted").await;
    rig.fake.set_ignores_sigterm(true);
    rig.mailbox.evict(mailbox::Eviction {
        reason: "Evicted",
        message: "The node was low on resource: ephemeral-storage.".into(),
        grace_s: 1,
    });
    rig.pass(3 * SECOND).await;
    assert!(!file.exists() && rig.fake.names().is_empty() && rig.mailbox.is_settled());
    let status = serde_json::to_value(rig.status()).unwrap();
    let ended = &status["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(
        (&ended["exitCode"], &ended["reason"]),
        (&json!(137), &json!("Error"))
    );

    rig.worker.abort();
    rig.pod["status"] = status.clone();
    rig.worker = hire(&rig.node, &rig.mailbox, &rig.pod);
    rig.pass(3 * SECOND).await;
    assert_eq!(serde_json::to_value(rig.status()).unwrap(), status);
    assert!(rig.fake.names().is_empty());
    std::fs::remove_dir_all(folder).unwrap();
}
