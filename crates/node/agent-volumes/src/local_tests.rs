//! Tests of mounting local volumes that exceed their sizes, are superseded, or cannot be read.

use std::fs;

use kontiki_agent_core::resources::Threshold;
use kontiki_apimachinery::volumes::LOCAL_PATH;
use kontiki_base::clock::{ManualClock, SharedClock};
use kontiki_base::resources::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use kontiki_volume_copies::{CHOICE, Choice, LIST_CHOICES, Location, RECORD_CHOICE, UNCHECKED};
use serde_json::{Value, json};

use super::*;
use crate::testing::{self, EPOCH_MS, TempDir, TestAgent, change};

fn agent(dir: &TempDir, is_disk_low: bool) -> TestAgent {
    let clock: SharedClock = ManualClock::new(EPOCH_MS);
    let mut node = testing::node_info(clock, Some(dir.to_path_buf()));
    node.thresholds.disk = Threshold::Bytes(if is_disk_low { u64::MAX } else { 0 });
    node.thresholds.inodes = Threshold::Bytes(0);
    testing::agent(node)
}

/// Adds a claim of the pod `p` and its volume to the agent's cache. The volume's directory is
/// `NAMESPACE-NAME`.
fn assign(agent: &TestAgent, namespace: &str, name: &str, size: &str, annotations: Value) {
    let handle = format!("{namespace}-{name}");
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true});
    let claim = json!({"spec": {"volumeName": handle},
        "metadata": {"namespace": namespace, "name": name, "uid": "c", "ownerReferences": [owner]}});
    let volume = json!({"metadata": {"name": handle, "annotations": annotations}, "spec": {
        "capacity": {"storage": size}, "claimRef": {"namespace": namespace, "name": name, "uid": "c"},
        "csi": {"driver": LOCAL_PATH, "volumeHandle": handle, "volumeAttributes": {"node": "n1"}}}});
    let claim = change(PERSISTENT_VOLUME_CLAIMS, namespace, name, "c", &claim);
    agent.cache.apply(false, vec![claim, change(PERSISTENT_VOLUMES, "", &handle, "v", &volume)]);
}

/// Sets up the volume `v` of the pod `p`. Returns the error, or an empty string.
async fn mount(agent: &TestAgent, namespace: &str, mut volume: Value) -> String {
    volume["name"] = json!("v");
    let container = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let pod = json!({"metadata": {"namespace": namespace, "name": "p", "uid": "p"},
        "spec": {"containers": [container], "volumes": [volume]}});
    let pod = serde_json::from_value(pod).unwrap();
    let host_ip = agent.node.ip();
    let addresses = PodAddresses { pod_ip: None, pod_ipv6: None, host_ip, host_ipv6: None };
    let mounted = agent.volumes.ensure(&pod, &addresses, &BTreeSet::new()).await;
    mounted.err().map(|error| error.to_string()).unwrap_or_default()
}

fn db() -> Value {
    json!({"persistentVolumeClaim": {"claimName": "db"}})
}

#[tokio::test]
async fn oversized_claim_is_not_mounted_for_writing_on_a_low_disk() {
    let dir = TempDir::new();
    fs::create_dir_all(dir.join("local-volumes/red-db")).unwrap();
    fs::write(dir.join("local-volumes/red-db/file"), vec![1; 200_000]).unwrap();
    let roomy = agent(&dir, false);
    let low = agent(&dir, true);
    assign(&roomy, "red", "db", "100Ki", json!({}));
    assert_eq!(mount(&roomy, "red", db()).await, "");

    for (namespace, name) in [("red", "db"), ("red", "p-v"), ("blue", "p-v")] {
        assign(&low, namespace, name, "100Ki", json!({}));
    }
    let refusal = mount(&low, "red", db()).await;
    assert!(refusal.contains("\"db\" of 100Ki holds"), "{refusal}");
    let read_only = json!({"persistentVolumeClaim": {"claimName": "db", "readOnly": true}});
    assert_eq!(mount(&low, "red", read_only).await, "");
    let ephemeral = json!({"ephemeral": {"volumeClaimTemplate": {"spec": {}}}});
    assert!(mount(&low, "red", ephemeral.clone()).await.contains("\"db\" of this namespace"));
    assert_eq!(mount(&low, "blue", ephemeral).await, "");

    assign(&low, "red", "db", "1Mi", json!({}));
    assert_eq!(mount(&low, "red", db()).await, "");
}

#[tokio::test]
async fn superseded_directory_is_neither_mounted_nor_backed_up_until_it_is_chosen_again() {
    let dir = TempDir::new();
    let old = Location::new("n1", "red-db");
    let new = Location::new("n2", "new");
    let choice = |generation, current: &Location, other: &Location| Choice {
        claim: "red/db".into(),
        generation,
        current: current.clone(),
        superseded: vec![other.clone()],
    };
    let first = agent(&dir, false);
    assign(&first, "red", "db", "1Gi", json!({UNCHECKED: "true"}));
    assert!(mount(&first, "red", db()).await.contains("the cluster was restored"));
    let moved = json!(choice(2, &new, &old));
    first.volumes.call_local_path(RECORD_CHOICE, &moved).await.unwrap();

    let agent = agent(&dir, false);
    let may_back_up = || copies::check_directory(&agent.node, &agent.cache, "red-db").is_ok();
    for from_snapshot in [json!({}), json!({CHOICE: choice(1, &old, &new).to_json()})] {
        assign(&agent, "red", "db", "1Gi", from_snapshot);
        let refusal = mount(&agent, "red", db()).await;
        assert!(refusal.contains("adopt new --node n2 --claim red/db --replace"), "{refusal}");
        assert!(!may_back_up());
    }
    assign(&agent, "red", "db", "1Gi", json!({CHOICE: choice(3, &old, &new).to_json()}));
    assert_eq!(mount(&agent, "red", db()).await, "");
    assert!(may_back_up());
    let listed = agent.volumes.call_local_path(LIST_CHOICES, &json!({})).await;
    assert_eq!(listed.unwrap()["choices"], json!([choice(3, &old, &new)]));
}

#[tokio::test]
async fn unreadable_directories_are_reported_with_their_cause_and_not_as_missing() {
    let dir = TempDir::new();
    let agent = agent(&dir, false);
    fs::create_dir_all(dir.join("local-volumes")).unwrap();
    // A link to itself cannot be read, even by root.
    for name in [".btrfs", "red-db"] {
        std::os::unix::fs::symlink(name, dir.join("local-volumes").join(name)).unwrap();
    }
    let cause = "Too many levels of symbolic links";

    let error = local_path::list(&agent.volumes, PathBuf::new(), "").await.unwrap_err().to_string();
    assert!(error.contains(".btrfs") && error.contains(cause), "{error}");
    let request = json!({"volume_id": "red-db"});
    let status = agent.volumes.call_local_path("ControllerGetVolume", &request).await.unwrap_err();
    assert!(status.message().contains(cause), "{status}");
}

#[tokio::test]
async fn failed_mount_names_the_path_and_the_cause() {
    let dir = TempDir::new();
    let agent = agent(&dir, false);
    fs::write(dir.join("pods"), "").unwrap();
    let error = mount(&agent, "red", json!({"emptyDir": {}})).await;
    assert!(error.ends_with("pods/p/volumes/v: Not a directory (os error 20)"), "{error}");
}
