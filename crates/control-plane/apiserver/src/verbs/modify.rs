//! The read-modify-write loop that update, patch and scale share.
//!
//! The change is computed from this replica's copy of the object, and proposed with its revision as
//! a precondition. If the object was changed in between, the loop repeats, unless the client has
//! named a revision itself.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_base::status::Status;
use kontiki_scheme::deletion::is_finalized;
use kontiki_scheme::managed_fields::{FieldManager, equal_ignoring_timestamps};
use kontiki_state::{Object, OpResult};
use serde_json::Value;

use crate::errors::{MODIFIED, conflict, not_found};
use crate::request::{Context, ResponseObject, Target, WriteOptions, consistency};
use crate::server::ApiServer;
use crate::verbs::contention::Contention;
use crate::verbs::update::Admitted;
use crate::verbs::write::{echo, op_error};
use crate::versions;

/// How long to wait for a revision that a client has seen on another replica.
const CATCH_UP: Duration = Duration::from_secs(3);

/// A computed change, not admitted yet.
pub(crate) struct Change<'w> {
    /// The new object, in the target's version.
    pub(crate) value: Value,
    /// Updates the managed fields; `None` if they are up to date already.
    pub(crate) writer: Option<FieldManager<'w>>,
    /// The client has named a revision, so a conflict is returned to it instead of retrying.
    pub(crate) has_revision: bool,
    /// Whether a different uid is a conflict. In the result of a patch, it is an invalid change
    /// instead.
    pub(crate) is_uid_precondition: bool,
    /// For a Scale that was applied: the managed fields of its workload.
    pub(crate) managed_fields: Option<Value>,
    /// The server's own write, which is validated but bypasses admission.
    pub(crate) skips_admission: bool,
    pub(crate) warnings: Vec<String>,
}

impl Change<'_> {
    /// A change that is admitted and validated like an update.
    pub(crate) fn to(value: Value) -> Self {
        Self {
            value,
            writer: None,
            has_revision: false,
            is_uid_precondition: true,
            managed_fields: None,
            skips_admission: false,
            warnings: Vec::new(),
        }
    }
}

/// A change that was stored.
pub(crate) struct Modified {
    pub(crate) response: ResponseObject,
    pub(crate) warnings: Vec<String>,
}

impl ApiServer {
    /// Finds the object. If it is missing, this replica may lag, so it catches up and looks again
    /// before returning 404.
    pub(crate) async fn find_or_catch_up(
        &self,
        context: &Context,
        target: &Target,
    ) -> Result<Arc<Object>, Status> {
        if let Some(object) = self.find(target) {
            return Ok(object);
        }
        self.read_barrier(context).await?;
        self.find(target).ok_or_else(|| not_found(target))
    }

    /// Waits for a revision that the client has seen on another replica. Otherwise its own earlier
    /// write could cause a conflict.
    pub(crate) async fn catch_up(&self, resource_version: &str) {
        if let Ok(revision) = consistency::parse(resource_version) {
            // If this fails, the client gets a conflict.
            let _ = self.backend().wait_revision(revision, CATCH_UP).await;
        }
    }

    /// Changes the target by `change`, which may be called again with a newer object.
    pub(crate) async fn modify<'w>(
        &self,
        context: &Context,
        target: &Target,
        options: &WriteOptions,
        mut change: impl FnMut(&Value, &Object) -> Result<Change<'w>, Status>,
    ) -> Result<Modified, Status> {
        let mut contention = Contention::new();
        loop {
            let object = self.find_or_catch_up(context, target).await?;
            let old = self.working_copy(&target.kind, object.try_value()?, object.revision).await?;
            let change = change(&old, &object)?;
            let has_revision = change.has_revision;
            let self_link = Meta::new(&change.value).get("selfLink").cloned();
            let admitted = self.admit_change(context, target, options, &old, change).await?;
            let stored = self.store_change(context, target, options, &object, &old, admitted);
            match stored.await? {
                Ok(mut modified) => {
                    if options.dry_run {
                        modified.response = echo(modified.response, "selfLink", self_link);
                    }
                    contention
                        .yield_to_losers(self, slice::from_ref(&object.key), object.revision)
                        .await;
                    return Ok(modified);
                }
                Err(OpResult::Conflict { .. } | OpResult::NotFound) if has_revision => {
                    return Err(conflict(&target.kind, &target.name, MODIFIED));
                }
                Err(OpResult::Conflict { .. } | OpResult::NotFound | OpResult::Aborted) => {
                    contention.wait_to_retry(self, context, target).await?;
                }
                Err(refused) => return Err(op_error(&target.kind, &target.name, &refused)),
            }
        }
    }

    /// Commits an admitted change, unless it changes nothing or the request is a dry run. `old` is
    /// `object` in the target's version. An object that was only waiting for this change to be
    /// deleted is removed. The inner error is the store's, after which the caller may retry.
    async fn store_change(
        &self,
        context: &Context,
        target: &Target,
        options: &WriteOptions,
        object: &Arc<Object>,
        old: &Value,
        admitted: Admitted,
    ) -> Result<Result<Modified, OpResult>, Status> {
        let Admitted { mut validated, ops: extra, warnings, _quota_lock } = admitted;
        let modified = |answer| Modified { response: answer, warnings };
        let revision = object.revision;
        metadata_mut(&mut validated.object)
            .insert("resourceVersion".into(), revision.to_string().into());
        if equal_ignoring_timestamps(&validated.object, old)
            && extra.is_empty()
            && versions::is_current(&target.kind, object)
        {
            return Ok(Ok(modified(ResponseObject::Object(Arc::clone(object)))));
        }
        let is_gone = is_finalized(&validated.object);
        let encoded = self.encode(&target.kind, validated).await?;
        if options.dry_run {
            return Ok(Ok(modified(ResponseObject::Rendered(encoded.into_value(Some(revision))?))));
        }
        let mut ops = if is_gone {
            self.registry().remove(&target.kind, object, old)
        } else {
            encoded.update(revision)
        };
        ops.extend(extra);
        Ok(match self.commit(context, target, ops).await? {
            OpResult::Done { revision, .. } if is_gone => {
                Ok(modified(ResponseObject::Rendered(encoded.into_value(Some(revision))?)))
            }
            done @ OpResult::Done { .. } => {
                let stored = encoded.into_object(&done, Some(object.created));
                Ok(modified(ResponseObject::Object(stored)))
            }
            refused => Err(refused),
        })
    }
}
