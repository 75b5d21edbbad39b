//! The handler chain that every REST request passes through, in this order:
//!
//! ```text
//! serve ▸ tracing ▸ panic recovery ▸
//!     parsing ▸ authentication ▸ audit ▸ impersonation ▸ flow control ▸ timeout ▸ `dispatch::handle`
//! ```
//! The steps are plain functions that call one another. As tower layers, each would clone and box
//! the inner ones for every request, which costs more than the steps themselves.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use futures::FutureExt as _;
use http::header::{AUTHORIZATION, CACHE_CONTROL, HeaderName, HeaderValue, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, Method, Uri};
use kontiki_apiserver::authn::{Credentials, PeerCert};
use kontiki_apiserver::{Context, Impersonation, User};
use kontiki_base::metrics::{METRICS, observe_request};
use kontiki_base::status::{Reason, Status};
use kontiki_base::trace;

use crate::encoding::accept;
use crate::encoding::body::DrainingBody;
use crate::encoding::respond::{self, Response};
use crate::handlers::{audit, dispatch, metrics};
use crate::pages;
use crate::routing::route::ParsedRequest;
use crate::server::UncertifiedConnection;
use crate::state::AppState;
use crate::streams::token;

/// The time limit of requests that are not long-running (upstream's `--request-timeout`).
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const FLOW_SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// The outermost step: errors from all inner steps are counted here, get an audit ID, and are
/// encoded in a format that the client accepts.
pub async fn serve(State(state): State<Arc<AppState>>, request: Request) -> Response {
    METRICS.api_requests_total.inc();
    let (parts, body) = DrainingBody::wrap(request).into_parts();
    let client_id = parts.headers.get(&AUDIT_ID).filter(|id| id.len() <= 64);
    let id = client_id.cloned().unwrap_or_else(|| state.new_audit_id());
    let error_format = accept::negotiate_error_format(&parts.headers);
    let is_browser = pages::is_direct_from_browser(&parts.headers);
    let line = RequestLine::new(&parts.method, &parts.uri, &parts.headers);
    // Boxed, because the two enclosing futures would contain it six times: 16 KB for every request.
    let handler = Box::pin(run_chain(&state, &id, parts, body));
    // Panics are caught before the metrics are updated, so that they count as a 500.
    let response = trace_and_recover(&line, handler).await;
    let mut response = respond::encode_error_as(response, error_format);
    match response.status().as_u16() {
        429 => METRICS.api_throttled_total.inc(),
        500.. => METRICS.api_errors_total.inc(),
        _ => {}
    }
    let headers = response.headers_mut();
    if is_browser {
        pages::isolate(headers);
    }
    headers.insert(AUDIT_ID, id);
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache, private"));
    response
}

/// Identifies a request in logs and traces.
struct RequestLine {
    method: Method,
    uri: Uri,
    /// The client's trace context.
    parent: Option<HeaderValue>,
}

impl RequestLine {
    fn new(method: &Method, uri: &Uri, headers: &HeaderMap) -> Self {
        Self {
            method: method.clone(),
            uri: uri.clone(),
            parent: headers.get(trace::HEADER).cloned(),
        }
    }
}

/// Runs a handler as part of the client's trace, and turns a panic into a 500. A panic that reached
/// the connection's task would end the process (`kontiki_base::task`).
async fn trace_and_recover(
    line: &RequestLine,
    response_future: impl Future<Output = Response>,
) -> Response {
    let method = &line.method;
    let path = line.uri.path();
    let parent = line.parent.as_ref().and_then(|it| it.to_str().ok());
    let description = || format!("{method} {path}");
    let response_future =
        response_future.inspect(|response| trace::record_status_code(response.status().as_u16()));
    let response_future = AssertUnwindSafe(response_future).catch_unwind();
    let outcome = trace::remote_child_span(parent, "request", description, response_future).await;
    outcome.unwrap_or_else(|_| {
        tracing::error!(%method, path, "the handler panicked");
        respond::status(&Status::internal(
            "This request caused apiserver to panic. Look in the logs for details.",
        ))
    })
}

/// `trace_and_recover` as axum middleware, for gRPC and for gateways.
pub async fn trace_and_recover_middleware(request: Request, next: Next) -> Response {
    let line = RequestLine::new(request.method(), request.uri(), request.headers());
    trace_and_recover(&line, next.run(request)).await
}

