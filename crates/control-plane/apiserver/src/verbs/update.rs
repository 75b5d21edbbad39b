//! Update: PUT of a whole object, or of its status, scale or finalizers.

use std::collections::HashSet;

use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_base::status::{Reason, Status};
use kontiki_registry::{LazyObject, Validated};
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_state::Op;
use serde_json::Value;

use crate::admission::namespace_locks::NamespaceGuard;
use crate::admission::{self, Request};
use crate::errors::{MODIFIED, conflict};
use crate::request::body::Body;
use crate::request::decode::{decode, match_name, match_namespace};
use crate::request::{Context, ResponseObject, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;
use crate::verbs::modify::Change;
use crate::verbs::write::{field_manager, write_response};
use crate::versions;

impl ApiServer {
    /// Replaces an object (PUT).
    pub async fn update(
        &self,
        context: &Context,
        target: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        self.authorize(context, "update", target).await?;
        context.audit.record_request(&body.value);
        if target.subresource == Some(Subresource::Scale) {
            return self.update_scale(context, target, body, options).await;
        }
        let mut warnings = Vec::new();
        self.check_item_count(target, &target.kind, &body.value)?;
        let mut object = decode(&target.kind, body, options.field_validation, &mut warnings)?;
        match_namespace(target, &mut object)?;
        match_name(target, &mut object)?;
        self.apply_defaults(target, &target.kind, &mut object)?;
        let manager = field_manager(context, options);
        let now = self.now_rfc3339();
        self.catch_up(Meta::new(&object).resource_version()).await;
        if target.subresource.is_none()
            && target.kind.create_on_update()
            && let Some(created) = self
                .create_by_update(context, target, &object, &manager, options, &mut warnings)
                .await?
        {
            return Ok(WriteResponse::created(created, deduplicated(warnings)));
        }
        let has_revision = !Meta::new(&object).resource_version().is_empty();
        // A status update with a revision is never retried, so it needs no copy of the object.
        let is_single_attempt = has_revision && target.subresource == Some(Subresource::Status);
        let modified = self
            .modify(context, target, options, |old, _| {
                if !has_revision && !target.kind.unconditional_update() {
                    check_identity(target, old, &object)?;
                    return Err(unconditional(&target.kind, &target.name));
                }
                let new = match is_single_attempt {
                    // This can only happen if the update removes a Service and its addresses have
                    // changed meanwhile.
                    true if object.is_null() => {
                        return Err(conflict(&target.kind, &target.name, MODIFIED));
                    }
                    true => std::mem::take(&mut object),
                    false => object.clone(),
                };
                Ok(Change {
                    writer: Some(self.writer(target, &manager, &now)),
                    has_revision,
                    ..Change::to(new)
                })
            })
            .await
            .map_err(|refused| refused.with_warnings(&warnings))?;
        warnings.extend(modified.warnings);
        let answer = self.convert_response(&target.kind, modified.response).await?;
        Ok(write_response(answer, deduplicated(warnings)))
    }

    /// Creates the object if a PUT names one that does not exist. Returns `None` if it exists.
    async fn create_by_update(
        &self,
        context: &Context,
        target: &Target,
        object: &Value,
        manager: &str,
        options: &WriteOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Option<ResponseObject>, Status> {
        match self.find_or_catch_up(context, target).await {
            Err(status) if status.reason == Reason::NotFound => {}
            found => return found.map(|_| None),
        }
        self.authorize(context, "create", target).await?;
        let mut object = object.clone();
        metadata_mut(&mut object).remove("resourceVersion");
        let now = self.now_rfc3339();
        let mut object = LazyObject::created(self.writer(target, manager, &now), object);
        target.kind.to_stored(&mut object);
        let created = self.create_object(context, target, object, options, warnings).await;
        match created {
            // Someone else has just created it, so it can be updated.
            Err(status) if status.has_local_reason(Reason::AlreadyExists) => Ok(None),
            created => Ok(Some(self.convert_response(&target.kind, created?).await?)),
        }
    }

    /// Admits and validates a changed object, whichever verb has changed it. `old` is in the stored
    /// version.
    pub(crate) async fn admit_change(
        &self,
        context: &Context,
        target: &Target,
        options: &WriteOptions,
        old: &Value,
        change: Change<'_>,
    ) -> Result<Admitted, Status> {
        let kind = &target.kind;
        let mut new = change.value;
        let mut warnings = change.warnings;
        if change.skips_admission {
            let validated =
                self.registry().validate_component_update(kind, target.subresource, new, old)?;
            return Ok(Admitted { validated, ops: Vec::new(), warnings, _quota_lock: None });
        }
        if change.is_uid_precondition {
            check_identity(target, old, &new)?;
        }
        let sent = Meta::new(&new).resource_version();
        if !sent.is_empty() && sent != Meta::new(old).resource_version() {
            return Err(conflict(kind, &target.name, MODIFIED));
        }
        let request = Request {
            server: self,
            context,
            target,
            operation: admission::Operation::Update,
            old: Some(old),
            dry_run: options.dry_run,
            options: Some(options.into()),
        };
        if target.subresource == Some(Subresource::Scale) {
            let admitted =
                self.admit_scale(&request, old, new, change.writer, change.managed_fields);
            let mut admitted = admitted.await?;
            admitted.warnings.append(&mut warnings);
            return Ok(admitted);
        }
        let part = target.subresource.filter(|part| is_part_of_spec(*part));
        if let Some(part) = part {
            // Before managed fields are updated, because the other fields do not change and so get
            // no new owner.
            kind.prepare_subresource(part, &mut new, old);
        }
        if let Some(writer) = change.writer {
            let live = versions::in_version(kind, old);
            self.update_managed_fields(writer, &live, &mut new).await?;
        }
        kind.to_stored(&mut new);
        let mut write = request.begin();
        let validated = write.admit(new.into(), &mut warnings).await?;
        let mut effects = write.context.effects;
        warnings.append(&mut effects.warnings);
        Ok(Admitted { validated, ops: effects.ops, warnings, _quota_lock: effects.quota_lock })
    }
}

/// Whether a subresource is a part of the object's spec.
fn is_part_of_spec(subresource: Subresource) -> bool {
    matches!(subresource, Subresource::EphemeralContainers | Subresource::Resize)
}

/// A change that may be stored.
pub(crate) struct Admitted {
    /// The object, in the stored version.
    pub(crate) validated: Validated,
    /// Updates of quotas, for the same transaction.
    pub(crate) ops: Vec<Op>,
    pub(crate) warnings: Vec<String>,
    /// Serializes writes that count against the same quotas; held until the write is committed.
    pub(crate) _quota_lock: Option<NamespaceGuard>,
}

/// Some kinds require a revision in every update.
pub(crate) fn unconditional(kind: &Kind, name: &str) -> Status {
    let detail = "must be specified for an update";
    let error = FieldError::invalid("metadata.resourceVersion", 0, detail);
    // Upstream's message has the resource in place of the kind.
    invalid_status(kind.group(), kind.plural(), name, &[error])
}

/// If the body contains a uid, it must match.
fn check_identity(target: &Target, old: &Value, new: &Value) -> Result<(), Status> {
    let sent = Meta::new(new).uid();
    let stored = Meta::new(old).uid();
    if sent.is_empty() || sent == stored {
        return Ok(());
    }
    let message = format!(
        "StorageError: invalid object, Code: 4, Key: {}, ResourceVersion: 0, AdditionalErrorMsg: \
         Precondition failed: UID in precondition: {sent}, UID in object meta: {stored}",
        registry_key(target)
    );
    Err(conflict(&target.kind, &target.name, &message))
}

fn registry_key(target: &Target) -> String {
    let parts = ["/registry", target.kind.plural(), &target.namespace, &target.name];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

/// Removes duplicate warnings, which arise when a change is retried.
pub(crate) fn deduplicated(mut warnings: Vec<String>) -> Vec<String> {
    let mut seen = HashSet::new();
    warnings.retain(|warning| seen.insert(warning.clone()));
    warnings
}
