//! The interface through which the backup code reads the settings of the replica that it runs in.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use kontiki_state::Snapshot;
use tokio::sync::watch;

use crate::Policy;

pub trait Settings: Send + Sync {
    fn replica_name(&self) -> &str;

    /// Whether this is a cluster of `kontiki up`, whose replicas and nodes share one machine.
    fn is_local_cluster(&self) -> bool;

    /// The policy in effect, which is `None` if this replica takes no backups. The receiver's value
    /// reflects the replica's state at the time of the call.
    fn backup_policies(&self) -> watch::Receiver<Option<Arc<Policy>>>;

    /// Why the backup settings in the store are not in effect.
    fn backup_problem(&self) -> Option<String>;

    /// The command line with which an operator resumes backups in a restored or recovered cluster.
    fn resume_command(&self) -> String;

    /// The interval of volume backups that another replica has set in its config file, if there is
    /// such a replica.
    fn recorded_volume_interval(&self, snapshot: &Snapshot) -> Result<Option<Duration>>;
}

impl dyn Settings {
    pub(crate) fn backup_policy(&self) -> Option<Arc<Policy>> {
        self.backup_policies().borrow().clone()
    }

    /// Waits until the policy differs from `known`.
    pub(crate) async fn backup_policy_changed(&self, known: Option<&Arc<Policy>>) {
        let mut policies = self.backup_policies();
        let is_other = |policy: &Option<Arc<Policy>>| match (policy, known) {
            (Some(policy), Some(known)) => !Arc::ptr_eq(policy, known),
            (None, None) => false,
            _ => true,
        };
        // This fails only if the sender is dropped, which cannot happen while `self` exists.
        let _ = policies.wait_for(is_other).await;
    }
}
