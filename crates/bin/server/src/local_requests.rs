//! Sends the requests of controllers to this replica's own REST API.
//!
//! A request normally uses the service account of the corresponding upstream controller. Requests
//! to a node's agent and requests for migrations use the server's own identity.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use http::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT};
use http::{Method, Request};
use kontiki_apiserver::{User, server_context};
use kontiki_controller_manager::ApiClient;
use kontiki_controllers::ApiRequest;
use serde_json::Value;
use tower::ServiceExt as _;

/// Large enough for the metrics of thousands of pods.
const MAX_RESPONSE_BYTES: usize = 8 * 1024 * 1024;
/// The user of the autoscaler, whose role allows access to the metrics APIs.
const USER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";
const GROUPS: [&str; 3] =
    ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"];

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
