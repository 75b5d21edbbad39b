//! Encryption at rest in a cluster: no plaintext on disk, key rotation under load, replicas that
//! join later, missing keys.

use std::path::Path;

use kontiki_base::resources::CONFIG_MAPS;
use kontiki_consensus::{Config, Consensus, EncryptionConfig, EncryptionStatus, Retention};
use kontiki_replication::{Lane, ReplicaId};
use kontiki_state::resource_set::ResourceSet;

use crate::common::{self, Cluster, TIMEOUT};

const SHORT: Retention = Retention { snapshot_entries: 20, keep_entries: 5 };
/// Plaintext that occurs in every object that these tests write (see `common::create_with_size`).
const CANARY: &[u8] = b"\"data\":\"x";

/// Whether any file below `folder` contains `bytes`.
fn dir_contains(folder: &Path, bytes: &[u8]) -> bool {
    std::fs::read_dir(folder).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return dir_contains(&path, bytes);
        }
        // RocksDB may delete files concurrently.
        let content = std::fs::read(path).unwrap_or_default();
        content.windows(bytes.len()).any(|window| window == bytes)
    })
}

/// Waits until a replica has migrated all records to the key of `rotation`, and returns its status.
async fn wait_migrated(replica: &Consensus, rotation: u64) -> EncryptionStatus {
    let migrated = async {
        loop {
            let status = replica.encryption().await.unwrap();
            if status.is_migrated && status.rotation >= rotation {
                return status;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let migrated = tokio::time::timeout(TIMEOUT, migrated).await;
    migrated.expect("records were not migrated to the current key")
}

async fn fill(cluster: &Cluster, through: ReplicaId, names: std::ops::Range<u32>) {
    for n in names {
        cluster.write(through, &format!("c{n}")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_rotation_completes_under_writes_and_on_a_restarted_replica() {
    let mut cluster = Cluster::with(3, SHORT).await;
    fill(&cluster, 1, 0..50).await;
    let mut before = Vec::new();
    for replica in cluster.running() {
        before.push(wait_migrated(replica, 0).await.keys[0].id);
    }
    assert!(before[0] != before[1] && before[1] != before[2], "each replica must have its own key");
    let away = cluster.follower().await;
    cluster.stop(away).await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.get(leader).rotate_keys().await.unwrap(), 1);
    fill(&cluster, leader, 50..120).await;
    for replica in cluster.running() {
        let status = wait_migrated(replica, 1).await;
        assert_eq!(status.keys.len(), 1, "the old key must be deleted");
        assert!(!before.contains(&status.keys[0].id));
        assert_eq!(status.objects.encrypted.get(&status.keys[0].id), Some(&120));
        assert!(status.entries.encrypted.keys().eq([&status.keys[0].id]));
    }
    cluster.launch(away).await;
    cluster.read(away).await;
    let status = wait_migrated(cluster.get(away), 1).await;
    assert!(!before.contains(&status.keys[0].id));
    assert_eq!(status.objects.encrypted, [(status.keys[0].id, 120)].into());
    cluster.assert_equal().await;
    assert!(!dir_contains(cluster.root.path(), CANARY), "found plaintext on disk");
    // Restart all replicas, so that they decrypt what is on their disks.
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.launch(id).await;
    }
    cluster.read(1).await;
    assert!(cluster.contains(1, "c119"));
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_receiver_discards_the_senders_keys() {
    let mut cluster = Cluster::with(1, SHORT).await;
    fill(&cluster, 1, 0..60).await;
    cluster.get(1).rotate_keys().await.unwrap();
    let sender = wait_migrated(cluster.get(1), 1).await.keys[0].id;
    cluster.get(1).trigger_snapshot().await;
    cluster.purge_log(1).await;
    cluster.launch(2).await;
    cluster.get(1).add_learner(cluster.member(2)).await.unwrap();
    cluster.wait_for_snapshot(2, 1).await;
    let status = wait_migrated(cluster.get(2), 1).await;
    assert!(status.keys.len() == 1 && status.keys[0].id != sender);
    cluster.stop(2).await;
    cluster.launch(2).await;
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encryption_can_be_enabled_and_disabled_on_existing_data() {
    let mut cluster = Cluster::with(1, SHORT).await;
    let with = |cluster: &Cluster, resources| {
        let encryption = EncryptionConfig { resources, ..cluster.encryption_config(1) };
        Config { encryption, ..cluster.config(1) }
    };
    for (resources, n, readable) in [
        (ResourceSet::NONE, 30, true),
        (ResourceSet::from_names(["configmaps"]), 60, false),
        (ResourceSet::NONE, 90, true),
    ] {
        cluster.stop(1).await;
        let replica = Consensus::start(with(&cluster, resources)).await.unwrap();
        cluster.join(1, replica);
        cluster.read(1).await;
        fill(&cluster, 1, n - 30..n).await;
        wait_migrated(cluster.get(1), 0).await;
        cluster.get(1).store().validate().unwrap();
        assert_eq!(cluster.get(1).store().snapshot().count(CONFIG_MAPS), n as usize);
        assert_eq!(dir_contains(&cluster.dir(1), CANARY), readable, "after {n}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_entries_are_encrypted_once_their_resource_is() {
    const SIZE_BYTES: usize = 256 << 10;
    let mut cluster = Cluster::start(1).await;
    cluster.stop(1).await;
    let mut config = cluster.config(1);
    config.encryption.resources = ResourceSet::NONE;
    cluster.join(1, Consensus::start(config).await.unwrap());
    cluster.read(1).await;
    let replica = cluster.get(cluster.leader().await);
    replica.offer_newest_format();
    replica.raise_format().await.unwrap();
    wait_migrated(replica, 0).await;
    let large = common::create_with_size("large", SIZE_BYTES);
    replica.propose(large, Lane::User).await.unwrap();
    let expanded = [b'x'; 1024];
    assert!(!dir_contains(&cluster.dir(1).join("log"), &expanded));
    assert!(replica.encryption().await.unwrap().entries.encrypted.is_empty());

    cluster.stop(1).await;
    cluster.launch(1).await;
    cluster.read(1).await;
    wait_migrated(cluster.get(1), 0).await;
    let status = cluster.get(1).encryption().await.unwrap();
    assert_eq!(status.entries.encrypted, [(status.keys[0].id, 1)].into());
    assert!(cluster.contains(1, "large"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_or_wrong_key_fails_the_start_and_is_named() {
    let mut cluster = Cluster::start(1).await;
    fill(&cluster, 1, 0..3).await;
    let id = cluster.get(1).encryption().await.unwrap().keys[0].id.to_string();
    cluster.stop(1).await;
    let keyring = cluster.encryption_config(1).keyring;
    let good = std::fs::read_to_string(&keyring).unwrap();
    let refused = async || {
        let started = Consensus::start(cluster.config(1)).await;
        let error = started.err().unwrap().to_string();
        assert!(error.contains(&id) && error.lines().count() == 1, "{error}");
        error
    };
    std::fs::remove_file(&keyring).unwrap();
    let error = refused().await;
    assert!(error.contains(&keyring.display().to_string()), "{error}");
    assert!(!keyring.exists(), "a missing keyring must not be replaced");
    let secret = good.rsplit(' ').nth(1).unwrap();
    let zero = "0".repeat(secret.len());
    std::fs::write(&keyring, good.replace(secret, &zero)).unwrap();
    let error = refused().await;
    assert!(error.contains("not that of key") && !error.contains(&zero), "{error}");
    std::fs::write(&keyring, &good).unwrap();
    cluster.launch(1).await;
    cluster.read(1).await;
}
