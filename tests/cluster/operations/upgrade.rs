//! Rolling upgrade and rollback, one replica at a time.

use std::path::Path;

use kontiki_config::STORE;
use kontiki_state::format::NEWEST;
use kontiki_tests::{LocalCluster, eventually, kontiki_binary, previous_binary};

use super::load::Load;

/// The version of the data format of a replica.
fn format(cluster: &LocalCluster) -> String {
    let store = cluster.layout.data("server-1").join(STORE);
    std::fs::read_to_string(store.join("format")).unwrap()
}

/// Restarts all replicas with `binary`, one at a time.
async fn roll(cluster: &mut LocalCluster, binary: &Path, load: &Load) {
    for id in 1..=3 {
        if cluster.leader().await == id {
            cluster.run_ok(&["member", "transfer"]);
        }
        cluster.binary = binary.to_owned();
        cluster.restart_server(id).await;
        load.wait_for_progress().await;
    }
}

/// Upgrades from `KONTIKI_PREVIOUS` to the build under test, rolls back, and upgrades again. If
/// that is unset, the build under test plays both parts, and only the golden files cover older
/// formats.
#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_and_rollback_keep_serving() {
    let new = kontiki_binary();
    let old = previous_binary().unwrap_or_else(|| new.clone());
    let mut cluster = LocalCluster::up_with_binary(old.clone(), 3, 0);
    let load = Load::start(&cluster).await;
    let first_format = format(&cluster);
    roll(&mut cluster, &new, &load).await;
    let newest = format!("{NEWEST}\n");
    eventually("the replicas have the newest format", || async {
        (format(&cluster) == newest).then_some(())
    })
    .await;
    // Once the format has changed, only restoring a snapshot can go back.
    if old == new || first_format == newest {
        roll(&mut cluster, &old, &load).await;
        roll(&mut cluster, &new, &load).await;
    }
    load.end(&cluster).await;
}
