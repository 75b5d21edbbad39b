//! Serves the resources of all kinds: calls the API server's verb for the HTTP method, and encodes
//! the result.

use std::sync::Arc;

use axum::extract::Request;
use bytes::Bytes;
use http::header::UPGRADE;
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::meta::Meta;
use kontiki_apiserver::watch::relay::GatewayContinuesWatch;
use kontiki_apiserver::{
    Context, DeleteOptions, PatchType, ResponseObject, Target, WriteResponse, includes_node_leases,
};
use kontiki_base::limits::AUDIT_OBJECT_BYTES;
use kontiki_base::status::Status;
use kontiki_kinds::discovery::{group_version, subresource_kind, verbs};
use kontiki_scheme::kind::Subresource;

use crate::encoding::accept::{self, EndpointType, Transform};
use crate::encoding::codec::{self, BodyFormat, ExpectedType};
use crate::encoding::respond::{self, Encoding, Response};
use crate::encoding::transform::Transformer;
use crate::encoding::{body, list, watch};
use crate::handlers::{history, kept_logs, logs};
use crate::routing::path::{self, Resource};
use crate::routing::query::{self, Query};
use crate::routing::route::{ParsedRequest, is_watch};
use crate::server::graceful_shutdown::LongRunning;
use crate::state::AppState;
use crate::streams;
use crate::streams::read_only_socket::ReadOnlySocket;

/// The state of one resource request.
struct ResourceRequest<'a> {
    state: &'a AppState,
    resource: &'a Resource,
    query: &'a Query,
    context: Context,
    headers: HeaderMap,
    transformer: Transformer,
    encoding: Encoding,
    /// A `kontiki gateway` will continue this watch itself.
    takes_over: bool,
}

/// Serves a request for a resource.
pub async fn serve(
    state: &Arc<AppState>,
    resource: &Resource,
    parsed: &ParsedRequest,
    mut context: Context,
    mut request: Request,
) -> Result<Response, Status> {
    // Authorize first, as upstream does: an unauthorized user learns nothing else, and the body is
    // not read.
    let verb = parsed.verb(request.method());
    let target = &resource.target;
    let selector = parsed.field_selector(verb);
    if let Err(status) = state.api.preauthorize(&mut context, verb, target, selector).await {
        // After an upgrade request, the client's next bytes are not HTTP, so the connection has to
        // be closed.
        return if request.headers().contains_key(UPGRADE) {
            Ok(streams::reject(&status))
        } else {
            Err(status)
        };
    }
    check_method(request.method(), resource)?;
    if resource.target.subresource.is_some_and(Subresource::is_connect) {
        return Ok(Box::pin(streams::serve(state, resource, parsed, context, request)).await);
    }
    let is_log = resource.target.subresource == Some(Subresource::Log);
    if is_log && parsed.query.flag("kept") {
        context.timeout = parsed.timeout;
        return Box::pin(kept_logs::serve(&state.api, &context, target, &parsed.query)).await;
    }
    let is_stream = is_log || request.method() == Method::GET && is_watch(resource, &parsed.query);
    let socket = is_stream.then(|| ReadOnlySocket::from_request(&mut request));
    let socket = match socket.flatten().transpose() {
        Ok(socket) => socket,
        Err(rejected) => return Ok(rejected.into_response()),
    };
    let (parts, request_body) = request.into_parts();
    context.timeout = parsed.timeout;
    if is_log {
        let options = query::log_options(&parsed.query)?;
        let is_followed = options.follow;
        let started = Box::pin(state.api.logs(&context, &resource.target, options)).await;
        return match socket {
            Some(socket) => Ok(logs::over_websocket(socket, context, started)),
            None if is_followed => logs::serve(started).map(mark_long_running),
            // Unlike a followed log, this one is not marked as long-running. It would then end
            // cleanly at a shutdown, and the client would take a truncated log for a complete one.
            None => logs::serve(started),
        };
    }
    let method = parts.method.clone();
    let resource_request = ResourceRequest::new(state, resource, &parsed.query, context, parts)?;
    let result = resource_request.run(&method, request_body, socket).await;
    let Some(warning) = resource.target.kind.deprecation() else {
        return result;
    };
    let mut response = result.unwrap_or_else(|status| respond::status(&status));
    respond::add_warnings(&mut response, &[warning.to_owned()]);
    Ok(response)
}

