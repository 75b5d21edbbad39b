//! The claims that have a local volume, and the state of their backups.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use kontiki_apimachinery::accessors::is_cordoned;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::time;
use kontiki_apimachinery::volumes::{
    DirectoryState, claim_class_name, claim_volume_name, is_reserved_for, local_source,
};
use kontiki_base::resources::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use kontiki_state::{Object, Snapshot};
use kontiki_volume_backup::Claim;
use kontiki_volume_backup::api::{ANNOTATION_PREFIX, ClaimStatus};
use kontiki_volume_copies::{MOVING_TO, standby};

use crate::record::Record;

/// The name of a claim's record is this prefix followed by the claim's uid.
pub(super) const RECORD_PREFIX: &str = "volume-backup-";
const SKIP: &str = "backup.kontiki.io/skip";
/// As with snapshots, a backup is overdue after two intervals. This much time is added, because
/// backing up a volume takes a while.
const OVERDUE_ALLOWANCE: Duration = Duration::from_secs(10 * 60);
/// How long a pod may take to start after its volume has changed nodes.
const RESTART_ALLOWANCE_MS: u64 = 60_000;

#[derive(Clone)]
pub(super) struct LocalClaim {
    pub(super) claim: Arc<PersistentVolumeClaim>,
    volume: Arc<PersistentVolume>,
    pub(super) node: String,
    pub(super) handle: String,
}

impl LocalClaim {
    pub(super) fn all(snapshot: &Snapshot) -> Vec<Self> {
        snapshot
            .list(PERSISTENT_VOLUME_CLAIMS, None, None)
            .filter_map(|claim| Self::of(snapshot, &claim))
            .collect()
    }

    pub(super) fn find(snapshot: &Snapshot, namespace: &str, name: &str) -> Option<Self> {
        let claim = snapshot.find(PERSISTENT_VOLUME_CLAIMS, namespace, name)?;
        Self::of(snapshot, &claim)
    }

    fn of(snapshot: &Snapshot, claim: &Object) -> Option<Self> {
        let claim = claim.typed::<PersistentVolumeClaim>().ok()?;
        let volume = snapshot
            .find(PERSISTENT_VOLUMES, "", claim_volume_name(&claim))?
            .typed::<PersistentVolume>()
            .ok()?;
        let (node, handle) = local_source(&volume)?;
        let node = node.to_owned();
        let handle = handle.to_owned();
        is_reserved_for(&volume, &claim).then_some(Self { claim, volume, node, handle })
    }

    pub(super) fn namespace(&self) -> &str {
        self.claim.metadata.namespace.as_deref().unwrap_or("")
    }

    pub(super) fn name(&self) -> &str {
        self.claim.metadata.name.as_deref().unwrap_or("")
    }

    pub(super) fn uid(&self) -> &str {
        self.claim.metadata.uid.as_deref().unwrap_or("")
    }

    pub(super) fn record_name(&self) -> String {
        format!("{RECORD_PREFIX}{}", self.uid())
    }

    /// Whether the schedule covers the claim. The claim of an ephemeral volume is excluded, because
    /// it is deleted with its pod.
    pub(super) fn is_scheduled(&self) -> bool {
        let metadata = &self.claim.metadata;
        let mut owners = metadata.owner_references.iter().flatten();
        annotation(metadata, SKIP) != Some("true") && !owners.any(|owner| owner.kind == "Pod")
    }

    /// Whether the directory has been created and is not being moved.
    pub(super) fn is_settled(&self) -> bool {
        DirectoryState::of(&self.volume) != DirectoryState::Pending
            && annotation(&self.volume.metadata, MOVING_TO).is_none()
            && !standby::Record::of(&self.volume).is_some_and(|it| it.is_moving)
    }

    /// Whether a drain or the promotion of a standby copy can explain a backup failure at
    /// `unix_ms`. Both stop the pod that runs the backup hooks, and make a standby volume
    /// read-only.
    pub(super) fn was_disrupted_at(&self, unix_ms: u64, node: Option<&Node>) -> bool {
        let switch = standby::Record::of(&self.volume).and_then(|it| it.last_switch);
        node.is_some_and(is_cordoned)
            || switch.is_some_and(|it| unix_ms < it.unix_ms.saturating_add(RESTART_ALLOWANCE_MS))
    }

    pub(super) fn created_unix_ms(&self) -> u64 {
        self.claim.metadata.creation_timestamp.as_ref().map_or(0, time::unix_ms)
    }

    /// Fails for an annotation that would otherwise be ignored, such as a hook on the claim.
    pub(super) fn check_annotations(&self) -> Result<()> {
        for (key, value) in self.claim.metadata.annotations.iter().flatten() {
            if key == SKIP && !matches!(value.as_str(), "true" | "false") {
                bail!("the claim's annotation {SKIP} must be \"true\" or \"false\"");
            }
            if key != SKIP && key.starts_with(ANNOTATION_PREFIX) {
                bail!("{key} is not an annotation of claims. Put backup hooks on the pod.");
            }
        }
        Ok(())
    }

