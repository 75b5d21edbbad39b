//! Admission for the cluster settings that control-plane replicas apply. When an administrator
//! changes such a setting, this module validates the value, checks that every replica supports the
//! key, and records the value as approved. Replicas only use approved values.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use futures::future::BoxFuture;
use kontiki_apiserver::admission::{AdmittedSettings, ReplicaSettings};
use kontiki_backup_store::AccessKey;
use kontiki_client::settings::{Replica, ReplicaState};
use kontiki_settings::BACKUP_CREDENTIALS;

use crate::LiveSettings;
use crate::approval::{Approval, RECORD};
use crate::stored::with_credentials;
use crate::values::{
    BACKUP_CLUSTER_ID, BACKUP_RECIPIENTS, BACKUP_TO, NOTIFY_CLUSTER_ID, Parsed, Values, group_of,
    in_group,
};

impl ReplicaSettings for LiveSettings {
    fn admit<'a>(
        &'a self,
        old: &'a Values,
        new: &'a Values,
    ) -> BoxFuture<'a, Result<AdmittedSettings, String>> {
        Box::pin(async { self.admit_change(old, new).await.map_err(|error| format!("{error:#}")) })
    }

    fn admit_secret<'a>(
        &'a self,
        key: &'a str,
        text: &'a str,
    ) -> BoxFuture<'a, Result<AdmittedSettings, String>> {
        Box::pin(async {
            self.admit_credentials(key, text).await.map_err(|error| format!("{error:#}"))
        })
    }
}

impl LiveSettings {
    async fn admit_credentials(&self, key: &str, text: &str) -> Result<AdmittedSettings> {
        if key == BACKUP_CREDENTIALS {
            // The access key needs no approval. It is only sent to the S3 endpoint, and that
            // setting is approved separately.
            AccessKey::parse(text)?;
            return Ok(AdmittedSettings::default());
        }
        self.admit_change(&Values::new(), &Values::from([(key.to_owned(), text.to_owned())])).await
    }

    async fn admit_change(&self, old: &Values, new: &Values) -> Result<AdmittedSettings> {
        // Catch up with the leader first, because the Secret with the credentials may just have
        // been written through another replica.
        self.catch_up().await;
        let snapshot = self.consensus.store().snapshot();
        let cluster_id = self.consensus.cluster_id();
        let all = old.keys().chain(new.keys()).map(String::as_str);
        let changed: BTreeSet<&str> = all.filter(|key| old.get(*key) != new.get(*key)).collect();
        for group in changed.iter().map(|key| group_of(key)).collect::<BTreeSet<_>>() {
            let values = with_credentials(in_group(new, group), &snapshot);
            if !values.is_empty() {
                Parsed::default().add(group, &values)?;
            }
        }
        let new_value = |key: &str| if changed.contains(key) { new.get(key) } else { None };
        for key in [BACKUP_CLUSTER_ID, NOTIFY_CLUSTER_ID] {
            ensure!(
                new_value(key).is_none_or(|id| id == cluster_id),
                "{key}: expected the ID of this cluster, {cluster_id}"
            );
        }
        ensure!(
            new_value(BACKUP_TO).is_none_or(|to| !Path::new(to).starts_with(&self.config.data_dir)),
            "{BACKUP_TO}: must not be in a replica's data directory, which is deleted with the replica"
        );
        let mut warnings = Vec::new();
        let set: Vec<&str> = changed.iter().copied().filter(|key| new.contains_key(*key)).collect();
        if !set.is_empty() {
            warnings = check_support(&self.gather_reports().await.replicas, &set)?;
        }
        if (changed.contains(BACKUP_TO) || changed.contains(BACKUP_RECIPIENTS))
            && !new.contains_key(BACKUP_RECIPIENTS)
            && let Some(to) = new.get(BACKUP_TO)
        {
            warnings.push(format!(
                "backups are not encrypted, so whoever can read {to} gets the cluster's private \
                 keys and all Secrets. Set {BACKUP_RECIPIENTS} to encrypt the backups."
            ));
        }
        let mut approval = Approval::read(&snapshot);
        approval.approve(old, new, cluster_id);
        Ok(AdmittedSettings { ops: RECORD.write_ops(&snapshot, &approval)?, warnings })
    }
}

/// Fails if a replica does not know one of the keys. A replica that is down only causes a warning,
/// so that settings can be changed during an outage.
fn check_support(replicas: &[Replica], keys: &[&str]) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for Replica { name, state, cluster, .. } in replicas {
        if *state == ReplicaState::Unreachable {
            warnings.push(format!(
                "the replica {name} does not answer. When it is back, run `kontiki doctor` to \
                 check that it uses the setting."
            ));
        } else if let Some(key) = keys.iter().find(|key| cluster.iter().all(|it| it.key != **key)) {
            bail!(
                "{key}: the replica {name} runs an earlier release, which would ignore this \
                 setting. Upgrade the replica first."
            );
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use kontiki_client::settings::{Setting, Source};

    use super::*;

    fn replica(state: ReplicaState, keys: &[&str]) -> Replica {
        let setting = |key: &&str| Setting {
            key: (*key).to_owned(),
            value: None,
            source: Source::Default,
            overrides_file: false,
            problem: None,
        };
        let cluster = keys.iter().map(setting).collect();
        Replica { name: "cp-2".into(), state, cluster, machine: Vec::new() }
    }

    #[test]
    fn key_is_refused_if_a_replica_would_ignore_it() {
        let check = |state, known| check_support(&[replica(state, known)], &["a", "b"]);
        assert!(check(ReplicaState::Reported, &["a", "b"]).unwrap().is_empty());
        assert_eq!(check(ReplicaState::Unreachable, &[]).unwrap().len(), 1);
        let error = check(ReplicaState::Outdated, &[]).unwrap_err().to_string();
        assert!(error.starts_with("a: the replica cp-2 runs an earlier release"), "{error}");
        let error = check(ReplicaState::Reported, &["a"]).unwrap_err().to_string();
        assert!(error.starts_with("b: "), "{error}");
    }
}
