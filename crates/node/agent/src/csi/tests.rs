//! What can be seen of volumes without their drivers.

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use serde_json::json;

use super::messages::Capability;
use super::wanted::Wanted;
use super::*;

fn note(owner: &str, handle: &str, staged: Option<&Path>) -> Note {
    let note = json!({"owner": owner, "driver": "d", "handle": handle, "staged": staged});
    serde_json::from_value(note).unwrap()
}

#[tokio::test]
async fn a_volume_is_got_and_given_back_by_one_pod_at_a_time() {
    let drivers = Drivers::default();
    let (one, other) = (note("", "one", None), note("", "other", None));
    let first = drivers.turn(&one).await;
    assert!(drivers.turn(&one).now_or_never().is_none());
    assert!(drivers.turn(&other).now_or_never().is_some());
    drop(first);
    assert!(drivers.turn(&one).now_or_never().is_some());
}

#[test]
fn a_group_gets_what_is_written_by_one_node_or_as_its_driver_says() {
    let takes = |modes: &[&str], is_read_only: bool, policy: &str| {
        let spec = PersistentVolumeSpec {
            access_modes: Some(modes.iter().map(|mode| (*mode).to_owned()).collect()),
            ..PersistentVolumeSpec::default()
        };
        let wanted = Wanted {
            capability: Capability::of_volume(Some("ext4"), &spec),
            is_read_only,
            ..Wanted::default()
        };
        wanted.takes_group(&CSIDriverSpec {
            fs_group_policy: Some(policy.to_owned()),
            ..CSIDriverSpec::default()
        })
    };
    let by_type = "ReadWriteOnceWithFSType";
    assert!(takes(&["ReadWriteOnce", "ReadOnlyMany"], false, by_type));
    assert!(!takes(&["ReadWriteMany"], false, by_type));
    assert!(takes(&["ReadWriteMany"], false, "File"));
    assert!(!takes(&["ReadWriteOnce"], true, "File"), "nothing changes");
}

#[test]
fn purge_unmounts_what_no_other_agent_of_the_machine_has() {
    let root = std::env::temp_dir().join(format!("kontiki-csi-{}", std::process::id()));
    let mut node = crate::worker::tests::node();
    node.csi = Drivers::below(root.clone());
    let staged = |handle: &str| node.csi.staging("d", handle);
    let own = owner(&node);
    for (owner, pod, handle) in [
        (own.as_str(), "u1", "own"),
        (own.as_str(), "u2", "own"),
        (own.as_str(), "u2", "shared"),
        ("other", "u3", "shared"),
    ] {
        let (folder, staged) = (node.csi.folder(pod).join(handle), staged(handle));
        fs::create_dir_all(&staged).unwrap();
        write_note(&folder, &note(owner, handle, Some(&staged))).unwrap();
    }
    forget_all(&node).unwrap();
    assert!(pods(&node).is_empty());
    assert!(!staged("own").exists() && staged("shared").exists());
    fs::remove_dir_all(&root).unwrap();
}
