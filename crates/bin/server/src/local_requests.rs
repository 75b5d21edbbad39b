//! Sends the requests of controllers to this replica's own REST API, with the identity of the
//! service account that upstream's controller has, or as the server itself for requests to a node's
//! agent and for migrations. Also has the server's own requests to the API and to nodes.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use axum::Router;
use axum::body::{Body, to_bytes};
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::ObjectReference;
use kontiki_apimachinery::time;
use kontiki_apiserver::{ApiServer, Context, NodeRequest, Target, TunnelIo, User, WriteOptions};
use kontiki_base::clock::SystemClock;
use kontiki_base::resources::{EVENTS, ResourceId};
use kontiki_base::status::Reason;
use kontiki_base::task::TaskKind;
use kontiki_controller_manager::ApiClient;
use kontiki_controllers::ApiRequest;
use kontiki_pki::ADMIN_GROUP;
use serde_json::{Value, json};
use tower::ServiceExt as _;

/// Large enough for the metrics of thousands of pods.
const MAX_RESPONSE_BYTES: usize = 8 * 1024 * 1024;
/// The user of the autoscaler, whose role allows access to the metrics APIs.
const USER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";
const GROUPS: [&str; 3] =
    ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"];

/// The context for the server's own requests, with administrator rights.
pub(crate) fn server_context() -> Context {
    Context {
        user: User {
            name: "system:kontiki".into(),
            groups: vec![ADMIN_GROUP.into()],
            ..User::default()
        },
        user_agent: "kontiki".into(),
        ..Context::default()
    }
}

/// Sends a request to a node's agent, through a new tunnel.
pub(crate) async fn request_node(
    api: &ApiServer,
    node: &str,
    request: Request<Body>,
) -> Result<Response<Body>> {
    let opening = api.options().node_tunnel.open(node, None, NodeRequest::Http);
    let tunnel = TunnelIo::from(opening.await.map_err(|status| anyhow!(status.message))?);
    Ok(kontiki_rest::send_http1(tunnel, request, TaskKind::Connection).await?.map(Body::new))
}

/// Creates an object, unless it exists.
pub(crate) async fn create(
    api: &ApiServer,
    resource: &ResourceId,
    namespace: &str,
    object: Value,
) -> Result<()> {
    let kind = kontiki_kinds::by_resource(resource).context("unknown resource")?;
    let target = Target::collection(kind, namespace);
    let context = server_context();
    let options = WriteOptions::default();
    match api.create(&context, &target, object.into(), &options).await {
        Err(status) if status.reason != Reason::AlreadyExists => Err(anyhow!(status.message)),
        _ => Ok(()),
    }
}

/// Records an Event. An identical one is not repeated until the first has expired.
pub(crate) async fn record_event(
    api: &ApiServer,
    involved: &ObjectReference,
    source: Value,
    is_warning: bool,
    reason: &str,
    message: &str,
) {
    let mut hasher = DefaultHasher::new();
    message.hash(&mut hasher);
    let now = time::rfc3339(SystemClock::shared().unix_ms() / 1000 * 1000);
    let [uid, namespace] =
        [&involved.uid, &involved.namespace].map(|it| it.as_deref().unwrap_or(""));
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "type": if is_warning { "Warning" } else { "Normal" },
        "metadata": {"name": format!("{uid}.{:x}", hasher.finish())},
        "involvedObject": involved, "source": source, "reason": reason, "message": message,
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    });
    if let Err(error) = create(api, EVENTS, namespace, event).await {
        tracing::warn!(reason, "failed to record an event: {error:#}");
    }
}

/// The user that a request is made as.
fn requester(api_request: &ApiRequest) -> User {
    match api_request.body {
        None => User {
            name: USER.to_owned(),
            groups: GROUPS.map(str::to_owned).to_vec(),
            ..User::default()
        },
        // No upstream controller role grants access to a node's agent.
        Some(_) => server_context().user,
    }
}

/// Serves the requests of controllers from the REST router.
pub(super) fn handler(rest: Router) -> ApiClient {
    Arc::new(move |api_request| Box::pin(serve(rest.clone(), api_request)))
}

fn uri(api_request: &ApiRequest) -> String {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(&api_request.query);
    format!("{}?{}", api_request.path, query.finish())
}

async fn serve(rest: Router, api_request: ApiRequest) -> Result<Arc<Value>, String> {
    let method = match api_request.body {
        None => Method::GET,
        Some(_) if api_request.is_patch() => Method::PATCH,
        Some(_) => Method::POST,
    };
    let user = requester(&api_request);
    let mut request = Request::builder()
        .method(method)
        .uri(uri(&api_request))
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "kube-controller-manager")
        .body(api_request.body.map_or_else(Body::empty, Body::from))
        .map_err(|reason| reason.to_string())?;
    if request.method() == Method::PATCH {
        let merge = HeaderValue::from_static("application/merge-patch+json");
        request.headers_mut().insert(CONTENT_TYPE, merge);
    }
    request.extensions_mut().insert(user);
    let Ok(response) = rest.oneshot(request).await;
    let is_success = response.status().is_success();
    let body = to_bytes(response.into_body(), MAX_RESPONSE_BYTES).await;
    let body = body.map_err(|reason| reason.to_string())?;
    let value: Value = serde_json::from_slice(&body).map_err(|reason| reason.to_string())?;
    if is_success {
        Ok(Arc::new(value))
    } else {
        Err(value["message"].as_str().unwrap_or("unknown").to_owned())
    }
}