fn mark_long_running(mut response: Response) -> Response {
    response.extensions_mut().insert(LongRunning);
    response
}

/// Rejects methods that the resource does not support.
fn check_method(method: &Method, resource: &Resource) -> Result<(), Status> {
    let is_custom = resource.target.kind.definition().is_some();
    let allowed: &[Method] = match resource.target.subresource {
        _ if resource.watch => &[Method::GET],
        Some(Subresource::Log) => &[Method::GET],
        Some(
            Subresource::Status
            | Subresource::Scale
            | Subresource::Approval
            | Subresource::EphemeralContainers
            | Subresource::Resize,
        ) => &[Method::GET, Method::PUT, Method::PATCH],
        Some(Subresource::Finalize) => &[Method::PUT],
        Some(Subresource::Exec | Subresource::Attach | Subresource::PortForward) => {
            &[Method::GET, Method::POST]
        }
        Some(Subresource::Proxy) => &[
            Method::GET,
            Method::POST,
            Method::PUT,
            Method::PATCH,
            Method::DELETE,
            Method::HEAD,
            Method::OPTIONS,
        ],
        Some(Subresource::Binding | Subresource::Eviction | Subresource::Token) => &[Method::POST],
        None if resource.is_never_stored() && !resource.is_collection() => {
            return Err(path::resource_not_found());
        }
        None if resource.is_never_stored() => &[],
        None if resource.target.kind.review().is_some() => &[Method::POST],
        None if resource.target.kind.is_virtual() => &[Method::GET],
        None if resource.is_all_namespaces() && is_custom && method != Method::GET => {
            return Err(path::resource_not_found());
        }
        None if resource.is_all_namespaces() => &[Method::GET],
        None if !resource.is_collection() => {
            &[Method::GET, Method::PUT, Method::PATCH, Method::DELETE]
        }
        None if verbs(&resource.target.kind).contains(&"deletecollection") => {
            &[Method::GET, Method::POST, Method::DELETE]
        }
        None => &[Method::GET, Method::POST],
    };
    if allowed.contains(method) { Ok(()) } else { Err(path::method_not_allowed()) }
}

impl<'a> ResourceRequest<'a> {
    /// Negotiates the response format, so that an unacceptable one is rejected before anything is
    /// written.
    fn new(
        state: &'a AppState,
        resource: &'a Resource,
        query: &'a Query,
        context: Context,
        request: Parts,
    ) -> Result<Self, Status> {
        let kind = &resource.target.kind;
        let negotiated = accept::negotiate(&request.headers, EndpointType::for_kind(kind))?;
        let transformer = Transformer::new(kind.clone(), negotiated, query, state.now_unix_ms())?;
        let encoding = Encoding::new(&request.headers, negotiated.format, query.pretty());
        Ok(Self {
            state,
            resource,
            query,
            context,
            headers: request.headers,
            transformer,
            encoding,
            takes_over: request.extensions.get::<GatewayContinuesWatch>().is_some(),
        })
    }

    /// Dispatches to the verb for the HTTP method. All but the read of one object are boxed:
    /// otherwise the future of every request would be as large as that of the largest verb, and it
    /// is moved several times.
    async fn run(
        &self,
        method: &Method,
        request_body: axum::body::Body,
        socket: Option<ReadOnlySocket>,
    ) -> Result<Response, Status> {
        match *method {
            Method::GET if is_watch(self.resource, self.query) => {
                Box::pin(self.watch(socket)).await.map(mark_long_running)
            }
            Method::GET if self.resource.is_collection() && self.query.flag("history") => {
                let Self { state, context, query, .. } = self;
                Box::pin(history::of_collection(state, context, self.target(), query)).await
            }
            Method::GET if self.resource.is_collection() => Box::pin(self.list()).await,
            Method::GET if self.query.flag("usage") => Box::pin(self.usage_history()).await,
            Method::GET => self.get().await,
            Method::DELETE => Box::pin(self.delete(request_body)).await,
            Method::PATCH => Box::pin(self.patch(request_body)).await,
            Method::PUT => Box::pin(self.update(request_body)).await,
            _ => Box::pin(self.create(request_body)).await,
        }
    }

    fn target(&self) -> &Target {
        &self.resource.target
    }

