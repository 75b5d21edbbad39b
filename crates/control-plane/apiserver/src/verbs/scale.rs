//! The scale subresource: creates a Scale from a workload, and applies a Scale to one.

use kontiki_apimachinery::field_error::invalid_status;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_scheme::managed_fields::FieldManager;
use kontiki_state::Object;
use serde_json::Value;

use crate::admission::{Effects, Request};
use crate::patch::{json, merge};
use crate::request::body::Body;
use crate::request::decode::recheck;
use crate::request::{Context, PatchType, ResponseObject, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;
use crate::verbs::modify::{Change, Modified};
use crate::verbs::patch::{has_resource_version, preserving_type};
use crate::verbs::update::{Admitted, deduplicated};
use crate::verbs::write::{field_manager, write_response};
use crate::versions;

fn scale_of(kind: &Kind, object: &Value) -> Result<Value, Status> {
    kind.scale_of(object).map_err(Status::internal)
}

impl ApiServer {
    /// The Scale of a stored workload.
    pub(crate) async fn scale_of(&self, kind: &Kind, object: &Object) -> Result<Value, Status> {
        scale_of(kind, &self.working_copy(kind, object).await?)
    }

    pub(crate) async fn update_scale(
        &self,
        context: &Context,
        target: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        check_scale(target, &body.value)?;
        self.catch_up(Meta::new(&body.value).resource_version())
            .await;
        let has_revision = !Meta::new(&body.value).resource_version().is_empty();
        self.write_scale(context, target, options, has_revision, |_| {
            Ok(body.value.clone())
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
        self.write_scale(context, target, options, has_revision, |scale| {
            let mut scale = scale.clone();
            match patch {
                PatchType::Json => json::apply(&mut scale, &body.value)?,
                // A Scale has no lists, so a strategic patch is the same as a merge patch.
                PatchType::Strategic => {
                    preserving_type(&mut scale, |scale| merge::apply(scale, &body.value))?
                }
                _ => merge::apply(&mut scale, &body.value)?,
            }
            check_scale(target, &scale)?;
            Ok(scale)
        })
        .await
    }

    async fn write_scale(
        &self,
        context: &Context,
        target: &Target,
        options: &WriteOptions,
        has_revision: bool,
        change: impl Fn(&Value) -> Result<Value, Status>,
    ) -> Result<WriteResponse, Status> {
        let (manager, now) = (field_manager(context, options), self.now_rfc3339());
        let Modified {
            response: answer,
            warnings,
        } = self
            .modify(context, target, options, |old, _| {
                Ok(Change {
                    writer: Some(self.writer(target, &manager, &now)),
                    has_revision,
                    ..Change::to(change(&scale_of(&target.kind, old)?)?)
                })
            })
            .await?;
        let answer = self.convert_response(&target.kind, answer).await?;
        let scale = scale_of(&target.kind, &answer.value())?;
        Ok(write_response(
            ResponseObject::Rendered(scale),
            deduplicated(warnings),
        ))
    }

    /// Admission of a Scale and of the workload that it changes. Admission plugins see the Scale; the workload's own validation
    /// checks the result.
    pub(crate) async fn admit_scale(
        &self,
        request: &Request<'_>,
        old: &Value,
        mut scale: Value,
        writer: Option<FieldManager<'_>>,
    ) -> Result<Admitted, Status> {
        let (target, kind) = (request.target, &request.target.kind);
        let old_scale = scale_of(kind, old)?;
        let request = Request {
            old: Some(&old_scale),
            ..*request
        };
        let mut effects = Effects::for_request(&request);
        request.mutate_by_plugins(&mut scale, &mut effects).await?;
        check_scale(target, &scale)?;
        let mut new = old.clone();
        let applied = kind.apply_scale(&mut new, &scale);
        applied.map_err(|errors| invalid_status("autoscaling", "Scale", &target.name, &errors))?;
        if let Some(writer) = writer {
            let live = versions::in_version(kind, old);
            self.update_managed_fields(writer, &live, &mut new).await?;
        }
        kind.to_stored(&mut new);
        recheck(kind, &mut new)?;
        let validated = self.registry().validate_update(kind, None, new, old)?;
        let mut warnings = kind.warnings(&validated.object, Some(old));
        let scale = scale_of(kind, &validated.object)?;
        request
            .validate_by_plugins(Some(&scale), &mut effects)
            .await?;
        warnings.append(&mut effects.warnings);
        Ok(Admitted {
            validated,
            ops: effects.ops,
            warnings,
            _quota_lock: effects.quota_lock,
        })
    }
}

/// Checks that a body is a Scale for this workload.
fn check_scale(target: &Target, scale: &Value) -> Result<(), Status> {
    let spec = &scale["spec"];
    if !scale.is_object() || !(spec.is_null() || spec.is_object()) {
        let message = "the object provided is unrecognized (must be of type Scale): not an object with a spec";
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
    let meta = Meta::new(scale);
    if !meta.name().is_empty() && meta.name() != target.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({}) does not match the name on the URL ({})",
            meta.name(),
            target.name
        )));
    }
    let replicas = &spec["replicas"];
    if !replicas.is_null() && !replicas.is_i64() {
        return Err(Status::bad_request(
            "Scale in version \"v1\" cannot be handled as a Scale: json: cannot unmarshal into Go struct field \
             ScaleSpec.spec.replicas of type int32",
        ));
    }
    Ok(())
}
