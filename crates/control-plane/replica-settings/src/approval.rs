//! The internal record of the setting values that an administrator has approved.
//!
//! Release 0.2.0 lets anybody who can edit ConfigMaps in `kube-system` write any key, before an
//! upgrade or during it. A replica therefore only uses values that this record lists as approved.
//! Admission writes the record in the same transaction as the ConfigMap or Secret, and the API does
//! not expose it.

use anyhow::{Result, bail, ensure};
use kontiki_pki::digest_of_der;
use kontiki_replication::{IfUndecodable, Record};
use kontiki_settings::{NOTIFY_HEARTBEAT, is_replica_key, secret_key};
use kontiki_state::Snapshot;
use serde::{Deserialize, Serialize};

use crate::values::{BACKUP, BACKUP_CLUSTER_ID, BACKUP_TO, Values, group_of};

/// If this record cannot be decoded, it is set aside instead of blocking writes. An administrator
/// can rebuild it by setting the values again.
pub(crate) const RECORD: Record<Approval> =
    Record::new("approved-settings", IfUndecodable::SetAside);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Approval {
    /// The SHA-256 of each key's value.
    digests: Values,
    /// The full ID of the cluster that may use the backup destination. A cluster that is restored
    /// from a snapshot has the same settings, but another ID.
    backup_cluster_id: String,
    /// The full id of the cluster in which the heartbeat URL was set.
    heartbeat_cluster_id: String,
}

/// The command that lets a restored or recovered cluster continue the backups of the old one.
pub fn resume_backups_command(cluster_id: &str) -> String {
    format!("kontiki config set {BACKUP_CLUSTER_ID}={cluster_id}")
}

impl Approval {
    /// Reads the record. If it is missing or cannot be decoded, no value counts as approved.
    pub(crate) fn read(snapshot: &Snapshot) -> Self {
        RECORD.read_or_log(snapshot).as_deref().cloned().unwrap_or_default()
    }

    /// Approves the values that differ between `old` and `new`, and no others.
    pub(crate) fn approve(&mut self, old: &Values, new: &Values, cluster_id: &str) {
        let is_changed = |key: &str| old.get(key) != new.get(key);
        // When the backup destination changes, also forget the other backup keys that are no longer
        // set. They may have been removed without admission.
        let is_reset =
            |key: &str| is_changed(BACKUP_TO) && group_of(key) == BACKUP && !new.contains_key(key);
        self.digests.retain(|key, _| !is_changed(key) && !is_reset(key));
        for (key, text) in new.iter().filter(|(key, _)| is_changed(key)) {
            self.digests.insert(key.clone(), digest_of_der(text.as_bytes()));
            if key == BACKUP_TO || key == BACKUP_CLUSTER_ID {
                cluster_id.clone_into(&mut self.backup_cluster_id);
            } else if key == NOTIFY_HEARTBEAT {
                cluster_id.clone_into(&mut self.heartbeat_cluster_id);
            }
        }
    }

    /// Whether the heartbeat URL was set in this cluster, rather than inherited from a snapshot.
    pub(crate) fn owns_heartbeat(&self, cluster_id: &str) -> bool {
        self.heartbeat_cluster_id == cluster_id
    }

    /// Fails unless `values` are approved for this cluster. `values` must hold all keys of `group`,
    /// such as all `backup.*` keys.
    pub(crate) fn check(&self, group: &str, values: &Values, cluster_id: &str) -> Result<()> {
        let approved = self.digests.keys().filter(|key| group_of(key) == group);
        // An approved key must still be set, unless it is stored in a Secret. Deleting a Secret
        // does not remove its digest.
        let required = approved.filter(|key| is_replica_key(key) && secret_key(key).is_none());
        let mut keys = values.keys().chain(required);
        let digest = |key: &str| values.get(key).map(|text| digest_of_der(text.as_bytes()));
        if let Some(key) = keys.find(|key| digest(key).as_ref() != self.digests.get(*key)) {
            bail!(
                "{key} was changed through a replica of an earlier release, which does not check \
                 who makes the change. Run `kontiki config unset {group}`, and then set the values \
                 again"
            );
        }
        ensure!(
            group != BACKUP || self.backup_cluster_id == cluster_id,
            "backups are paused, because they were configured for the cluster from which this \
             cluster was restored or recovered. Change {BACKUP_TO}, or keep the destination with \
             `{}`",
            resume_backups_command(cluster_id)
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::{AUTHENTICATION, EVENT_TTL, in_group};

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|&(key, text)| (key.to_owned(), text.to_owned())).collect()
    }

    #[test]
    fn unrelated_change_does_not_confirm_a_value_that_bypassed_admission() {
        let planted = values(&[(AUTHENTICATION, "planted")]);
        let new = values(&[(AUTHENTICATION, "planted"), (EVENT_TTL, "5m")]);
        let mut approval = Approval::default();
        approval.approve(&planted, &new, "c");
        assert!(approval.check(EVENT_TTL, &in_group(&new, EVENT_TTL), "c").is_ok());
        assert!(approval.check(AUTHENTICATION, &planted, "c").is_err());
        assert!(approval.check(EVENT_TTL, &values(&[(EVENT_TTL, "6m")]), "c").is_err());
    }

    #[test]
    fn key_that_was_removed_without_admission_blocks_its_group_until_it_is_set_again() {
        let encrypted = values(&[(BACKUP_TO, "/b"), ("backup.recipients", "age1")]);
        let plain = values(&[(BACKUP_TO, "/b")]);
        let mut approval = Approval::default();
        approval.approve(&Values::new(), &encrypted, "c");
        let error = approval.check(BACKUP, &plain, "c").unwrap_err().to_string();
        assert!(error.starts_with("backup.recipients was changed"), "{error}");
        approval.approve(&plain, &Values::new(), "c");
        approval.approve(&Values::new(), &plain, "c");
        assert!(approval.check(BACKUP, &plain, "c").is_ok());
    }

    #[test]
    fn restored_cluster_takes_backups_only_after_it_is_given_a_destination() {
        let old = values(&[(BACKUP_TO, "/b")]);
        let mut original = Approval::default();
        original.approve(&Values::new(), &old, "old");
        for (key, text, resumes) in [
            ("backup.keep", "3", false),
            (BACKUP_TO, "/copy", true),
            (BACKUP_CLUSTER_ID, "new", true),
        ] {
            let mut approval = original.clone();
            let mut new = old.clone();
            new.insert(key.to_owned(), text.to_owned());
            approval.approve(&old, &new, "new");
            assert_eq!(approval.check(BACKUP, &new, "new").is_ok(), resumes, "{key}");
        }
    }
}