async fn run_chain(
    state: &Arc<AppState>,
    id: &HeaderValue,
    mut parts: Parts,
    body: Body,
) -> Response {
    let start = tokio::time::Instant::now();
    // Before authentication, because some routes need none.
    let parsed = ParsedRequest::new(&state.api.kinds(), &parts.method, &parts.uri);
    // Before flow control, so that unauthenticated requests cannot use up the seats of users.
    let mut context = match authenticate(state, &parsed, &mut parts).await {
        Ok(context) => context,
        Err(status) => {
            audit::authentication_failed(state, id, &parts, &parsed, &status);
            return respond::status(&status);
        }
    };
    if let Some(connection) = parts.extensions.get::<UncertifiedConnection>() {
        connection.attribute_to(&context.user.name);
    }
    // Before any step that can reject an authenticated request, so that rejections are audited too.
    let trail = audit::begin(state, id, &parts, &parsed, &mut context);
    let verb = parsed.verb(&parts.method);
    let is_long_running = parsed.is_long_running;
    let labels = metrics::labels(&parsed, &parts);
    // After the audit record has begun, because it contains both users.
    let response = match impersonate(state, &parts.headers, &mut context) {
        // After the user is known, because flow control depends on it.
        Ok(()) => with_flow_control(state, &parsed, context, parts, body).await,
        Err(status) => respond::status(&status),
    };
    if !is_long_running {
        observe_request(verb, start.elapsed());
    }
    labels.observe(response.status().as_u16(), (!is_long_running).then(|| start.elapsed()));
    audit::finish(trail, response, is_long_running)
}

/// Identifies the user. Health checks may be anonymous. So may requests for the token issuer's
/// discovery documents, if a binding allows that.
async fn authenticate(
    state: &AppState,
    parsed: &ParsedRequest,
    parts: &mut Parts,
) -> Result<Context, Status> {
    let websocket_token = token::take(&mut parts.headers);
    let headers = &parts.headers;
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let cert = parts.extensions.get::<PeerCert>();
    let bearer = text(AUTHORIZATION).and_then(|value| {
        let (scheme, token) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
    });
    let credentials = Credentials {
        cert: cert.map(|cert| &*cert.0),
        bearer: bearer.or(websocket_token.as_deref()),
    };
    let has_credentials = credentials.cert.is_some() || credentials.bearer.is_some();
    let user_agent = text(USER_AGENT).unwrap_or("").to_owned();
    // Requests that this process sends to itself carry their user. Clients cannot set extensions.
    let in_process_user = parts.extensions.get::<User>().cloned();
    let user = match in_process_user {
        Some(user) => user,
        None => match state.api.authenticate_with_refresh(credentials).await {
            Ok(user) => user,
            Err(_) if parsed.is_health() => User::default(),
            Err(status) if parsed.is_issuer_discovery() && !has_credentials => {
                state.api.anonymous_reader_of(parts.uri.path()).ok_or(status)?
            }
            Err(status) => return Err(status),
        },
    };
    Ok(Context { user, user_agent, ..Context::default() })
}

/// Switches to the impersonated user, if the request has impersonation headers and is authorized to
/// use them.
fn impersonate(state: &AppState, headers: &HeaderMap, context: &mut Context) -> Result<(), Status> {
    let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    if let Some(impersonation) = Impersonation::read(headers)? {
        let user = state.api.impersonate(&context.user, impersonation)?;
        context.audit.set_impersonated_user(&user);
        context.user = user;
    }
    Ok(())
}

async fn with_flow_control(
    state: &Arc<AppState>,
    parsed: &ParsedRequest,
    context: Context,
    parts: Parts,
    body: Body,
) -> Response {
    // Health checks must work under overload, and logs have their own limits.
    if !parsed.needs_seat() {
        let request = Request::from_parts(parts, body);
        return with_timeout(state, parsed, context, request).await;
    }
    let verb = parsed.verb(&parts.method);
    let page_size = parsed.query.get("limit").and_then(|limit| limit.parse().ok());
    let path = parts.uri.path();
    let target = parsed.target();
    let (classification, seat) =
        state.api.acquire_seat(&context, verb, path, target, page_size).await;
    let mut response = match seat {
        // The seat is released when the response begins. A slowly read response or an established
        // watch only holds a snapshot and causes no work.
        Ok(_seat) => {
            let request = Request::from_parts(parts, body);
            with_timeout(state, parsed, context, request).await
        }
        Err(status) => respond::status(&status),
    };
    for (name, uid) in
        [(FLOW_SCHEMA, &classification.schema_uid), (PRIORITY_LEVEL, &classification.level_uid)]
    {
        if let Ok(uid) = HeaderValue::from_str(uid)
            && !uid.is_empty()
        {
            response.headers_mut().insert(name, uid);
        }
    }
    response
}

/// Innermost, so that a request is dropped when it times out, which releases its seat.
async fn with_timeout(
    state: &Arc<AppState>,
    parsed: &ParsedRequest,
    context: Context,
    request: Request,
) -> Response {
    // Boxed, because it is large, and the futures around it are moved before they start.
    let handler = Box::pin(dispatch::handle(state, parsed, context, request));
    if parsed.is_long_running {
        return handler.await;
    }
    let timeout = parsed
        .timeout
        .filter(|timeout| !timeout.is_zero())
        .map_or(REQUEST_TIMEOUT, |timeout| timeout.min(REQUEST_TIMEOUT));
    tokio::time::timeout(timeout, handler).await.unwrap_or_else(|_| {
        let message = "Timeout: request did not complete within the allotted timeout";
        respond::status(&Status::new(Reason::Timeout, message))
    })
}
