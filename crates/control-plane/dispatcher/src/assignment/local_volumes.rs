//! Tells the nodes' agents which local volumes they must not mount yet.
//!
//! After the cluster has been restored from a snapshot, a PersistentVolume may point to an outdated
//! copy of its files. It must not be mounted until it has been checked against the nodes' records.

use bytes::Bytes;
use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_base::resources::PERSISTENT_VOLUMES;
use kontiki_state::{Object, Snapshot};
use kontiki_volume_copies::{UNCHECKED, awaits_check};

/// Returns the JSON of an object that is sent to a node. A local volume that must not be mounted
/// yet gets the annotation `UNCHECKED`.
pub(super) fn marked_json(object: &Object, snapshot: &Snapshot) -> Bytes {
    if object.key.resource == PERSISTENT_VOLUMES
        && let Ok(volume) = object.typed::<PersistentVolume>()
        && awaits_check(&volume, object.created, snapshot.revision())
    {
        let mut volume = object.value();
        volume["metadata"]["annotations"][UNCHECKED] = "true".into();
        return volume.to_string().into();
    }
    object.json_without_managed_fields()
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::volumes::LOCAL_PATH;
    use kontiki_state::{Header, Key, State, StatePosition};
    use kontiki_volume_copies::CHECKED_EPOCH;
    use serde_json::json;

    use super::*;

    #[test]
    fn volume_from_a_snapshot_is_marked_until_it_is_checked() {
        let revision = (2 << 40) + 5;
        let state =
            State::load(StatePosition { revision, ..StatePosition::default() }, []).unwrap();
        let is_marked = |created, checked: &str| {
            let source = json!({"driver": LOCAL_PATH, "volumeHandle": "d",
                "volumeAttributes": {"node": "n1"}});
            let volume = json!({"metadata": {"annotations": {CHECKED_EPOCH: checked}},
                "spec": {"csi": source}});
            let key = Key::new(PERSISTENT_VOLUMES, "", "d");
            let json = volume.to_string().into();
            let object = Object::new(key, revision, created, Header::default(), json);
            String::from_utf8_lossy(&marked_json(&object, &state.snapshot())).contains(UNCHECKED)
        };
        assert!(is_marked(5, "") && is_marked(5, "1"));
        assert!(!is_marked(5, "2") && !is_marked(revision, ""));
    }
}