    async fn get(&self) -> Result<Response, Status> {
        let options = query::get_options(self.query);
        let result = self.state.api.get(&self.context, self.target(), &options).await?;
        Ok(self.encode(StatusCode::OK, &result))
    }

    async fn usage_history(&self) -> Result<Response, Status> {
        let usage = self.state.api.usage_history(&self.context, self.target()).await?;
        Ok(respond::with_body(StatusCode::OK, "application/json", usage.to_string().into()))
    }

    async fn list(&self) -> Result<Response, Status> {
        let options = query::list_options(self.query)?;
        let page = self.state.api.list(&self.context, self.target(), &options).await?;
        self.list_response(page).await
    }

    /// Responds with a page, and adds it to the audit log if the policy requires that.
    async fn list_response(&self, page: kontiki_apiserver::Page) -> Result<Response, Status> {
        let audit = &self.context.audit;
        if audit.wants_response() {
            match list::to_json_within(&page, self.transformer.clone(), AUDIT_OBJECT_BYTES) {
                Some(json) => audit.record_response(|| json.into()),
                None => audit.mark_truncated(),
            }
        }
        list::encode(page, self.transformer.clone(), self.encoding).await
    }

    async fn watch(&self, socket: Option<ReadOnlySocket>) -> Result<Response, Status> {
        let options = query::watch_options(self.query)?;
        if self.encoding.format.stream_type().is_none() {
            let endpoint = EndpointType::for_kind(&self.transformer.kind);
            return Err(accept::stream_not_acceptable(endpoint));
        }
        let api = &self.state.api;
        let context = &self.context;
        let target = self.target();
        let encoder = watch::EventEncoder {
            transformer: self.transformer.clone(),
            format: self.encoding.format,
            frame_cache: self.state.frame_cache.clone(),
        };
        // A gateway cannot continue a watch of node Leases, which are computed: its ring only has
        // stored objects.
        if self.takes_over && !includes_node_leases(target) {
            let started = api.begin_watch(context, target, &options).await;
            return watch::serve_initial_events(started, encoder);
        }
        let started = api.watch(context, target, &options).await;
        let Some(socket) = socket else {
            return watch::serve(started, encoder);
        };
        Ok(match watch::messages(started, encoder) {
            Ok(messages) => socket.send(context.clone(), messages),
            Err(status) => streams::reject(&status),
        })
    }

    async fn create(&self, request_body: axum::body::Body) -> Result<Response, Status> {
        let options = query::write_options(self.query, "CreateOptions")?;
        let body = self.decode(request_body).await?;
        let written = self.state.api.create(&self.context, self.target(), body, &options).await?;
        Ok(self.write_response(&written))
    }

    async fn update(&self, request_body: axum::body::Body) -> Result<Response, Status> {
        let options = query::write_options(self.query, "UpdateOptions")?;
        let body = self.decode(request_body).await?;
        let api = &self.state.api;
        let target = self.target();
        // `update` does not require a name in the body, because gRPC clients send it beside the
        // object.
        if body.value.is_object() && Meta::new(&body.value).name().is_empty() {
            return Err(kontiki_apiserver::missing_name(target));
        }
        let written = api.update(&self.context, target, body, &options).await?;
        Ok(self.write_response(&written))
    }

    async fn patch(&self, request_body: axum::body::Body) -> Result<Response, Status> {
        let (patch, format) = patch_type(&self.headers, self.query)?;
        let options = query::write_options(self.query, "PatchOptions")?;
        let is_apply = matches!(patch, PatchType::Apply { .. });
        if !is_apply && self.query.get("force").is_some() {
            let rule = "may not be specified for non-apply patch";
            let errors = [FieldError::forbidden("force", rule)];
            return Err(invalid_status("meta.k8s.io", "PatchOptions", "", &errors));
        }
        let bytes = body::read(&self.headers, request_body).await?;
        // Patches are never protobuf, so the decoder needs no type.
        let body = format.decode(&bytes, ExpectedType { api_version: "", kind: "" })?;
        let api = &self.state.api;
        let written = api.patch(&self.context, self.target(), patch, body, &options).await?;
        Ok(self.write_response(&written))
    }

