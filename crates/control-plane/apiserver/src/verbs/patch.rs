//! Patch: the four formats, with the same read-modify-write loop. Server-side apply creates objects
//! that do not exist.

use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::messages::{INVALID_VALUE, STRICT_DECODING_ERROR};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::SECRETS;
use kontiki_base::status::{Cause, Details, Reason, Status};
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_scheme::managed_fields::{Shape, duplicate_keys};
use serde_json::Value;

use crate::extensions::conversion::ownership::Conversions;
use crate::patch::{json, merge, strategic};
use crate::request::body::Body;
use crate::request::decode::{
    check_type, dedup_owners, drop_zero_revision, match_name, match_namespace, report,
    require_name, strict_errors,
};
use crate::request::{Context, PatchType, ResponseObject, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;
use crate::verbs::modify::Change;
use crate::verbs::update::{deduplicated, unconditional};
use crate::verbs::write::{field_manager, write_response};
use crate::versions;

/// Strategic merge patches need a Go type, which custom resources do not have.
const NOT_STRATEGIC: &str = "the body of the request was in an unknown format - accepted media types include: \
                             application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";

impl ApiServer {
    /// Patches an object, or applies it (server-side apply).
    pub async fn patch(
        &self,
        context: &Context,
        target: &Target,
        patch: PatchType,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        self.authorize(context, "patch", target).await?;
        context.audit.record_request(&body.value);
        if patch == PatchType::Strategic && target.kind.definition().is_some() {
            return Err(Status::new(Reason::UnsupportedMediaType, NOT_STRATEGIC));
        }
        let manager = options.field_manager.as_deref().unwrap_or("");
        if matches!(patch, PatchType::Apply { .. }) && manager.is_empty() {
            let error = FieldError::required("fieldManager", "is required for apply patch");
            return Err(invalid_status("meta.k8s.io", "PatchOptions", "", &[error]));
        }
        if target.subresource == Some(Subresource::Scale) {
            return self.patch_scale(context, target, patch, body, options).await;
        }
        if let PatchType::Apply { force } = patch {
            return self.apply(context, target, force, body, options).await;
        }
        let manager = field_manager(context, options);
        let now = self.now_rfc3339();
        if let Some(revision) =
            body.value.pointer("/metadata/resourceVersion").and_then(Value::as_str)
        {
            self.catch_up(revision).await;
        }
        let patch_errors = strict_errors_of(patch, &body);
        let modified = self
            .modify(context, target, options, |old, _| {
                let mut new = versions::in_version(&target.kind, old).into_owned();
                apply_patch(target, patch, &mut new, &body.value)?;
                let mut warnings = Vec::new();
                let new =
                    self.decode_patched(target, new, &patch_errors, options, &mut warnings)?;
                let has_lost_revision = Meta::new(&new).resource_version().is_empty();
                if has_lost_revision && !target.kind.unconditional_update() {
                    return Err(unconditional(&target.kind, &target.name));
                }
                Ok(Change {
                    writer: Some(self.writer(target, &manager, &now)),
                    has_revision: has_resource_version(patch, &body.value),
                    is_uid_precondition: false,
                    warnings,
                    ..Change::to(new)
                })
            })
            .await?;
        let answer = self.convert_response(&target.kind, modified.response).await?;
        Ok(write_response(answer, deduplicated(modified.warnings)))
    }

    /// Checks that a patch has produced a valid object of the kind.
    fn decode_patched(
        &self,
        target: &Target,
        mut new: Value,
        patch_errors: &[String],
        options: &WriteOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Value, Status> {
        let invalid = |new: &Value, error: String| {
            // Unlike upstream, this does not show patched Secrets, because error messages end up in
            // logs.
            let tree = match target.kind.resource() {
                SECRETS => "<secret>".to_owned(),
                _ => new.to_string(),
            };
            let message = format!("{INVALID_VALUE}: {tree:?}: {error}");
            let cause =
                Cause { reason: "FieldValueInvalid".into(), message, field: "patch".into() };
            Status::new(Reason::Invalid, format!(" \"\" is invalid: patch: {}", cause.message))
                .with_details(Details { causes: vec![cause], ..Details::default() })
        };
        check_type(&target.kind, &mut new).map_err(|status| match target.kind.definition() {
            None => invalid(&new, status.message),
            Some(_) => status,
        })?;
        self.check_item_count(target, &target.kind, &new)?;
        let unknown =
            strict_errors(&target.kind, &mut new).map_err(|error| invalid(&new, error))?;
        let strict = [patch_errors, unknown.as_slice()].concat();
        report(strict, options.field_validation, warnings)
            .map_err(|error| invalid(&new, format!("{STRICT_DECODING_ERROR}{error}")))?;
        match_namespace(target, &mut new)?;
        require_name(target, &mut new)?;
        warnings.extend(dedup_owners(&mut new, " after mutating admission happens"));
        self.apply_defaults(target, &target.kind, &mut new)?;
        Ok(new)
    }

    async fn apply(
        &self,
        context: &Context,
        target: &Target,
        force: bool,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let mut warnings = Vec::new();
        let manager = field_manager(context, options);
        let now = self.now_rfc3339();
        let config = self.decode_config(target, body, options, &mut warnings)?;
        let answers = Conversions::default();
        loop {
            if self.find(target).is_none() {
                self.read_barrier(context).await?;
            }
            if self.find(target).is_none() && target.subresource.is_none() {
                match self
                    .create_by_apply(context, target, &config, &manager, options, &mut warnings)
                    .await
                {
                    Err(status) if status.has_local_reason(Reason::AlreadyExists) => continue,
                    created => {
                        let object = self.convert_response(&target.kind, created?).await?;
                        return Ok(WriteResponse::created(object, warnings));
                    }
                }
            }
            let modified = self
                .modify(context, target, options, |old, _| {
                    let writer = answers.attach_to(self.writer(target, &manager, &now));
                    let live = versions::in_version(&target.kind, old);
                    let applied = writer.apply(Some(&live), &config, force);
                    answers.check()?;
                    let mut new = applied?;
                    reject_nulls(target, &new)?;
                    self.apply_defaults(target, &target.kind, &mut new)?;
                    Ok(Change {
                        has_revision: has_resource_version(PatchType::Apply { force }, &config),
                        is_uid_precondition: false,
                        ..Change::to(new)
                    })
                })
                .await;
            if self.convert_missing(&answers).await? {
                continue;
            }
            let modified = match modified {
                // The object was deleted meanwhile, so the apply has to create it.
                Err(status)
                    if status.has_local_reason(Reason::NotFound)
                        && target.subresource.is_none()
                        && self.find(target).is_none() =>
                {
                    continue;
                }
                modified => modified?,
            };
            warnings.extend(modified.warnings);
            let answer = self.convert_response(&target.kind, modified.response).await?;
            return Ok(write_response(answer, deduplicated(warnings)));
        }
    }

    async fn create_by_apply(
        &self,
        context: &Context,
        target: &Target,
        config: &Value,
        manager: &str,
        options: &WriteOptions,
        warnings: &mut Vec<String>,
    ) -> Result<ResponseObject, Status> {
        self.authorize(context, "create", target).await?;
        let uid = Meta::new(config).uid();
        if !uid.is_empty() {
            let message = format!(
                "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
            );
            return Err(crate::errors::conflict(&target.kind, &target.name, &message));
        }
        let now = self.now_rfc3339();
        let mut new = self.writer(target, manager, &now).apply(None, config, true)?;
        reject_nulls(target, &new)?;
        self.apply_defaults(target, &target.kind, &mut new)?;
        target.kind.to_stored(&mut new);
        self.create_object(context, target, new.into(), options, warnings).await
    }

    /// Decodes an applied configuration. Unknown fields are always rejected, because they could not
    /// have an owner.
    fn decode_config(
        &self,
        target: &Target,
        body: Body,
        options: &WriteOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Value, Status> {
        let duplicate_errors = body.duplicate_errors();
        let mut config = body.value;
        if !config.is_object() {
            return Err(Status::bad_request("error decoding patch: not an object"));
        }
        check_type(&target.kind, &mut config)?;
        self.check_item_count(target, &target.kind, &config)?;
        // This limits the size of the defaults, because the merge copies the default of a list's
        // key into each item that lacks the key.
        target.kind.check_defaults(&config)?;
        if config.pointer("/metadata/managedFields").is_some_and(|entries| !entries.is_null()) {
            return Err(Status::bad_request("metadata.managedFields must be nil"));
        }
        let kind = &target.kind;
        let broken = |error: &str| {
            Status::internal(format!(
                "failed to create typed patch object ({}/{}; {}/{}, Kind={}): {error}",
                target.namespace,
                target.name,
                kind.group(),
                kind.version(),
                kind.kind()
            ))
        };
        let unknown = kind.prune_applied(&mut config).map_err(|error| broken(&error))?;
        let mut wrong: Vec<String> =
            unknown.iter().map(|path| format!(".{path}: field not declared in schema")).collect();
        wrong.extend(duplicate_keys(Shape::new(&kind.schema()), &config));
        match wrong.as_slice() {
            [] => {}
            [line] => return Err(broken(line)),
            lines => return Err(broken(&format!("errors:\n  {}", lines.join("\n  ")))),
        }
        report(duplicate_errors, options.field_validation, warnings).map_err(|error| {
            Status::bad_request(format!(
                "error strict decoding YAML: error converting YAML to JSON: {error}"
            ))
        })?;
        drop_zero_revision(&mut config);
        match_namespace(target, &mut config)?;
        // A configuration may leave the name out, but not clear it.
        if Meta::new(&config).get("name").is_some() {
            require_name(target, &mut config)?;
        }
        match_name(target, &mut config)?;
        Ok(config)
    }
}

/// Fails if an apply has set a field of a custom object to null, although the field is not
/// nullable.
fn reject_nulls(target: &Target, applied: &Value) -> Result<(), Status> {
    let Kind::Custom(kind) = &target.kind else {
        return Ok(());
    };
    let errors = kind.applied_nulls(applied, target.subresource);
    if errors.is_empty() { Ok(()) } else { Err(target.kind.invalid(applied, &errors)) }
}

/// The errors of strict decoding in the patch itself.
fn strict_errors_of(patch: PatchType, body: &Body) -> Vec<String> {
    let duplicates = body.duplicate_errors();
    if patch != PatchType::Json {
        return duplicates;
    }
    let duplicates = duplicates.iter().map(|error| format!("json patch {error}"));
    duplicates.chain(json::unknown_fields(&body.value)).collect()
}

fn apply_patch(
    target: &Target,
    patch: PatchType,
    document: &mut Value,
    body: &Value,
) -> Result<(), Status> {
    match patch {
        PatchType::Json => json::apply(document, body),
        PatchType::Merge => merge::apply(document, body),
        PatchType::Strategic => preserving_type(document, |document| {
            strategic::apply(Shape::new(&target.kind.schema()), document, body)
        }),
        PatchType::Apply { .. } => {
            Err(Status::internal("server-side apply cannot be used as a plain patch"))
        }
    }
}

/// Applies a strategic patch and restores `apiVersion` and `kind`. Like upstream, this ignores the
/// type in the patch: to scale a Deployment, Ansible sends a Scale with the kind `Deployment`.
pub(crate) fn preserving_type(
    document: &mut Value,
    apply: impl FnOnce(&mut Value) -> Result<(), Status>,
) -> Result<(), Status> {
    let before = ["apiVersion", "kind"].map(|field| (field, document.get(field).cloned()));
    apply(document)?;
    let Some(after) = document.as_object_mut() else {
        return Ok(());
    };
    for (field, value) in before {
        match value {
            Some(value) => after.insert(field.to_owned(), value),
            None => after.remove(field),
        };
    }
    Ok(())
}

/// Whether the patch contains a revision.
pub(crate) fn has_resource_version(patch: PatchType, body: &Value) -> bool {
    match patch {
        PatchType::Json => body
            .as_array()
            .is_some_and(|ops| ops.iter().any(|op| op["path"] == "/metadata/resourceVersion")),
        _ => {
            let revision = body.pointer("/metadata/resourceVersion").and_then(Value::as_str);
            revision.is_some_and(|it| !matches!(it, "" | "0"))
        }
    }
}
