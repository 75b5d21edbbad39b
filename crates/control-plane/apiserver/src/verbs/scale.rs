//! The scale subresource: creates a Scale from a workload, and applies a Scale to one.

use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::messages::UNKNOWN_FIELD;
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_base::status::Status;
use kontiki_registry::LazyObject;
use kontiki_scheme::kind::Kind;
use kontiki_scheme::managed_fields::FieldManager;
use kontiki_state::Object;
use serde_json::{Value, json};

use crate::admission::{Effects, Request};
use crate::patch::{json, merge};
use crate::request::body::Body;
use crate::request::decode::{drop_zero_revision, match_name, match_namespace, recheck, report};
use crate::request::{
    Context, FieldValidation, PatchType, ResponseObject, Target, WriteOptions, WriteResponse,
};
use crate::server::ApiServer;
use crate::verbs::modify::{Change, Modified};
use crate::verbs::patch::{has_resource_version, preserving_type};
use crate::verbs::update::{Admitted, deduplicated};
use crate::verbs::write::{field_manager, write_response};
use crate::versions;

fn scale_of(kind: &Kind, object: &Value) -> Result<Value, Status> {
    kind.scale_of(object).map_err(Status::internal)
}

/// The Scale that a write starts from. A custom resource that has no replicas yet cannot be read as
/// a Scale, but can be scaled.
fn scale_to_change(kind: &Kind, object: &Value) -> Result<Value, Status> {
    scale_of(kind, object).or_else(|error| {
        let mut object = object.clone();
        kind.apply_scale(&mut object, &json!({})).map_err(|_| error)?;
        scale_of(kind, &object)
    })
}

fn invalid_scale(target: &Target, errors: &[FieldError]) -> Status {
    invalid_status("autoscaling", "Scale", &target.name, errors)
}

impl ApiServer {
    /// The Scale of a stored workload.
    pub(crate) async fn scale_of(&self, kind: &Kind, object: &Object) -> Result<Value, Status> {
        scale_of(kind, &self.working_copy(kind, object.try_value()?, object.revision).await?)
    }

    pub(crate) async fn update_scale(
        &self,
        context: &Context,
        target: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let mut scale = body.value;
        let warnings = decode_scale(target, &mut scale, options.field_validation)?;
        let revision = Meta::new(&scale).resource_version();
        self.catch_up(revision).await;
        self.write_scale(context, target, options, |_, writer| {
            Ok(Change {
                writer: Some(writer),
                has_revision: !revision.is_empty(),
                warnings: warnings.clone(),
                ..Change::to(scale.clone())
            })
        })
        .await
    }

    pub(crate) async fn patch_scale(
        &self,
        context: &Context,
        target: &Target,
        patch: PatchType,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let has_revision = has_resource_version(patch, &body.value);
        self.write_scale(context, target, options, |old, writer| {
            let mut scale = scale_to_change(&target.kind, old)?;
            match patch {
                PatchType::Json => json::apply(&mut scale, &body.value)?,
                PatchType::Merge => merge::apply(&mut scale, &body.value)?,
                // A Scale has no lists, so a strategic patch is the same as a merge patch.
                PatchType::Strategic => {
                    preserving_type(&mut scale, |scale| merge::apply(scale, &body.value))?;
                }
                PatchType::Apply { force } => {
                    return Ok(Change {
                        has_revision,
                        ..apply_scale(target, old, body.value.clone(), writer, force)?
                    });
                }
            }
            // A patch that results in a value of the wrong type is `Invalid`, whereas a PUT with
            // such a value is a `BadRequest`.
            if let Err(error) = kontiki_scheme::scale::check(&mut scale.clone()) {
                let error = FieldError::invalid("patch", scale.to_string(), error.0);
                return Err(invalid_status("", "", "", &[error]));
            }
            let warnings = decode_scale(target, &mut scale, options.field_validation)?;
            if scale["spec"]["replicas"].is_null() && scale_of(&target.kind, old).is_err() {
                return Err(Status::bad_request("the spec replicas field cannot be empty"));
            }
            Ok(Change { writer: Some(writer), has_revision, warnings, ..Change::to(scale) })
        })
        .await
    }

