//! The defaults of nginx and ingress-nginx on which applications rely. They apply to Ingresses of
//! the class `nginx`, and to those with one of its annotations.

use http::header::{HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_routes::MatchedRule;

use crate::head::Head;
use crate::headers::{self, X_REQUEST_ID};
use crate::response::{Body, respond};

const X_FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
const X_SCHEME: HeaderName = HeaderName::from_static("x-scheme");

pub fn applies_to(matched: &MatchedRule) -> bool {
    matched.policy.as_ref().is_some_and(|policy| policy.has_nginx_headers)
}

/// Whether a body of unknown length is buffered, and sent to an HTTP/1 pod with `Content-Length`.
/// WSGI and PHP applications take a chunked body for an empty one.
pub fn buffers_requests(matched: &MatchedRule) -> bool {
    matched.policy.as_ref().is_some_and(|it| it.has_nginx_headers && !it.streams_requests)
}

/// Refuses the requests that nginx never passes to an application.
pub fn validate(request: &Parts) -> Result<(), Response<Body>> {
    if request.method == Method::TRACE {
        return Err(respond(StatusCode::METHOD_NOT_ALLOWED, "TRACE is not allowed"));
    }
    let is_valid_escape = |rest: &str| match rest.as_bytes() {
        [b'0', b'0', ..] => false,
        [high, low, ..] => high.is_ascii_hexdigit() && low.is_ascii_hexdigit(),
        _ => false,
    };
    if !request.uri.path().split('%').skip(1).all(is_valid_escape) {
        let text = "the path must not contain `%00`, or `%` without two hexadecimal digits";
        return Err(respond(StatusCode::BAD_REQUEST, text));
    }
    Ok(())
}

/// Removes the headers that nginx ignores, and sets those that ingress-nginx adds.
pub fn adapt_headers(head: &mut Head) {
    let fields = &mut head.parts.headers;
    // CGI turns `Proxy` into `HTTP_PROXY`, which the application's own HTTP client would obey
    // (httpoxy).
    headers::remove_where(fields, |name| headers::is_unusual(name) || name == "proxy");
    fields.insert(X_SCHEME, HeaderValue::from_static(head.origin.scheme()));
    fields.insert(X_FORWARDED_SCHEME, HeaderValue::from_static(head.origin.scheme()));
    fields.entry(X_REQUEST_ID).or_insert_with(|| {
        let id = format!("{:016x}{:016x}", SystemRandom.bits(), SystemRandom.bits());
        HeaderValue::try_from(id).expect("digits are a valid header value")
    });
}
