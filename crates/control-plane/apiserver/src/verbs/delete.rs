//! Delete: either immediately, or by marking the object so that someone else completes the
//! deletion.
//!
//! ```text
//!                 ┌─ nothing holds it ────────────────────────────────────────────▶ gone, Status Success
//! delete ─ checks ┼─ grace (a bound, running pod) ─▶ deletionTimestamp ahead ─────▶ agent stops it, deletes with 0
//!                 ├─ finalizers, orphan, foreground ─▶ deletionTimestamp now ─────▶ last finalizer gone: gone
//!                 └─ namespace ─▶ Terminating ─▶ contents deleted ─▶ finalize ────▶ gone
//! ```

use kontiki_apimachinery::meta;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::{Reason, Status};
use kontiki_registry::{Deletion, Validated};
use kontiki_state::{Object, Op, OpResult};
use serde_json::{Value, json};

use crate::admission::{self, Request, RequestOptions};
use crate::authz::content::Operation;
use crate::authz::node::node_of;
use crate::errors::conflict;
use crate::request::{
    Context, DeleteOptions, ListOptions, Page, Propagation, ResponseObject, Target, WriteResponse,
};
use crate::server::ApiServer;
use crate::verbs::contention::Contention;
use crate::verbs::write::{op_error, write_response};

/// Called before a deletion. It can reject it, change the object, and add operations to the
/// transaction.
pub(crate) type Precheck<'a> = &'a (dyn Fn(&mut Value) -> Result<Vec<Op>, Status> + Sync);

impl ApiServer {
    /// Deletes an object.
    pub async fn delete(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
    ) -> Result<WriteResponse, Status> {
        self.authorize(context, "delete", target).await?;
        if node_of(&context.user).is_some() {
            let object = self.find_or_catch_up(context, target).await?;
            self.authorize_content(context, target, Operation::Delete(&object.value()))?;
        }
        let written = self.delete_if(context, target, options, None).await?;
        Ok(WriteResponse {
            object: self.convert_response(&target.kind, written.object).await?,
            ..written
        })
    }

    /// Deletes all objects that the list options select, and returns them.
    pub async fn delete_collection(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
        select: &ListOptions,
    ) -> Result<Page, Status> {
        let page = self.delete_selected(context, target, options, select, &mut 0).await?;
        let mut page = self.convert_page(&target.kind, page).await?;
        page.warnings.extend(default_warning(target, options));
        Ok(page)
    }

    /// Like `delete_collection`, but returns the objects as they were stored. If the call fails,
    /// `n_deleted` says how many objects it has deleted.
    pub async fn delete_selected(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
        select: &ListOptions,
        n_deleted: &mut u64,
    ) -> Result<Page, Status> {
        let fields = select.field_selector.as_deref();
        self.authorize_selection(context, "deletecollection", target, fields).await?;
        let page = self.list_unchecked(context, target, select).await?;
        for object in page.items.iter() {
            let name = object.key.name.to_string();
            let namespace = object.key.namespace.to_string();
            let one = Target { name, namespace, ..target.clone() };
            match self.delete_if(context, &one, options, None).await {
                Err(status) if status.reason == Reason::NotFound => {}
                Err(status) => return Err(status),
                Ok(_) => *n_deleted += 1,
            }
        }
        Ok(page)
    }

    /// Deletes the object if `precheck` succeeds. It is called again in each attempt, and its
    /// changes are committed together with the deletion. It replaces admission.
    pub(crate) async fn delete_if(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
        precheck: Option<Precheck<'_>>,
    ) -> Result<WriteResponse, Status> {
        if let Some(revision) = &options.resource_version {
            self.catch_up(revision).await;
        }
        let mut contention = Contention::new();
        loop {
            let object = self.find_or_catch_up(context, target).await?;
            // An object that does not decode counts as empty, so that it can still be deleted.
            let old = self.working_copy(&target.kind, object.value(), object.revision).await?;
            check_preconditions(target, options, &object)?;
            let request = Request {
                server: self,
                context,
                target,
                operation: admission::Operation::Delete,
                old: Some(&old),
                dry_run: options.dry_run,
                options: Some(RequestOptions::Delete(options)),
            };
            let mut write = request.begin();
            let mut base = old.clone();
            match precheck {
                Some(precheck) => write.context.effects.ops = precheck(&mut base)?,
                None => write.admit_delete().await?,
            }
            let effects = write.context.effects;
            let foreground = Meta::new(&base).finalizers().contains(&meta::FOREGROUND_FINALIZER);
            let default =
                (target.kind.orphans_dependents() && !foreground).then_some(Propagation::Orphan);
            let marked = self.registry().mark_deleted(
                &target.kind,
                base.into(),
                &old,
                options.propagation.or(default),
                options.grace_period_seconds,
            );
            let outcome = match marked {
                Deletion::Remove => {
                    self.remove(context, target, options, &object, effects.ops).await?
                }
                Deletion::Mark(value) if options.dry_run => {
                    let encoded = self.encode(&target.kind, value).await?;
                    Some(pending(
                        ResponseObject::Rendered(encoded.into_value(Some(object.revision))?),
                        options,
                    ))
                }
                Deletion::Mark(value) => {
                    let ops = effects.ops;
                    self.mark(context, target, options, &object, value, ops).await?
                }
                Deletion::Unchanged => Some(pending(ResponseObject::Object(object), options)),
            };
            if let Some(written) = outcome {
                let mut warnings = effects.warnings;
                warnings.extend(default_warning(target, options));
                return Ok(WriteResponse { warnings, ..written });
            }
            contention.wait_to_retry(self, context, target).await?;
        }
    }

