//! `kontiki.api.v1.ObjectService`: one method for each verb.

use kontiki_apiserver::{
    Body, Context, DeleteOptions, GetOptions, ListOptions, PatchType, Propagation, Target,
    shown_item,
};
use kontiki_base::limits::OBJECT_BYTES;
use kontiki_base::status::Status;
use kontiki_kinds::Kinds;
use kontiki_proto::api as proto;
use kontiki_proto::api::object_service_server::ObjectService;
use tonic::{Request, Response};

use crate::convert::{answer, creatable, named, object, some, target, write_options};
use crate::face::{Asked, Face};
use crate::{batch, watch};

/// The service.
#[derive(Clone)]
pub struct Service {
    face: Face,
}

impl Service {
    /// Over an API server.
    pub const fn new(face: Face) -> Self {
        Self { face }
    }

    /// What a call is about, among the kinds of this moment.
    fn asked(
        &self,
        method: &'static str,
        verb: &'static str,
        reference: Option<&proto::ObjectRef>,
    ) -> Asked {
        Asked::of(&self.face.api.kinds(), method, verb, reference)
    }
}

/// Objects of one page, if the client names no size.
const DEFAULT_PAGE_SIZE: u64 = 100;
/// Objects of one page at most.
const MAX_PAGE_SIZE: u64 = 500;
/// A page ends with the object that brings it to this size, however few objects it has.
const PAGE_BYTES: usize = 2 << 20;
/// Largest message that gRPC clients accept by default.
const MESSAGE_BYTES: usize = 4 << 20;
// The last object may exceed the page's bytes by its own, and names and framing take a KiB each.
const _: () = assert!(PAGE_BYTES + OBJECT_BYTES + MAX_PAGE_SIZE as usize * 1024 <= MESSAGE_BYTES);

fn stale(allow: bool) -> Option<String> {
    allow.then(|| "0".to_owned())
}

/// A target that must name a collection.
pub fn collection(kinds: &Kinds, reference: Option<proto::ObjectRef>) -> Result<Target, Status> {
    let target = target(kinds, reference)?;
    if !target.name.is_empty() || target.subresource.is_some() {
        return Err(Status::bad_request(
            "ref: names one object, not a collection",
        ));
    }
    Ok(target)
}

/// The one object that a request is about.
async fn one(
    face: &Face,
    context: &Context,
    reference: Option<proto::ObjectRef>,
) -> Result<Target, Status> {
    let kinds = face.kinds_for(context, reference.as_ref()).await?;
    named(&kinds, reference)
}

