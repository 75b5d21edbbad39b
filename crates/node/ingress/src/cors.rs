//! Cross-origin resource sharing, as ingress-nginx does it: the proxy answers every `OPTIONS`
//! request of an allowed origin.

mod filter;

use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use kontiki_routes::policy::Cors;

pub use self::filter::FilterVerdict;
use crate::filters::set_header;
use crate::response::Body;

/// The result of checking a request's origin.
pub struct Verdict<'a> {
    cors: &'a Cors,
    /// The value for `Access-Control-Allow-Origin`, if the origin is allowed.
    allowed: Option<String>,
    is_options: bool,
}

impl<'a> Verdict<'a> {
    pub fn new(cors: &'a Cors, request: &Parts) -> Self {
        let origin = request.headers.get(header::ORIGIN).and_then(|it| it.to_str().ok());
        let allowed = if cors.origins.iter().any(|it| it == "*") {
            Some("*")
        } else {
            origin.filter(|origin| {
                let origin = origin.to_ascii_lowercase();
                cors.origins.iter().any(|pattern| matches(pattern, &origin))
            })
        };
        Self {
            cors,
            allowed: allowed.map(str::to_owned),
            is_options: request.method == Method::OPTIONS,
        }
    }

    pub fn is_preflight(&self) -> bool {
        self.is_options && self.allowed.is_some()
    }

    /// Sets the headers of a response. They replace the pod's own CORS headers, because browsers
    /// reject duplicates.
    pub fn apply(self, headers: &mut HeaderMap) {
        if self.allowed.as_deref() != Some("*") {
            headers.append(header::VARY, HeaderValue::from_static("Origin"));
        }
        let (cors, Some(origin)) = (self.cors, self.allowed) else {
            return;
        };
        set_header(headers, "access-control-allow-origin", &origin);
        set_header(headers, "access-control-allow-methods", &cors.methods);
        set_header(headers, "access-control-allow-headers", &cors.headers);
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, cors.max_age_s.into());
        if cors.allow_credentials {
            set_header(headers, "access-control-allow-credentials", "true");
        }
        if let Some(exposed) = &cors.expose_headers {
            set_header(headers, "access-control-expose-headers", exposed);
        }
    }
}

pub fn preflight_response() -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// A `*` in the pattern stands for one label.
fn matches(pattern: &str, origin: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else {
        return pattern == origin;
    };
    let label = origin.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
    label.is_some_and(|label| {
        !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
    })
}
