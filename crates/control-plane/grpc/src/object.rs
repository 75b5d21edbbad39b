//! `kontiki.api.v1.ObjectService`: one method for each verb.

use kontiki_apiserver::{
    Body, Context, DeleteOptions, GetOptions, ListOptions, PatchType, Propagation, Target,
    convert_item,
};
use kontiki_base::limits::OBJECT_BYTES;
use kontiki_base::status::Status;
use kontiki_kinds::Kinds;
use kontiki_proto::api as proto;
use kontiki_proto::api::object_service_server::ObjectService;
use tonic::{Request, Response};

use crate::convert::{
    create_target, non_empty, object, object_target, target, to_proto_result, write_options,
};
use crate::interceptor::{CallInterceptor, RequestAttributes};
use crate::{batch, watch};

#[derive(Clone)]
pub struct Service {
    interceptor: CallInterceptor,
}

impl Service {
    pub const fn new(interceptor: CallInterceptor) -> Self {
        Self { interceptor }
    }

    fn attributes(
        &self,
        method: &'static str,
        verb: &'static str,
        reference: Option<&proto::ObjectRef>,
    ) -> RequestAttributes {
        RequestAttributes::resource(&self.interceptor.api.kinds(), method, verb, reference)
    }
}

const DEFAULT_PAGE_SIZE: u64 = 100;
const MAX_PAGE_SIZE: u64 = 500;
/// A page ends with the object that brings it to this size, however few objects it has.
const PAGE_BYTES: usize = 2 << 20;
/// Largest message that gRPC clients accept by default.
const MESSAGE_BYTES: usize = 4 << 20;
// The last object may overshoot the page size by its own size. Allow 1 KiB per object for names and
// framing.
const _: () = assert!(PAGE_BYTES + OBJECT_BYTES + MAX_PAGE_SIZE as usize * 1024 <= MESSAGE_BYTES);

/// The `resourceVersion` for a read: "0" allows any revision.
fn read_revision(allow: bool) -> Option<String> {
    allow.then(|| "0".to_owned())
}

/// Resolves a reference that must name a collection.
pub fn collection(kinds: &Kinds, reference: Option<proto::ObjectRef>) -> Result<Target, Status> {
    let target = target(kinds, reference)?;
    if !target.name.is_empty() || target.subresource.is_some() {
        return Err(Status::bad_request("ref: must name a collection, not an object"));
    }
    Ok(target)
}

/// Resolves a reference to a single object, whose CRD may just have been created.
async fn resolve_object(
    interceptor: &CallInterceptor,
    context: &Context,
    reference: Option<proto::ObjectRef>,
) -> Result<Target, Status> {
    let kinds = interceptor.kinds_for(context, reference.as_ref()).await?;
    object_target(&kinds, reference)
}

