//! Support for web pages that share the API's origin, such as the dashboard. This module exports
//! what their handlers need from this crate, and protects the pages from content that the API
//! proxies.

use axum::Router;
use axum::extract::Request;
use axum::middleware::{from_fn, map_request};
use http::header::{CONTENT_SECURITY_POLICY, HeaderMap, HeaderValue};

use crate::encoding::body::DrainingBody;
pub use crate::encoding::body::read as read_body;
pub use crate::encoding::respond::{status as status_response, with_body};
use crate::handlers::layers;
pub use crate::streams::token::take as take_websocket_token;

/// Without `allow-same-origin`, a page gets an origin of its own.
const SANDBOX: &str = "sandbox allow-scripts allow-forms allow-popups allow-downloads";

/// Adds the middleware of the API's own routes: tracing, recovery from panics, and draining of
/// unread bodies.
pub fn with_common_layers(routes: Router) -> Router {
    let drain = |request: Request| std::future::ready(DrainingBody::wrap(request));
    routes.layer(from_fn(layers::trace_and_recover_middleware)).layer(map_request(drain))
}

/// Whether a browser has sent the request to this server itself. Behind `kubectl proxy`, which adds
/// `X-Forwarded-For`, the browser sees another origin, where the web interfaces of pods keep
/// working as with upstream.
pub(crate) fn is_direct_from_browser(request: &HeaderMap) -> bool {
    request.contains_key("sec-fetch-dest") && !request.contains_key("x-forwarded-for")
}

/// Keeps a response from acting as part of the API's origin. It may come from a pod or an
/// aggregated API server, whose scripts could otherwise read the dashboard's token, or install a
/// service worker that sees all its requests.
pub(crate) fn isolate(response: &mut HeaderMap) {
    response.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
    response.remove("service-worker-allowed");
}
