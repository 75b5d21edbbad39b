//! The steps that every REST request passes through, in this order:
//!
//! ```text
//! serve ▸ follow the trace ▸ survive a panic ▸
//!     admit: parse ▸ authenticate ▸ record ▸ impersonate ▸ take a seat ▸ limit the time ▸ `router::answer`
//! ```
//! These are plain functions that call one another. With tower's layers, each layer would copy and box everything inside it for
//! every request, which took longer than the steps themselves.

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

use crate::body::Polite;
use crate::respond::{self, Response};
use crate::route::Parsed;
use crate::router::{self, Gateway};
use crate::streams::token;
use crate::{accept, audit};

/// Longest that a request may take, watches and logs aside (upstream's `--request-timeout`).
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const FLOW_SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Answers a request. This is the outermost step, so that errors of all others are counted, carry an audit id and are encoded
/// as the client accepts.
pub async fn serve(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    METRICS.api_requests_total.inc();
    let (parts, body) = Polite::of(request).into_parts();
    let sent = parts.headers.get(&AUDIT_ID).filter(|id| id.len() <= 64);
    let id = sent.cloned().unwrap_or_else(|| gateway.new_id());
    let form = accept::negotiate_failure(&parts.headers);
    let line = Line::of(&parts.method, &parts.uri, &parts.headers);
    // Boxed, because the futures of the two steps around it contain it six times: 16 KB for every request.
    let answer = Box::pin(admit(&gateway, &id, parts, body));
    // Outside of everything that could panic, and inside the counting, so that a panic is counted as a 500.
    let answer = enclose(&line, answer).await;
    let mut response = respond::in_form_of(answer, form);
    match response.status().as_u16() {
        429 => METRICS.api_throttled_total.inc(),
        500.. => METRICS.api_errors_total.inc(),
        _ => {}
    }
    let headers = response.headers_mut();
    headers.insert(AUDIT_ID, id);
    headers
        .entry(CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-cache, private"));
    response
}

/// A request as logs and traces name it.
struct Line {
    method: Method,
    uri: Uri,
    /// The span of the client, if it has one.
    parent: Option<HeaderValue>,
}

impl Line {
    fn of(method: &Method, uri: &Uri, headers: &HeaderMap) -> Self {
        Self {
            method: method.clone(),
            uri: uri.clone(),
            parent: headers.get(trace::HEADER).cloned(),
        }
    }
}

/// Answers as part of the client's trace, and turns a panic into a 500. If a panic reached the connection's task, it would end
/// the process (`kontiki_base::task`).
async fn enclose(line: &Line, answer: impl Future<Output = Response>) -> Response {
    let (method, path) = (&line.method, line.uri.path());
    let parent = line.parent.as_ref().and_then(|it| it.to_str().ok());
    let about = || format!("{method} {path}");
    let answer = answer.inspect(|response| trace::record_status_code(response.status().as_u16()));
    let answer = AssertUnwindSafe(answer).catch_unwind();
    let answered = trace::follow(parent, "request", about, answer).await;
    answered.unwrap_or_else(|_| {
        tracing::error!(%method, path, "the handler panicked");
        respond::status(&Status::internal(
            "This request caused apiserver to panic. Look in the logs for details.",
        ))
    })
}

/// The same as an axum layer, for gRPC and for gateways in their own processes.
pub async fn enclosed(request: Request, next: Next) -> Response {
    let line = Line::of(request.method(), request.uri(), request.headers());
    enclose(&line, next.run(request)).await
}

async fn admit(gateway: &Arc<Gateway>, id: &HeaderValue, mut parts: Parts, body: Body) -> Response {
    let start = tokio::time::Instant::now();
    // Before authentication, because some routes need none.
    let parsed = Parsed::of(&gateway.api.kinds(), &parts.method, &parts.uri);
    // Before flow control, so that unauthenticated requests cannot use up the seats of users.
    let mut context = match authenticate(gateway, &parsed, &mut parts).await {
        Ok(context) => context,
        Err(status) => {
            audit::refused(gateway, id, &parts, &parsed, &status);
            return respond::status(&status);
        }
    };
    // Before everything that may refuse an authenticated user's request, so that refusals are recorded too.
    let trail = audit::begin(gateway, id, &parts, &parsed, &mut context);
    let is_long = parsed.is_long_running;
    let verb = parsed.verb(&parts.method);
    // After the audit record has begun, because it contains both users.
    let response = match impersonate(gateway, &parts.headers, &mut context) {
        // After the user is known, because flow control depends on it.
        Ok(()) => take_seat(gateway, parsed, context, parts, body).await,
        Err(status) => respond::status(&status),
    };
    if !is_long {
        observe_request(verb, start.elapsed());
    }
    audit::finish(trail, response, is_long)
}

/// Identifies the user. Health checks may be anonymous.
async fn authenticate(
    gateway: &Gateway,
    parsed: &Parsed,
    parts: &mut Parts,
) -> Result<Context, Status> {
    let offered = token::take(&mut parts.headers);
    let headers = &parts.headers;
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    let cert = parts.extensions.get::<PeerCert>();
    let bearer = text(AUTHORIZATION).and_then(|value| {
        let (scheme, token) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
    });
    let credentials = Credentials {
        cert: cert.map(|cert| &*cert.0),
        bearer: bearer.or(offered.as_deref()),
    };
    let user_agent = text(USER_AGENT).unwrap_or("").to_owned();
    // Requests that this process sends to itself contain their user. Nobody else can set this.
    let own = parts.extensions.get::<User>().cloned();
    let user = match own {
        Some(user) => user,
        None => match gateway.api.authenticate_surely(credentials).await {
            Ok(user) => user,
            Err(_) if parsed.is_health() => User::default(),
            Err(status) => return Err(status),
        },
    };
    Ok(Context {
        user,
        user_agent,
        ..Context::default()
    })
}

/// Replaces the user by the one to impersonate, if the request asks for that and the user may.
fn impersonate(
    gateway: &Gateway,
    headers: &HeaderMap,
    context: &mut Context,
) -> Result<(), Status> {
    let headers = headers.iter();
    let wanted =
        Impersonation::read(headers.map(|(name, value)| (name.as_str(), value.as_bytes())))?;
    if let Some(wanted) = wanted {
        let user = gateway.api.impersonate(&context.user, wanted)?;
        context.audit.impersonates(&user);
        context.user = user;
    }
    Ok(())
}

async fn take_seat(
    gateway: &Arc<Gateway>,
    parsed: Parsed,
    context: Context,
    parts: Parts,
    body: Body,
) -> Response {
    // Health checks must work under overload, and logs have their own limits.
    if !parsed.needs_seat() {
        let request = Request::from_parts(parts, body);
        return limit_time(gateway, parsed, context, request).await;
    }
    let verb = parsed.verb(&parts.method);
    let page_size = parsed
        .query
        .get("limit")
        .and_then(|limit| limit.parse().ok());
    let (path, target) = (parts.uri.path(), parsed.target());
    let seating = gateway
        .api
        .take_seat(&context, verb, path, target, page_size);
    let (belonging, seat) = seating.await;
    let mut response = match seat {
        // The seat is released when the answer begins. An answer that is sent slowly, and a watch after its start, only hold a
        // snapshot and cause no work.
        Ok(_seat) => {
            let request = Request::from_parts(parts, body);
            limit_time(gateway, parsed, context, request).await
        }
        Err(status) => respond::status(&status),
    };
    for (name, uid) in [
        (FLOW_SCHEMA, &belonging.schema_uid),
        (PRIORITY_LEVEL, &belonging.level_uid),
    ] {
        if let Ok(uid) = HeaderValue::from_str(uid)
            && !uid.is_empty()
        {
            response.headers_mut().insert(name, uid);
        }
    }
    response
}

/// Innermost, so that a request is dropped when it times out, which releases its seat.
async fn limit_time(
    gateway: &Arc<Gateway>,
    parsed: Parsed,
    context: Context,
    request: Request,
) -> Response {
    // Boxed, because it is large, and the futures around it are moved before they start.
    let answer = Box::pin(router::answer(gateway, &parsed, context, request));
    if parsed.is_long_running {
        return answer.await;
    }
    let asked = parsed.timeout.filter(|timeout| !timeout.is_zero());
    let timeout = asked.unwrap_or(REQUEST_TIMEOUT).min(REQUEST_TIMEOUT);
    tokio::time::timeout(timeout, answer)
        .await
        .unwrap_or_else(|_| {
            let message = "Timeout: request did not complete within the allotted timeout";
            respond::status(&Status::new(Reason::Timeout, message))
        })
}
