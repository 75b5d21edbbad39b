//! The replica's side of `kontiki backup`: verifying and deleting backups, and resuming backups at
//! a destination that has lost its files.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::core::v1::Node;
use kontiki_backup_store::{is_forbidden, is_not_found};
use kontiki_base::resources::NODES;
use kontiki_client::typed::is_node_ready;
use kontiki_pki::random_hex;
use kontiki_volume_backup::StoredFiles;
use kontiki_volume_backup::api::{Verification, VerifyRequest};
use kontiki_volume_backup::protocol::{Action, Job};

use super::{LocalClaim, VolumeBackups};
use crate::catalog::{self, emptied};
use crate::holder::MESSAGE_CHARS;
use crate::record::{self, Record};

/// The maximum number of damaged backups that a claim's record lists.
const MAX_RECORDED_IDS: usize = 100;
/// The length of a backup's ID. It limits how much of an ID that a node reports is recorded.
pub(super) const ID_CHARS: usize = 64;

impl VolumeBackups {
    /// The ID of the last backup that this cluster took of a claim, if that backup went to the
    /// repository `files`.
    pub(super) fn last_id(
        &self,
        local: &LocalClaim,
        files: &StoredFiles,
    ) -> Result<Option<String>> {
        let last = Record::read_named(&self.consensus, &local.record_name())?.last;
        let prefix = files.backup_location("");
        Ok(last.and_then(|last| Some(last.location.strip_prefix(&prefix)?.to_owned())))
    }

    pub(super) async fn is_emptied(&self, local: &LocalClaim, files: &StoredFiles) -> Result<bool> {
        Ok(self.last_id(local, files)?.is_some() && !files.exists().await?)
    }

    /// The claims that have a repository or should have one, as `namespace/name`.
    pub(super) async fn repositories(&self) -> Result<BTreeSet<String>> {
        let mut claims = BTreeSet::new();
        if self.policy().is_err() && self.statuses()?.is_empty() {
            return Ok(claims);
        }
        let store = self.policy()?.store.clone();
        let prefix = self.key().await?.prefix();
        let namespaces = match store.list_shallow(&prefix).await {
            Err(error) if is_not_found(&error) => Vec::new(),
            listing => listing?.folders,
        };
        for namespace in namespaces {
            let folders = store.list_shallow(&format!("{namespace}/")).await?.folders;
            claims
                .extend(folders.iter().filter_map(|it| Some(it.strip_prefix(&prefix)?.to_owned())));
        }
        for local in LocalClaim::all(&self.consensus.store().snapshot()) {
            let record = Record::read_status(&self.consensus, &local.record_name());
            if record.last.is_some() || record.failure.is_some() && local.is_scheduled() {
                claims.insert(format!("{}/{}", local.namespace(), local.name()));
            }
        }
        Ok(claims)
    }

    /// Asks a node to verify a claim's whole repository. The replica does not do the work itself,
    /// because the index of a large repository would take memory that the cluster's store needs.
    pub(super) async fn verify(
        &self,
        namespace: &str,
        name: &str,
        request: VerifyRequest,
    ) -> Result<Verification> {
        let policy = self.policy()?;
        let key = self.key().await?;
        let (files, password) = key.repository(&policy, namespace, name);
        let local = LocalClaim::find(&self.consensus.store().snapshot(), namespace, name);
        if let Some(local) = &local
            && self.is_emptied(local, &files).await?
        {
            // Make a backup due. That backup will fail, and the failure alerts the operator.
            Record::update(&self.consensus, &local.record_name(), |it| it.is_due_now = true)
                .await?;
            bail!(emptied(&files.location()));
        }
        let listing = self.list(namespace, name).await?;
        // A failed attempt may have left an empty repository.
        if let Some(local) = local.as_ref().filter(|it| it.is_scheduled())
            && listing.backups.is_empty()
            && listing.unreadable.is_empty()
            && let Some(failure) =
                Record::read_named(&self.consensus, &local.record_name())?.failure
        {
            bail!("the claim has no backups, and the last attempt has failed: {}", failure.message);
        }
        ensure!(files.exists().await?, "{} has no backups", files.location());
        let earlier_nodes = listing.backups.iter().rev().map(|it| it.node.clone());
        let preferred = local.iter().map(|it| it.node.clone()).chain(earlier_nodes).collect();
        let node = request.node.or_else(|| self.ready_node(preferred));
        let node = node.context("no node is ready to read the backups")?;
        let job =
            Job { password, handle: format!("verify-{}", random_hex(8)), action: Action::Verify };
        let outcome = self.run_on(&node, &job, &files).await.with_context(|| {
            format!(
                "the verification failed on node {node} (the node's agent must be as new as this \
                 replica)"
            )
        })?;
        let error = outcome.error.unwrap_or_else(|| "the node reported no outcome".into());
        let mut result = outcome.verification.context(error)?;
        // The node cannot find a backup whose snapshot file is gone, so add such backups from the
        // listing.
        for id in listing.unreadable {
            if !result.damaged.items.contains(&id) && !result.intact.items.contains(&id) {
                result.damaged.items.insert(0, id);
                result.damaged.total += 1;
            }
        }
        if let Some(local) = &local {
            self.record_damage(local, &result).await?;
            // Write a fresh copy of the key to the destination. This may be forbidden: a cluster
            // that only tests a restore may verify backups without write access.
            if let Err(error) = key.store_copy(&policy).await
                && !is_read_only(&error)
            {
                return Err(error);
            }
        }
        Ok(result)
    }

