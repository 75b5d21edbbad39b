//! `ObjectService`: one method for each verb, and the handlers of reads.

use kontiki_apiserver::{Context, GetOptions, ListOptions, convert_item};
use kontiki_base::limits::OBJECT_BYTES;
use kontiki_base::status::Status;
use kontiki_kinds::discovery::verbs;
use kontiki_proto::api::v2::batch_operation::Operation;
use kontiki_proto::api::v2::object_service_server::ObjectService;
use kontiki_proto::api::{self as proto, v2};
use tonic::{Request, Response};

use crate::convert::{collection, is_object, non_empty, object, object_target, to_proto_result};
use crate::interceptor::{CallInterceptor, RequestAttributes};
use crate::wire::CalledAsV1;
use crate::{MAX_MESSAGE_BYTES, batch, watch, write};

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
// The last object may overshoot the page size by its own size. Allow 1 KiB per object for names and
// framing.
const _: () =
    assert!(PAGE_BYTES + OBJECT_BYTES + MAX_PAGE_SIZE as usize * 1024 <= MAX_MESSAGE_BYTES);

/// The `resourceVersion` for a read: "0" allows any revision.
fn read_revision(allow: bool) -> Option<String> {
    allow.then(|| "0".to_owned())
}

async fn get(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::GetRequest,
) -> Result<v2::GetResponse, Status> {
    let kinds = interceptor.kinds_for(context, request.r#ref.as_ref()).await?;
    let target = object_target(&kinds, request.r#ref)?;
    let options = GetOptions { resource_version: read_revision(request.allow_stale) };
    let result = interceptor.api.get(context, &target, &options).await?;
    context.audit.record_response(|| result.json());
    Ok(v2::GetResponse { object: to_proto_result(&target, &result) })
}

async fn list(
    interceptor: &CallInterceptor,
    context: &Context,
    request: proto::ListRequest,
) -> Result<v2::ListResponse, Status> {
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
    Ok(v2::ListResponse {
        objects: objects.collect(),
        revision: page.revision,
        next_page_token: page.continue_,
    })
}

async fn list_kinds(
    interceptor: &CallInterceptor,
    context: &Context,
    request: v2::ListKindsRequest,
) -> Result<v2::ListKindsResponse, Status> {
    interceptor.api.authorize_path(context, "get", "/apis").await?;
    let served = interceptor.api.kinds_of_leader(context).await?;
    let owned = |names: Vec<&str>| names.into_iter().map(str::to_owned).collect();
    let kinds = served
        .iter()
        .filter(|kind| request.group.as_ref().is_none_or(|group| group == kind.group()))
        .map(|kind| v2::Kind {
            group: kind.group().to_owned(),
            version: kind.version().to_owned(),
            resource: kind.plural().to_owned(),
            kind: kind.kind().to_owned(),
            namespaced: kind.namespaced(),
            verbs: owned(verbs(kind)),
            subresources: (kind.subresources().iter())
                .filter(|it| is_object(**it))
                .map(|it| it.name().to_owned())
                .collect(),
            short_names: owned(kind.short_names()),
        });
    Ok(v2::ListKindsResponse { kinds: kinds.collect() })
}

/// The path of a method, in the version that the client has called.
macro_rules! method {
    ($request:ident, $name:literal) => {
        match $request.extensions().get::<CalledAsV1>() {
            Some(_) => concat!("/kontiki.api.v1.ObjectService/", $name),
            None => concat!("/kontiki.api.v2.ObjectService/", $name),
        }
    };
}

/// Serves a unary method on one resource. `$serve` is the handler. If `$wrap` is given, it converts
/// the message before the handler gets it. `$verb` is the verb for authorization and flow control.
macro_rules! unary {
    ($self:ident, $request:ident, $method:literal, $verb:literal, $serve:path $(, $wrap:path)?) => {{
        let method = method!($request, $method);
        let context = $self.interceptor.context(method, &$request).await?;
        let attributes = $self.attributes(method, $verb, $request.get_ref().r#ref.as_ref());
        let message = $request.into_inner();
        $(let message = $wrap(message);)?
        let serving = $serve(&$self.interceptor, &context, message);
        $self.interceptor.unary(&context, &attributes, serving).await
    }};
}

type Reply<T> = Result<Response<T>, tonic::Status>;

#[tonic::async_trait]
impl ObjectService for Service {
    type WatchStream = watch::Responses;

    async fn list_kinds(
        &self,
        request: Request<v2::ListKindsRequest>,
    ) -> Reply<v2::ListKindsResponse> {
        let method = method!(request, "ListKinds");
        let context = self.interceptor.context(method, &request).await?;
        let call = list_kinds(&self.interceptor, &context, request.into_inner());
        self.interceptor.unary(&context, &RequestAttributes::call(method), call).await
    }

    async fn get(&self, request: Request<proto::GetRequest>) -> Reply<v2::GetResponse> {
        unary!(self, request, "Get", "get", get)
    }

    async fn list(&self, request: Request<proto::ListRequest>) -> Reply<v2::ListResponse> {
        let method = method!(request, "List");
        let context = self.interceptor.context(method, &request).await?;
        let attributes = self
            .attributes(method, "list", request.get_ref().r#ref.as_ref())
            .page_size(request.get_ref().page_size);
        let call = list(&self.interceptor, &context, request.into_inner());
        self.interceptor.unary(&context, &attributes, call).await
    }

    async fn watch(&self, request: Request<proto::WatchRequest>) -> Reply<Self::WatchStream> {
        let method = method!(request, "Watch");
        let context = self.interceptor.context(method, &request).await?;
        let attributes = self.attributes(method, "watch", request.get_ref().r#ref.as_ref());
        let request = request.into_inner();
        watch::start(&self.interceptor, &context, &attributes, request).await
    }

    async fn create(&self, request: Request<v2::WriteRequest>) -> Reply<v2::WriteResponse> {
        unary!(self, request, "Create", "create", write::run, Operation::Create)
    }

    async fn update(&self, request: Request<v2::WriteRequest>) -> Reply<v2::WriteResponse> {
        unary!(self, request, "Update", "update", write::run, Operation::Update)
    }

    async fn patch(&self, request: Request<v2::PatchRequest>) -> Reply<v2::WriteResponse> {
        unary!(self, request, "Patch", "patch", write::run, Operation::Patch)
    }

    async fn apply(&self, request: Request<v2::ApplyRequest>) -> Reply<v2::WriteResponse> {
        unary!(self, request, "Apply", "patch", write::run, Operation::Apply)
    }

    async fn delete(&self, request: Request<proto::DeleteRequest>) -> Reply<v2::WriteResponse> {
        unary!(self, request, "Delete", "delete", write::run, Operation::Delete)
    }

    async fn delete_collection(
        &self,
        request: Request<v2::DeleteCollectionRequest>,
    ) -> Reply<v2::DeleteCollectionResponse> {
        unary!(self, request, "DeleteCollection", "deletecollection", write::delete_collection)
    }

    async fn batch(&self, request: Request<v2::BatchRequest>) -> Reply<v2::BatchResponse> {
        let method = method!(request, "Batch");
        let context = self.interceptor.context(method, &request).await?;
        let call = batch::run(&self.interceptor, &context, request.into_inner());
        self.interceptor.unary(&context, &RequestAttributes::call(method), call).await
    }
}