    /// `change` computes the new Scale from the workload.
    async fn write_scale(
        &self,
        context: &Context,
        target: &Target,
        options: &WriteOptions,
        change: impl for<'w> Fn(&Value, FieldManager<'w>) -> Result<Change<'w>, Status>,
    ) -> Result<WriteResponse, Status> {
        let manager = field_manager(context, options);
        let now = self.now_rfc3339();
        let Modified { response: answer, warnings } = self
            .modify(context, target, options, |old, _| {
                change(old, self.writer(target, &manager, &now))
            })
            .await?;
        let answer = self.convert_response(&target.kind, answer).await?;
        let scale = scale_of(&target.kind, &answer.value())?;
        Ok(write_response(ResponseObject::Rendered(scale), deduplicated(warnings)))
    }

    /// Admission of a Scale and of the workload that it changes. Admission plugins see the Scale;
    /// the workload's own validation checks the result.
    pub(crate) async fn admit_scale(
        &self,
        request: &Request<'_>,
        old: &Value,
        scale: Value,
        writer: Option<FieldManager<'_>>,
        managed_fields: Option<Value>,
    ) -> Result<Admitted, Status> {
        let target = request.target;
        let kind = &request.target.kind;
        let old_scale = scale_to_change(kind, old)?;
        let request = Request { old: Some(&old_scale), ..*request };
        let mut effects = Effects::for_request(&request);
        let mut scale = LazyObject::from(scale);
        request.mutate_by_plugins(&mut scale, &mut effects).await?;
        decode_scale(target, &mut scale, FieldValidation::Ignore)?;
        let mut new = old.clone();
        kind.apply_scale(&mut new, &scale).map_err(|errors| invalid_scale(target, &errors))?;
        match managed_fields {
            None => {}
            Some(Value::Null) => _ = metadata_mut(&mut new).remove("managedFields"),
            Some(entries) => _ = metadata_mut(&mut new).insert("managedFields".into(), entries),
        }
        if let Some(writer) = writer {
            let live = versions::in_version(kind, old);
            self.update_managed_fields(writer, &live, &mut new).await?;
        }
        kind.to_stored(&mut new);
        recheck(kind, &mut new)?;
        let validated = self.registry().validate_update(kind, None, new, old)?;
        let mut warnings = kind.warnings(&validated.object, Some(old));
        let mut scale = LazyObject::from(scale_of(kind, &validated.object)?);
        request.validate_by_plugins(Some(&mut scale), &mut effects).await?;
        warnings.append(&mut effects.warnings);
        Ok(Admitted { validated, ops: effects.ops, warnings, _quota_lock: effects.quota_lock })
    }
}

/// Applies a Scale to the one field of the workload that it stands for, so that it conflicts with
/// the other owners of that field.
fn apply_scale<'w>(
    target: &Target,
    old: &Value,
    mut sent: Value,
    writer: FieldManager<'w>,
    force: bool,
) -> Result<Change<'w>, Status> {
    let kind = &target.kind;
    decode_scale(target, &mut sent, FieldValidation::Strict)?;
    let mut config = json!({"apiVersion": kind.api_version(), "kind": kind.kind()});
    if !sent["spec"]["replicas"].is_null() {
        kind.apply_scale(&mut config, &sent).map_err(|errors| invalid_scale(target, &errors))?;
    }
    let mut applied = writer.apply(Some(&versions::in_version(kind, old)), &config, force)?;
    sent["spec"] = scale_to_change(kind, &applied)?["spec"].take();
    Ok(Change {
        managed_fields: Some(applied["metadata"]["managedFields"].take()),
        ..Change::to(sent)
    })
}

/// Checks that a body is a Scale for this workload. Returns warnings about unknown fields: a
/// misspelled `replicas` means zero.
fn decode_scale(
    target: &Target,
    scale: &mut Value,
    validation: FieldValidation,
) -> Result<Vec<String>, Status> {
    if !scale.is_object() {
        let message = "the object provided is unrecognized (must be of type Scale): not an object";
        return Err(Status::bad_request(message));
    }
    let kind = scale["kind"].as_str().unwrap_or("Scale");
    let api_version = scale["apiVersion"].as_str().unwrap_or("autoscaling/v1");
    if kind != "Scale" || api_version != "autoscaling/v1" {
        return Err(Status::bad_request(format!(
            "the API version in the data ({api_version}, Kind={kind}) does not match the expected API version \
             (autoscaling/v1, Kind=Scale)"
        )));
    }
    let malformed = |cause: String| {
        Status::bad_request(format!(
            "Scale in version \"v1\" cannot be handled as a Scale: {cause}"
        ))
    };
    let checked = kontiki_scheme::scale::check(scale).map_err(|error| malformed(error.0))?;
    let unknown = checked.unknown.iter().map(|path| format!("{UNKNOWN_FIELD}\"{path}\""));
    let mut warnings = Vec::new();
    report(unknown.collect(), validation, &mut warnings)
        .map_err(|error| malformed(format!("strict decoding error: {error}")))?;
    drop_zero_revision(scale);
    match_namespace(target, scale)?;
    match_name(target, scale)?;
    Ok(warnings)
}