    async fn delete(&self, request_body: axum::body::Body) -> Result<Response, Status> {
        let bytes = body::read(&self.headers, request_body).await?;
        let options = if bytes.is_empty() {
            query::delete_options(self.query)?
        } else {
            let expected = ExpectedType::DELETE_OPTIONS;
            let format = BodyFormat::from_headers(&self.headers, expected)?;
            let body = format.decode(&bytes, expected)?.value;
            self.context.audit.record_request(&body);
            DeleteOptions::from_json(body)?
        };
        let api = &self.state.api;
        if self.resource.is_collection() {
            let list_options = query::list_options(self.query)?;
            let mut page = api
                .delete_collection(&self.context, self.target(), &options, &list_options)
                .await?;
            let warnings = std::mem::take(&mut page.warnings);
            let mut response = self.list_response(page).await?;
            respond::add_warnings(&mut response, &warnings);
            return Ok(response);
        }
        let written = api.delete(&self.context, self.target(), &options).await?;
        let code = if written.accepted { StatusCode::ACCEPTED } else { StatusCode::OK };
        let mut response = self.encode(code, &written.object);
        respond::add_warnings(&mut response, &written.warnings);
        Ok(response)
    }

    async fn decode(
        &self,
        request_body: axum::body::Body,
    ) -> Result<kontiki_apiserver::Body, Status> {
        let kind = &self.target().kind;
        let (group, version, kind) = match self.target().subresource {
            Some(subresource) => subresource_kind(kind, subresource),
            None => (kind.group(), kind.version(), kind.kind()),
        };
        let expected = ExpectedType { api_version: &group_version(group, version), kind };
        let format = BodyFormat::from_headers(&self.headers, expected)?;
        format.decode(&body::read(&self.headers, request_body).await?, expected)
    }

    fn write_response(&self, written: &WriteResponse) -> Response {
        let code = if written.created { StatusCode::CREATED } else { StatusCode::OK };
        let mut response = self.encode(code, &written.object);
        respond::add_warnings(&mut response, &written.warnings);
        response
    }

    fn encode(&self, code: StatusCode, result: &ResponseObject) -> Response {
        self.context.audit.record_response(|| result.json());
        match result {
            ResponseObject::Object(object) => {
                let bytes = if self.transformer.transform == Transform::Object {
                    object.json()
                } else {
                    let mut transformed = Vec::new();
                    self.transformer.write(object, &mut transformed);
                    Bytes::from(transformed)
                };
                respond::json_bytes(code, bytes, self.encoding)
            }
            ResponseObject::Rendered(scale)
                if self.transformer.transform == Transform::Table
                    && self.target().subresource == Some(Subresource::Scale) =>
            {
                respond::value(code, &self.transformer.scale_table(scale), self.encoding)
            }
            ResponseObject::Rendered(json) if self.skips_transform(json) => {
                respond::value(code, json, self.encoding)
            }
            ResponseObject::Rendered(json) => {
                let revision = json["metadata"]["resourceVersion"].as_str().unwrap_or("");
                let mut transformed = Vec::new();
                self.transformer.write_json(
                    json.to_string().as_bytes(),
                    revision,
                    &mut transformed,
                );
                respond::json_bytes(code, transformed.into(), self.encoding)
            }
        }
    }

    /// Whether a rendered object is sent without transformation. That is always so for other kinds,
    /// such as Status and Scale.
    fn skips_transform(&self, json: &serde_json::Value) -> bool {
        let kind = &self.transformer.kind;
        self.transformer.transform == Transform::Object || json["kind"] != kind.kind()
    }
}

/// Determines the patch type and the body format from `Content-Type`.
fn patch_type(headers: &HeaderMap, query: &Query) -> Result<(PatchType, BodyFormat), Status> {
    Ok(match codec::media_type(headers) {
        "application/json-patch+json" => (PatchType::Json, BodyFormat::Json),
        "application/merge-patch+json" => (PatchType::Merge, BodyFormat::Json),
        "application/strategic-merge-patch+json" => (PatchType::Strategic, BodyFormat::Json),
        "application/apply-patch+yaml" => {
            (PatchType::Apply { force: query.flag("force") }, BodyFormat::Yaml)
        }
        _ => {
            return Err(codec::unsupported_media_type(
                "application/json-patch+json, application/merge-patch+json, \
                 application/strategic-merge-patch+json, application/apply-patch+yaml",
            ));
        }
    })
}
