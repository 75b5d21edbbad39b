//! Reads the settings that replicas apply from a snapshot of the store, and decides which values
//! are in effect.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kontiki_base::resources::{CONFIG_MAPS, SECRETS};
use kontiki_settings::{
    BACKUP_CREDENTIALS, NAME, NAMESPACE, NOTIFY_HEARTBEAT, NOTIFY_TO, SecretKey, replica_values,
    secret_key, secret_keys,
};
use kontiki_state::{Key, Revision, Snapshot};

use crate::approval::{self, Approval};
use crate::notify;
use crate::values::{
    BACKUP, BACKUP_TO, NOTIFY, NOTIFY_CLUSTER_ID, Parsed, Values, group_of, in_group, is_bucket,
};

/// The store keys of the objects that hold the settings: the Secrets, the ConfigMap, and the record
/// of the values that an administrator has approved.
pub(crate) fn sources() -> Vec<Key> {
    let others = [Key::new(CONFIG_MAPS, NAMESPACE, NAME), approval::RECORD.key()];
    secret_keys().map(|it| Key::new(SECRETS, NAMESPACE, it.secret)).chain(others).collect()
}

pub(crate) fn revisions(snapshot: &Snapshot) -> Vec<Option<Revision>> {
    sources().iter().map(|key| snapshot.get(key).map(|object| object.revision)).collect()
}

/// All keys of the ConfigMap. The result is empty if the ConfigMap is missing or cannot be decoded.
fn data(snapshot: &Snapshot) -> Values {
    let stored = snapshot.find(CONFIG_MAPS, NAMESPACE, NAME);
    stored.and_then(|it| it.typed::<ConfigMap>().ok()?.data.clone()).unwrap_or_default()
}

/// Reads a setting that is stored in a Secret, and returns its key and value.
fn secret(snapshot: &Snapshot, key: &str) -> Option<(String, String)> {
    let SecretKey { secret, entry, .. } = secret_key(key)?;
    let secret = snapshot.find(SECRETS, NAMESPACE, secret)?.typed::<Secret>().ok()?;
    let text = String::from_utf8(secret.data.as_ref()?.get(entry)?.0.clone()).ok()?;
    Some((key.to_owned(), text))
}

/// Adds the S3 access key to a group of settings, such as all `backup.*` keys, if the group's
/// backup destination is a bucket.
pub(crate) fn with_credentials(mut group: Values, snapshot: &Snapshot) -> Values {
    if is_bucket(&group) {
        group.extend(secret(snapshot, BACKUP_CREDENTIALS));
    }
    group
}

/// The destination of backups in the cluster's settings, even if backups are paused.
pub fn stored_destination(snapshot: &Snapshot) -> Option<String> {
    replica_values(&data(snapshot)).remove(BACKUP_TO)
}

/// The settings at one revision of their [`sources`].
#[derive(Default)]
pub(crate) struct Stored {
    pub(crate) revisions: Vec<Option<Revision>>,
    /// All keys of the ConfigMap, whether they are in effect or not.
    pub(crate) data: Values,
    /// The settings that this replica applies, including those that are stored in Secrets.
    pub(crate) values: Values,
    pub(crate) parsed: Parsed,
    /// Why a stored value is not in effect, by key. A problem that affects a whole group is listed
    /// under the main key of the group, such as `backup.to`.
    pub(crate) problems: BTreeMap<String, String>,
}

impl Stored {
    /// Reads the settings from a snapshot. Reuses the backup policy of `previous` if its keys have
    /// not changed, because a new policy cancels the running backup.
    pub(crate) fn read(snapshot: &Snapshot, cluster_id: &str, previous: &Self) -> Self {
        let mut this =
            Self { revisions: revisions(snapshot), data: data(snapshot), ..Self::default() };
        let mut values = replica_values(&this.data);
        let approval = Approval::read(snapshot);
        // The access key needs no approval, so `with_credentials` adds it after the check.
        values.extend(
            secret_keys()
                .filter(|it| it.key != BACKUP_CREDENTIALS)
                .filter_map(|it| secret(snapshot, it.key)),
        );
        for group in values.keys().map(|key| group_of(key)).collect::<BTreeSet<_>>() {
            let own = in_group(&values, group);
            let approved = approval.check(group, &own, cluster_id);
            let own = with_credentials(own, snapshot);
            match approved.and_then(|()| this.parsed.add(group, &own)) {
                Ok(()) => this.values.extend(own),
                Err(error) => {
                    let key = match group {
                        BACKUP => BACKUP_TO,
                        NOTIFY => NOTIFY_TO,
                        _ => group,
                    };
                    this.problems.insert(key.to_owned(), format!("{error:#}"));
                }
            }
        }
        if in_group(&this.values, BACKUP) == in_group(&previous.values, BACKUP) {
            this.parsed.backup.clone_from(&previous.parsed.backup);
        }
        if !is_bucket(&values) && secret(snapshot, BACKUP_CREDENTIALS).is_some() {
            let problem =
                format!("this setting has no effect until {BACKUP_TO} is set to a bucket");
            this.problems.insert(BACKUP_CREDENTIALS.to_owned(), problem);
        }
        this.complete_notify(&approval, cluster_id);
        this
    }

    /// Completes the config of notifications. A restored cluster must not be mistaken for the
    /// original, so it gets a distinct name and does not call the original's heartbeat URL.
    fn complete_notify(&mut self, approval: &Approval, cluster_id: &str) {
        let config = &mut self.parsed.notify;
        config.cluster = notify::cluster_label(&config.cluster, &self.values, cluster_id);
        if config.destinations.is_empty() && config.heartbeat.is_none() {
            let problem = format!("this setting has no effect until {NOTIFY_TO} is set");
            let keys = in_group(&self.values, NOTIFY).into_keys();
            self.problems.extend(keys.map(|key| (key, problem.clone())));
        }
        let is_own =
            approval.owns_heartbeat(cluster_id) || notify::is_successor(&self.values, cluster_id);
        if !is_own && config.heartbeat.take().is_some() {
            self.values.remove(NOTIFY_HEARTBEAT);
            let problem = format!(
                "the heartbeat is paused, because it was configured for the cluster from which \
                 this cluster was restored or recovered. Change {NOTIFY_HEARTBEAT}, or keep the \
                 URL with `kontiki config set {NOTIFY_CLUSTER_ID}={cluster_id}`"
            );
            self.problems.insert(NOTIFY_HEARTBEAT.to_owned(), problem);
        }
    }
}