async fn get(
    face: &Face,
    context: &Context,
    request: proto::GetRequest,
) -> Result<proto::GetResponse, Status> {
    let target = one(face, context, request.r#ref).await?;
    let options = GetOptions {
        resource_version: stale(request.allow_stale),
    };
    let got = face.api.get(context, &target, &options).await?;
    context.audit.answers(|| got.json());
    Ok(proto::GetResponse {
        object: answer(&target, &got),
    })
}

async fn list(
    face: &Face,
    context: &Context,
    request: proto::ListRequest,
) -> Result<proto::ListResponse, Status> {
    let kinds = face.kinds_for(context, request.r#ref.as_ref()).await?;
    let target = collection(&kinds, request.r#ref)?;
    let limit = u64::try_from(request.page_size)
        .map_err(|_| Status::bad_request("page_size: must not be negative"))?;
    let options = ListOptions {
        label_selector: some(request.label_selector),
        field_selector: some(request.field_selector),
        limit: match limit {
            0 => DEFAULT_PAGE_SIZE,
            limit => limit.min(MAX_PAGE_SIZE),
        },
        max_bytes: PAGE_BYTES as u64,
        continue_: some(request.page_token),
        resource_version: stale(request.allow_stale),
        resource_version_match: None,
    };
    let page = face.api.list(context, &target, &options).await?;
    let objects = page.items.iter().map(|item| {
        let shown = shown_item(&target.kind, item);
        object(&target.kind, shown.as_ref().unwrap_or(item))
    });
    Ok(proto::ListResponse {
        objects: objects.collect(),
        revision: page.revision,
        next_page_token: page.continue_,
    })
}

/// Creates; also as part of a batch.
pub async fn create(
    face: &Face,
    context: &Context,
    request: proto::CreateRequest,
) -> Result<proto::CreateResponse, Status> {
    let kinds = face.kinds_for(context, request.r#ref.as_ref()).await?;
    let target = creatable(&kinds, request.r#ref)?;
    let options = write_options(request.options)?;
    let body = Body::from_json(&request.json)?;
    let written = face.api.create(context, &target, body, &options).await?;
    context.audit.answers(|| written.object.json());
    Ok(proto::CreateResponse {
        object: answer(&target, &written.object),
        warnings: written.warnings,
    })
}

/// Replaces; also as part of a batch.
pub async fn update(
    face: &Face,
    context: &Context,
    request: proto::UpdateRequest,
) -> Result<proto::UpdateResponse, Status> {
    let target = one(face, context, request.r#ref).await?;
    let options = write_options(request.options)?;
    let body = Body::from_json(&request.json)?;
    let written = face.api.update(context, &target, body, &options).await?;
    context.audit.answers(|| written.object.json());
    Ok(proto::UpdateResponse {
        object: answer(&target, &written.object),
        warnings: written.warnings,
    })
}

async fn patch(
    face: &Face,
    context: &Context,
    request: proto::PatchRequest,
) -> Result<proto::PatchResponse, Status> {
    use proto::patch_request::Type;
    let format = match request.r#type() {
        Type::Json => PatchType::Json,
        Type::Merge => PatchType::Merge,
        Type::StrategicMerge => PatchType::Strategic,
        Type::Unspecified => return Err(Status::bad_request("type: Required value")),
    };
    let target = one(face, context, request.r#ref).await?;
    let options = write_options(request.options)?;
    let body = Body::from_json(&request.patch)?;
    let patching = face.api.patch(context, &target, format, body, &options);
    let written = patching.await?;
    context.audit.answers(|| written.object.json());
    Ok(proto::PatchResponse {
        object: answer(&target, &written.object),
        warnings: written.warnings,
    })
}

async fn apply(
    face: &Face,
    context: &Context,
    request: proto::ApplyRequest,
) -> Result<proto::ApplyResponse, Status> {
    let target = one(face, context, request.r#ref).await?;
    let options = write_options(request.options)?;
    if options.field_manager.is_none() {
        return Err(Status::bad_request("options.field_manager: Required value"));
    }
    let format = PatchType::Apply {
        force: request.force,
    };
    let body = Body::from_json(&request.json)?;
    let applying = face.api.patch(context, &target, format, body, &options);
    let written = applying.await?;
    context.audit.answers(|| written.object.json());
    Ok(proto::ApplyResponse {
        object: answer(&target, &written.object),
        warnings: written.warnings,
        created: written.created,
    })
}

/// Deletes; also as part of a batch.
pub async fn delete(
    face: &Face,
    context: &Context,
    request: proto::DeleteRequest,
) -> Result<proto::DeleteResponse, Status> {
    let kinds = face.kinds_for(context, request.r#ref.as_ref()).await?;
    let (target, options) = deletion(&kinds, request)?;
    let written = face.api.delete(context, &target, &options).await?;
    context.audit.answers(|| written.object.json());
    Ok(proto::DeleteResponse {
        object: answer(&target, &written.object),
    })
}

/// What a delete names, and how.
pub fn deletion(
    kinds: &Kinds,
    request: proto::DeleteRequest,
) -> Result<(Target, DeleteOptions), Status> {
    let target = named(kinds, request.r#ref)?;
    let policy = request.propagation_policy;
    let propagation = Propagation::parse(&policy);
    if propagation.is_none() && !policy.is_empty() {
        let message = format!("propagation_policy: Unsupported value: {policy:?}");
        return Err(Status::bad_request(message));
    }
    let revision = request.precondition_revision;
    let options = DeleteOptions {
        grace_period_seconds: request.grace_period_seconds,
        propagation,
        orphan_dependents: None,
        uid: some(request.precondition_uid),
        resource_version: (revision > 0).then(|| revision.to_string()),
        dry_run: write_options(request.options)?.dry_run,
    };
    Ok((target, options))
}

/// Serves a method that takes one request about one resource and gives one answer, by the function named last. `$verb` is what
/// authorization and flow control call it.
macro_rules! unary {
    ($self:ident, $request:ident, $method:literal, $verb:literal, $serve:path) => {{
        let method = concat!("/kontiki.api.v1.ObjectService/", $method);
        let context = $self.face.context(method, &$request).await?;
        let asked = $self.asked(method, $verb, $request.get_ref().r#ref.as_ref());
        let serving = $serve(&$self.face, &context, $request.into_inner());
        $self.face.unary(&context, &asked, serving).await
    }};
}

#[tonic::async_trait]
impl ObjectService for Service {
    type WatchStream = watch::Responses;

    async fn get(
        &self,
        request: Request<proto::GetRequest>,
    ) -> Result<Response<proto::GetResponse>, tonic::Status> {
        unary!(self, request, "Get", "get", get)
    }

    async fn list(
        &self,
        request: Request<proto::ListRequest>,
    ) -> Result<Response<proto::ListResponse>, tonic::Status> {
        let method = "/kontiki.api.v1.ObjectService/List";
        let context = self.face.context(method, &request).await?;
        let asked = self
            .asked(method, "list", request.get_ref().r#ref.as_ref())
            .page_size(request.get_ref().page_size);
        self.face
            .unary(
                &context,
                &asked,
                list(&self.face, &context, request.into_inner()),
            )
            .await
    }

    async fn watch(
        &self,
        request: Request<proto::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, tonic::Status> {
        let method = "/kontiki.api.v1.ObjectService/Watch";
        let context = self.face.context(method, &request).await?;
        let asked = self.asked(method, "watch", request.get_ref().r#ref.as_ref());
        watch::start(&self.face, &context, &asked, request.into_inner()).await
    }

    async fn create(
        &self,
        request: Request<proto::CreateRequest>,
    ) -> Result<Response<proto::CreateResponse>, tonic::Status> {
        unary!(self, request, "Create", "create", create)
    }

    async fn update(
        &self,
        request: Request<proto::UpdateRequest>,
    ) -> Result<Response<proto::UpdateResponse>, tonic::Status> {
        unary!(self, request, "Update", "update", update)
    }

    async fn patch(
        &self,
        request: Request<proto::PatchRequest>,
    ) -> Result<Response<proto::PatchResponse>, tonic::Status> {
        unary!(self, request, "Patch", "patch", patch)
    }

    async fn apply(
        &self,
        request: Request<proto::ApplyRequest>,
    ) -> Result<Response<proto::ApplyResponse>, tonic::Status> {
        unary!(self, request, "Apply", "patch", apply)
    }

    async fn delete(
        &self,
        request: Request<proto::DeleteRequest>,
    ) -> Result<Response<proto::DeleteResponse>, tonic::Status> {
        unary!(self, request, "Delete", "delete", delete)
    }

    async fn batch(
        &self,
        request: Request<proto::BatchRequest>,
    ) -> Result<Response<proto::BatchResponse>, tonic::Status> {
        let method = "/kontiki.api.v1.ObjectService/Batch";
        let context = self.face.context(method, &request).await?;
        let asked = Asked::call(method);
        self.face
            .unary(
                &context,
                &asked,
                batch::run(&self.face, &context, request.into_inner()),
            )
            .await
    }
}
