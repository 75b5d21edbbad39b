//! Tests an upgrade from an earlier release, in a cluster with running pods, volumes and backups.

use std::fs;
use std::process::Command;

use kontiki_tests::{LocalCluster, kontiki_binary, previous_binary, run_checked};
use serde_json::json;

use crate::busybox::load_busybox;
use crate::volume_backups::{deploy, in_pod, prepare_destination, turn_on_backups, volume};
use crate::workload::containers;

const DRIVER: &str =
    "{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: a.test}, spec: {}}";

/// Enables backups in the config file, because earlier releases have no `kontiki config`.
async fn turn_on_backups_in_file(cluster: &LocalCluster) {
    let (to, recipient) = prepare_destination(cluster);
    let table =
        format!("\n[backup]\nto = {to:?}\nrecipients = [{recipient:?}]\nvolumes.interval = '1d'\n");
    let config = cluster.layout.config("server-1");
    fs::write(&config, fs::read_to_string(&config).unwrap() + &table).unwrap();
    cluster.restart_server(1).await;
}

/// If `KONTIKI_PREVIOUS` is unset, the build under test serves as both the old and the new release.
#[tokio::test(flavor = "multi_thread")]
async fn pods_volumes_and_backups_outlast_an_upgrade() {
    load_busybox();
    // Use a copy of the binary, because `kontiki upgrade` may replace the installed binary.
    let folder = tempfile::tempdir().unwrap();
    let old = folder.path().join("kontiki");
    run_checked(Command::new("cp").arg(previous_binary().unwrap_or_else(kontiki_binary)).arg(&old));
    let mut cluster = LocalCluster::up_with_binary(old, 1, 1);
    let knows = |args: &[&str]| cluster.kontiki(&[args, &["--help"]].concat()).status.success();
    let has_backups = knows(&["volume", "backup"]);
    let has_upgrade = knows(&["upgrade"]);
    let kubectl = cluster.kubectl();
    let back_up = async |cluster: &LocalCluster| {
        volume(cluster, "backup default/db");
        in_pod(&kubectl, "echo later >extra").await;
    };
    if has_backups {
        turn_on_backups_in_file(&cluster).await;
    }
    deploy(&kubectl, json!({})).await;
    in_pod(&kubectl, "echo row >file").await;
    if has_backups {
        back_up(&cluster).await;
    }
    let snapshot = cluster.scratch().join("old.snapshot").display().to_string();
    cluster.run_ok(&["snapshot", "save", &snapshot]);
    let before = containers(&cluster).await;

    let old_version = cluster.run_ok(&["--version"]);
    cluster.binary = kontiki_binary();
    if has_upgrade && previous_binary().is_some() {
        kubectl.apply(&format!("---\n{DRIVER}")).await.unwrap();
        // Only an upgrade from before 0.3.0 changes what this CSIDriver does, and warns about it.
        let is_before_0_3 = old_version.contains(" 0.2.");
        let output =
            cluster.run_ok(&["upgrade", cluster.binary.to_str().unwrap(), "--no-snapshot"]);
        assert_eq!(output.contains("csidrivers/a.test"), is_before_0_3, "{output}");
    } else {
        cluster.restart_server(1).await;
        cluster.reconfigure_node("node-1", |_| {}).await;
    }
    assert_eq!(in_pod(&kubectl, "/bin/busybox cat file").await.1, "row");
    assert_eq!(containers(&cluster).await, before);

    cluster.run_ok(&["snapshot", "status", &snapshot]);
    if !has_backups {
        turn_on_backups(&cluster);
        back_up(&cluster).await;
    }
    volume(&cluster, "restore default/db --replace");
    assert_eq!(in_pod(&kubectl, "/bin/busybox cat *").await.1, "row");
}
