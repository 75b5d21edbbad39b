//! The Gateway API's `CORS` filter. The proxy answers all preflight requests itself, and replaces
//! the CORS headers of the pod. If the filter allows `*`, the proxy echoes the request's own value,
//! because `*` does not work with credentials.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response};
use kontiki_routes::{CorsFilter, Filter};

use super::preflight_response;
use crate::filters::set_header;
use crate::headers;
use crate::response::Body;

const DEFAULT_MAX_AGE_S: u32 = 5;

/// The result of checking a request's origin.
pub struct FilterVerdict<'a> {
    filter: &'a CorsFilter,
    /// The request's origin, if it is allowed.
    origin: Option<HeaderValue>,
}

impl<'a> FilterVerdict<'a> {
    /// `None` if there is no CORS filter. The error is the response to a preflight.
    pub fn check(filters: &'a [Filter], request: &Parts) -> Result<Option<Self>, Response<Body>> {
        let Some(filter) = filters.iter().find_map(|it| it.cors.as_ref()) else {
            return Ok(None);
        };
        let origin = request.headers.get(header::ORIGIN);
        let is_preflight = request.method == Method::OPTIONS
            && origin.is_some()
            && request.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
        let allowed = origin.filter(|origin| {
            origin.to_str().is_ok_and(|text| filter.allow_origins.iter().any(|it| allows(it, text)))
        });
        let verdict = Self { filter, origin: allowed.cloned() };
        if is_preflight { Err(verdict.preflight(&request.headers)) } else { Ok(Some(verdict)) }
    }

    pub fn apply(&self, fields: &mut HeaderMap) {
        headers::remove_where(fields, |name| name.starts_with("access-control-"));
        fields.append(header::VARY, HeaderValue::from_static("Origin"));
        let Some(origin) = &self.origin else {
            return;
        };
        let CorsFilter { expose_headers, allow_credentials, .. } = self.filter;
        let exposed = if *allow_credentials && has_wildcard(expose_headers) {
            fields.keys().map(HeaderName::as_str).collect::<Vec<_>>().join(", ")
        } else {
            expose_headers.join(", ")
        };
        if !exposed.is_empty() {
            set_header(fields, "access-control-expose-headers", &exposed);
        }
        if *allow_credentials {
            set_header(fields, "access-control-allow-credentials", "true");
        }
        fields.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    }

    fn preflight(&self, request: &HeaderMap) -> Response<Body> {
        let mut response = preflight_response();
        let fields = response.headers_mut();
        self.apply(fields);
        if self.origin.is_none() {
            return response;
        }
        let CorsFilter { allow_methods, allow_headers, max_age, .. } = self.filter;
        for (name, allowed, requested) in [
            ("access-control-allow-methods", allow_methods, "access-control-request-method"),
            ("access-control-allow-headers", allow_headers, "access-control-request-headers"),
        ] {
            if has_wildcard(allowed) {
                for value in request.get_all(requested) {
                    fields.append(name, value.clone());
                }
                fields.append(header::VARY, HeaderValue::from_static(requested));
            } else if !allowed.is_empty() {
                set_header(fields, name, &allowed.join(", "));
            }
        }
        fields.insert(header::ACCESS_CONTROL_MAX_AGE, max_age.unwrap_or(DEFAULT_MAX_AGE_S).into());
        response
    }
}

fn has_wildcard(list: &[String]) -> bool {
    list.iter().any(|it| it == "*")
}

/// A `*` in the pattern's host stands for one or more labels.
fn allows(pattern: &str, origin: &str) -> bool {
    if pattern == "*" {
        return true;
    }
    let pattern = normalized(pattern);
    let origin = normalized(origin);
    let Some((before, after)) = pattern.split_once('*') else {
        return pattern == origin;
    };
    let labels = origin.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
    labels.is_some_and(|labels| {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
        !labels.is_empty() && labels.bytes().all(is_valid)
    })
}

/// An origin in lower case, without the default port of its scheme.
fn normalized(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_must_match_in_scheme_host_and_port() {
        for (pattern, origin, expected) in [
            ("https://a.io:443", "https://A.io", true),
            ("https://a.io", "http://a.io", false),
            ("https://a.io", "https://a.io:8443", false),
            ("https://*.a.io", "https://x.y.a.io", true),
            ("https://*.a.io", "https://a.io", false),
            ("https://*.a.io", "https://b.io/.a.io", false),
            ("*", "http://b.io:1", true),
        ] {
            assert_eq!(allows(pattern, origin), expected, "{pattern} {origin}");
        }
    }
}