    /// The first of `preferred` that is ready, or else any ready node.
    fn ready_node(&self, preferred: Vec<String>) -> Option<String> {
        let ready: BTreeSet<String> = (self.consensus.store().snapshot().list(NODES, None, None))
            .filter(|node| node.typed::<Node>().is_ok_and(|node| is_node_ready(&node)))
            .map(|node| node.key.name.to_string())
            .collect();
        preferred.into_iter().find(|node| ready.contains(node)).or_else(|| ready.first().cloned())
    }

    /// Records the result of a verification, and reports damage in an Event. If the last backup is
    /// damaged, the next backup becomes due at once.
    pub(super) async fn record_damage(
        &self,
        local: &LocalClaim,
        result: &Verification,
    ) -> Result<()> {
        let Verification { damaged, findings, .. } = result;
        if !findings.is_empty() {
            let mut message = format!(
                "the destination has lost data, and {} backups are still damaged: {findings}",
                damaged.total
            );
            message.truncate(message.floor_char_boundary(MESSAGE_CHARS));
            tracing::warn!(namespace = local.namespace(), claim = local.name(), "{message}");
            self.warn(local, "BackupDamaged", &message).await;
        }
        let ids = damaged.items.iter().filter(|id| id.len() == ID_CHARS);
        let ids: Vec<String> = ids.take(MAX_RECORDED_IDS).cloned().collect();
        Record::update(&self.consensus, &local.record_name(), |record| {
            let is_last = |id| record.last.as_ref().is_some_and(|it| it.location.ends_with(id));
            record.is_due_now |= record.holder.is_none() && ids.iter().any(is_last);
            record.damaged.clone_from(&ids);
        })
        .await
    }

    pub(super) async fn delete(
        &self,
        namespace: &str,
        name: &str,
        prefix: String,
    ) -> Result<String> {
        let policy = self.policy()?;
        let (files, _) = self.key().await?.repository(&policy, namespace, name);
        let id = files.delete_backup(&prefix).await?;
        if let Some(local) = LocalClaim::find(&self.consensus.store().snapshot(), namespace, name) {
            Record::update(&self.consensus, &local.record_name(), |record| {
                record.damaged.retain(|other| *other != id);
                record.is_due_now |= record.last.take_if(|it| it.location.ends_with(&id)).is_some();
            })
            .await?;
        }
        Ok(id)
    }

    /// Forgets the backups that the destination has lost, and replaces the records that cannot be
    /// decoded. Returns the locations of the affected backups.
    pub(super) async fn reset(&self) -> Result<Vec<String>> {
        let snapshots = self.snapshot_policy()?;
        let checker = self.checker(&snapshots);
        let mut locations = Vec::new();
        let mut has_reset = false;
        for name in [record::NAME, catalog::RECORD] {
            has_reset |= Record::set_aside_if_undecodable(&self.consensus, name).await?;
        }
        has_reset |= checker.reset().await?;
        if has_reset {
            locations.push(checker.store.root());
        }
        let Ok(policy) = self.policy() else {
            return Ok(locations);
        };
        let key = self.key().await?;
        for local in LocalClaim::all(&self.consensus.store().snapshot()) {
            let (files, _) = key.repository(&policy, local.namespace(), local.name());
            if Record::set_aside_if_undecodable(&self.consensus, &local.record_name()).await? {
                locations.push(files.location());
            } else if self.is_emptied(&local, &files).await? {
                Record::update(&self.consensus, &local.record_name(), |record| {
                    record.last = None;
                    record.damaged = Vec::new();
                    record.is_due_now = true;
                })
                .await?;
                locations.push(files.location());
            }
        }
        Ok(locations)
    }
}

fn is_read_only(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().map(io::Error::kind);
    is_forbidden(error)
        || matches!(kind, Some(ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied))
}