    async fn mark(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
        object: &Object,
        value: Validated,
        extra: Vec<Op>,
    ) -> Result<Option<WriteResponse>, Status> {
        let encoded = self.encode(&target.kind, value).await?;
        let mut ops = encoded.update(object.revision);
        ops.extend(extra);
        match self.commit(context, target, ops).await? {
            done @ OpResult::Done { .. } => {
                let stored = encoded.into_object(&done, Some(object.created));
                Ok(Some(pending(ResponseObject::Object(stored), options)))
            }
            OpResult::Conflict { .. } | OpResult::Aborted => Ok(None),
            refused => Err(op_error(&target.kind, &target.name, &refused)),
        }
    }

    async fn remove(
        &self,
        context: &Context,
        target: &Target,
        options: &DeleteOptions,
        object: &Object,
        extra: Vec<Op>,
    ) -> Result<Option<WriteResponse>, Status> {
        let old = self.working_copy(&target.kind, object.value(), object.revision).await?;
        if options.dry_run {
            return Ok(Some(write_response(deleted(target, old), Vec::new())));
        }
        let mut ops = self.registry().remove(&target.kind, object, &old);
        ops.extend(extra);
        match self.commit(context, target, ops).await? {
            OpResult::Done { .. } => Ok(Some(write_response(deleted(target, old), Vec::new()))),
            OpResult::Conflict { .. } | OpResult::Aborted => Ok(None),
            refused => Err(op_error(&target.kind, &target.name, &refused)),
        }
    }
}

/// The response for a deletion that is not complete yet. Upstream only returns 202 if
/// `orphanDependents` is false.
fn pending(object: ResponseObject, options: &DeleteOptions) -> WriteResponse {
    let accepted = options.orphan_dependents == Some(false);
    WriteResponse { accepted, ..write_response(object, Vec::new()) }
}

/// Some kinds warn if the client does not say what happens to dependents.
fn default_warning(target: &Target, options: &DeleteOptions) -> Option<String> {
    if options.propagation.is_some() {
        return None;
    }
    target.kind.deletion_warning().map(str::to_owned)
}

fn deleted(target: &Target, old: Value) -> ResponseObject {
    if target.kind.returns_deleted() {
        return ResponseObject::Rendered(old);
    }
    let mut details = json!({
        "name": target.name,
        "kind": target.kind.plural(),
        "uid": Meta::new(&old).uid(),
    });
    if !target.kind.group().is_empty() {
        details["group"] = json!(target.kind.group());
    }
    ResponseObject::Rendered(success(Some(details)))
}

/// `Status` of success.
pub(crate) fn success(details: Option<Value>) -> Value {
    let mut status =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
    if let Some(details) = details {
        status["details"] = details;
    }
    status
}

fn check_preconditions(
    target: &Target,
    options: &DeleteOptions,
    object: &Object,
) -> Result<(), Status> {
    if let Some(uid) = options.uid.as_deref().filter(|uid| **uid != *object.header.uid) {
        let message = format!(
            "the UID in the precondition ({uid}) does not match the UID in record ({}). The object might have been \
             deleted and then recreated",
            object.header.uid
        );
        return Err(conflict(&target.kind, &target.name, &message));
    }
    let stored = object.revision.to_string();
    if let Some(sent) = options.resource_version.as_deref().filter(|sent| *sent != stored) {
        let message = format!(
            "the ResourceVersion in the precondition ({sent}) does not match the ResourceVersion in record ({stored}). \
             The object might have been modified"
        );
        return Err(conflict(&target.kind, &target.name, &message));
    }
    Ok(())
}