    /// The description that is stored with each backup.
    pub(super) fn describe(&self) -> Claim {
        let spec = self.claim.spec.clone().unwrap_or_default();
        let storage = spec.resources.and_then(|it| it.requests?.remove("storage"));
        Claim {
            namespace: self.namespace().to_owned(),
            name: self.name().to_owned(),
            uid: self.uid().to_owned(),
            labels: self.claim.metadata.labels.clone().unwrap_or_default(),
            storage_class: claim_class_name(&self.claim).to_owned(),
            access_modes: spec.access_modes.unwrap_or_default(),
            storage: storage.map_or_else(String::new, |it| it.0),
        }
    }

    pub(super) fn status(&self, record: Record, interval: Duration, now_ms: u64) -> ClaimStatus {
        let since = |unix_ms| Duration::from_millis(now_ms.saturating_sub(unix_ms));
        let age = record.last.map(|last| since(last.unix_ms));
        let waited = age.unwrap_or_else(|| since(self.created_unix_ms()));
        ClaimStatus {
            claim: format!("{}/{}", self.namespace(), self.name()),
            node: self.node.clone(),
            age_seconds: age.map(|age| age.as_secs()),
            is_overdue: waited > 2 * interval + OVERDUE_ALLOWANCE,
            error: record.failure.map(|failure| failure.message),
            damaged_backups: record.damaged.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::volumes::LOCAL_PATH;
    use kontiki_volume_copies::Location;
    use serde_json::{Value, json};

    use super::*;
    use crate::record::Completed;

    fn claim(metadata: Value) -> LocalClaim {
        LocalClaim {
            claim: Arc::new(serde_json::from_value(json!({"metadata": metadata})).unwrap()),
            volume: Arc::default(),
            node: "node".into(),
            handle: "handle".into(),
        }
    }

    #[test]
    fn claim_is_overdue_by_its_last_backup_or_its_creation() {
        const HOUR_MS: u64 = 3_600_000;
        let local = claim(json!({"creationTimestamp": time::rfc3339(HOUR_MS)}));
        let is_overdue = |last_hour: Option<u64>, hour: u64| {
            let last =
                last_hour.map(|hour| Completed { unix_ms: hour * HOUR_MS, ..Completed::default() });
            let record = Record { last, ..Record::default() };
            let interval = Duration::from_millis(HOUR_MS);
            local.status(record, interval, hour * HOUR_MS).is_overdue
        };
        assert!(!is_overdue(None, 3) && is_overdue(None, 4));
        assert!(!is_overdue(Some(5), 7) && is_overdue(Some(5), 8));
    }

    #[test]
    fn move_of_a_standby_volume_defers_backups_and_explains_their_failures() {
        let with = |record: &standby::Record| {
            let volume = json!({"metadata": {"annotations": {standby::RECORD: json!(record).to_string()}},
                "spec": {"csi": {"driver": LOCAL_PATH, "volumeHandle": "pvc-a.btrfs", "volumeAttributes": {"node": "node"}}}});
            LocalClaim {
                volume: Arc::new(serde_json::from_value(volume).unwrap()),
                ..claim(json!({}))
            }
        };
        let mut record = standby::Record::new(Location::new("node", "pvc-a.btrfs"));
        let cordoned = serde_json::from_value(json!({"spec": {"unschedulable": true}})).unwrap();
        assert!(with(&record).is_settled() && !with(&record).was_disrupted_at(0, None));
        assert!(with(&record).was_disrupted_at(0, Some(&cordoned)));
        record.is_moving = true;
        assert!(!with(&record).is_settled());
        let cause = standby::SwitchCause::Drain;
        record.last_switch = Some(standby::Switch { from_node: "a".into(), unix_ms: 9000, cause });
        let explained = [0, 60_000, 70_000].map(|it| with(&record).was_disrupted_at(it, None));
        assert_eq!(explained, [true, true, false]);
    }

    #[test]
    fn only_an_exact_annotation_or_a_pod_as_owner_skips_a_claim() {
        let annotated = |key: &str, value: &str| claim(json!({"annotations": {key: value}}));
        assert!(!annotated(SKIP, "true").is_scheduled());
        assert!(annotated(SKIP, "false").check_annotations().is_ok());
        for mistaken in [annotated(SKIP, "yes"), annotated("backup.kontiki.io/before", "sync")] {
            assert!(mistaken.is_scheduled() && mistaken.check_annotations().is_err());
        }
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
        assert!(!claim(json!({"ownerReferences": [owner]})).is_scheduled());
    }
}