async fn get(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::GetRequest,
) -> Result<proto::GetResponse, Status> {
    let target = resolve_object(interceptor, context, request.r#ref).await?;
    let options = GetOptions { resource_version: read_revision(request.allow_stale) };
    let result = interceptor.api.get(context, &target, &options).await?;
    context.audit.record_response(|| result.json());
    Ok(proto::GetResponse { object: to_proto_result(&target, &result) })
}

async fn list(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::ListRequest,
) -> Result<proto::ListResponse, Status> {
    let kinds = interceptor.kinds_for(context, request.r#ref.as_ref()).await?;
    let target = collection(&kinds, request.r#ref)?;
    let limit = u64::try_from(request.page_size)
        .map_err(|_| Status::bad_request("page_size: must not be negative"))?;
    let options = ListOptions {
        label_selector: non_empty(request.label_selector),
        field_selector: non_empty(request.field_selector),
        limit: match limit {
            0 => DEFAULT_PAGE_SIZE,
            limit => limit.min(MAX_PAGE_SIZE),
        },
        max_bytes: PAGE_BYTES as u64,
        continue_: non_empty(request.page_token),
        resource_version: read_revision(request.allow_stale),
        resource_version_match: None,
    };
    let page = interceptor.api.list(context, &target, &options).await?;
    let objects = page.items.iter().map(|item| {
        let shown = convert_item(&target.kind, item);
        object(&target.kind, shown.as_ref().unwrap_or(item))
    });
    Ok(proto::ListResponse {
        objects: objects.collect(),
        revision: page.revision,
        next_page_token: page.continue_,
    })
}

pub async fn create(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::CreateRequest,
) -> Result<proto::CreateResponse, Status> {
    let kinds = interceptor.kinds_for(context, request.r#ref.as_ref()).await?;
    let target = create_target(&kinds, request.r#ref)?;
    let options = write_options(request.options)?;
    let body = Body::from_json(&request.json)?;
    let written = interceptor.api.create(context, &target, body, &options).await?;
    context.audit.record_response(|| written.object.json());
    Ok(proto::CreateResponse {
        object: to_proto_result(&target, &written.object),
        warnings: written.warnings,
    })
}

pub async fn update(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::UpdateRequest,
) -> Result<proto::UpdateResponse, Status> {
    let target = resolve_object(interceptor, context, request.r#ref).await?;
    let options = write_options(request.options)?;
    let body = Body::from_json(&request.json)?;
    let written = interceptor.api.update(context, &target, body, &options).await?;
    context.audit.record_response(|| written.object.json());
    Ok(proto::UpdateResponse {
        object: to_proto_result(&target, &written.object),
        warnings: written.warnings,
    })
}

async fn patch(
    interceptor: &CallInterceptor,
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
    let target = resolve_object(interceptor, context, request.r#ref).await?;
    let options = write_options(request.options)?;
    let body = Body::from_json(&request.patch)?;
    let written = interceptor.api.patch(context, &target, format, body, &options).await?;
    context.audit.record_response(|| written.object.json());
    Ok(proto::PatchResponse {
        object: to_proto_result(&target, &written.object),
        warnings: written.warnings,
    })
}

async fn apply(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::ApplyRequest,
) -> Result<proto::ApplyResponse, Status> {
    let target = resolve_object(interceptor, context, request.r#ref).await?;
    let options = write_options(request.options)?;
    if options.field_manager.is_none() {
        return Err(Status::bad_request("options.field_manager: Required value"));
    }
    let format = PatchType::Apply { force: request.force };
    let body = Body::from_json(&request.json)?;
    let written = interceptor.api.patch(context, &target, format, body, &options).await?;
    context.audit.record_response(|| written.object.json());
    Ok(proto::ApplyResponse {
        object: to_proto_result(&target, &written.object),
        warnings: written.warnings,
        created: written.created,
    })
}

pub async fn delete(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::DeleteRequest,
) -> Result<proto::DeleteResponse, Status> {
    let kinds = interceptor.kinds_for(context, request.r#ref.as_ref()).await?;
    let (target, options) = parse_delete(&kinds, request)?;
    let written = interceptor.api.delete(context, &target, &options).await?;
    context.audit.record_response(|| written.object.json());
    Ok(proto::DeleteResponse { object: to_proto_result(&target, &written.object) })
}

/// Parses the target and the options of a delete.
pub fn parse_delete(
    kinds: &Kinds,
    request: proto::DeleteRequest,
) -> Result<(Target, DeleteOptions), Status> {
    let target = object_target(kinds, request.r#ref)?;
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
        uid: non_empty(request.precondition_uid),
        resource_version: (revision > 0).then(|| revision.to_string()),
        dry_run: write_options(request.options)?.dry_run,
    };
    Ok((target, options))
}

/// Serves a unary method on one resource with the handler `$serve`. `$verb` is its verb for
/// authorization and flow control.
macro_rules! unary {
    ($self:ident, $request:ident, $method:literal, $verb:literal, $serve:path) => {{
        let method = concat!("/kontiki.api.v1.ObjectService/", $method);
        let context = $self.interceptor.context(method, &$request).await?;
        let attributes = $self.attributes(method, $verb, $request.get_ref().r#ref.as_ref());
        let serving = $serve(&$self.interceptor, &context, $request.into_inner());
        $self.interceptor.unary(&context, &attributes, serving).await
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
        let context = self.interceptor.context(method, &request).await?;
        let attributes = self
            .attributes(method, "list", request.get_ref().r#ref.as_ref())
            .page_size(request.get_ref().page_size);
        let call = list(&self.interceptor, &context, request.into_inner());
        self.interceptor.unary(&context, &attributes, call).await
    }

    async fn watch(
        &self,
        request: Request<proto::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, tonic::Status> {
        let method = "/kontiki.api.v1.ObjectService/Watch";
        let context = self.interceptor.context(method, &request).await?;
        let attributes = self.attributes(method, "watch", request.get_ref().r#ref.as_ref());
        let request = request.into_inner();
        watch::start(&self.interceptor, &context, &attributes, request).await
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
        let context = self.interceptor.context(method, &request).await?;
        let attributes = RequestAttributes::call(method);
        let call = batch::run(&self.interceptor, &context, request.into_inner());
        self.interceptor.unary(&context, &attributes, call).await
    }
}
