//! Tests of CSI volumes that need no driver.

use futures::FutureExt as _;
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use serde_json::json;

use super::request::VolumeRequest;
use super::*;
use crate::testing::TempDir;

fn record(owner: &str, handle: &str, staged: Option<&Path>) -> VolumeRecord {
    let record = json!({"owner": owner, "driver": "d", "handle": handle, "staged": staged});
    serde_json::from_value(record).unwrap()
}

#[tokio::test]
async fn volume_lock_serializes_pods() {
    let drivers = CsiDrivers::below(ROOT.into());
    let one = record("", "one", None);
    let other = record("", "other", None);
    let first = drivers.lock_volume(&one).await;
    assert!(drivers.lock_volume(&one).now_or_never().is_none());
    assert!(drivers.lock_volume(&other).now_or_never().is_some());
    drop(first);
    assert!(drivers.lock_volume(&one).now_or_never().is_some());
}

#[test]
fn fs_group_follows_access_mode_and_driver_policy() {
    let takes = |modes: &[&str], is_read_only: bool, policy: &str| {
        let volume = VolumeRequest {
            access_modes: modes.iter().map(|mode| (*mode).to_owned()).collect(),
            fs_type: "ext4".to_owned(),
            is_read_only,
            ..VolumeRequest::default()
        };
        volume.uses_fs_group(&CSIDriverSpec {
            fs_group_policy: Some(policy.to_owned()),
            ..CSIDriverSpec::default()
        })
    };
    let by_type = "ReadWriteOnceWithFSType";
    assert!(takes(&["ReadWriteOnce", "ReadOnlyMany"], false, by_type));
    assert!(!takes(&["ReadWriteMany"], false, by_type));
    assert!(takes(&["ReadWriteMany"], false, "File"));
    assert!(!takes(&["ReadWriteOnce"], true, "File"), "read-only volumes are never changed");
}

#[test]
fn purge_keeps_volumes_of_other_agents() {
    let root = TempDir::new();
    let agent = crate::testing::agent_in(Some(root.clone()));
    let staged = |handle: &str| agent.csi.staging("d", handle);
    let own = owner(&agent.node);
    for (owner, pod, handle) in [
        (own.as_str(), "u1", "own"),
        (own.as_str(), "u2", "own"),
        (own.as_str(), "u2", "shared"),
        ("other", "u3", "shared"),
    ] {
        let dir = agent.csi.dir(pod).join(handle);
        let staged = staged(handle);
        fs::create_dir_all(&staged).unwrap();
        write_record(&dir, &record(owner, handle, Some(&staged))).unwrap();
    }
    forget_all(&agent.node, &agent.csi).unwrap();
    assert!(pods(&agent.node, &agent.csi).is_empty());
    assert!(!staged("own").exists() && staged("shared").exists());
}

#[test]
fn driver_gets_only_the_lifecycle_modes_that_it_lists() {
    for (modes, persistent_and_inline) in [
        (json!(null), [true, false]),
        (json!(["Persistent"]), [true, false]),
        (json!(["Ephemeral"]), [false, true]),
        (json!(["Persistent", "Ephemeral"]), [true, true]),
    ] {
        let spec = serde_json::from_value(json!({"volumeLifecycleModes": modes})).unwrap();
        let is_allowed = |is_inline| {
            let volume = VolumeRequest { is_inline, ..VolumeRequest::default() };
            volume.check_lifecycle_mode(&spec).is_ok()
        };
        assert_eq!([false, true].map(is_allowed), persistent_and_inline, "{modes}");
    }
}
