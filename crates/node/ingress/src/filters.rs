//! Applies the filters of the Gateway API to requests and responses.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::uri::{PathAndQuery, Uri};
use http::{Response, StatusCode};
use kontiki_routes::{Header, HeaderFilter, PathChange, RedirectFilter};

use crate::response::{Body, redirect_to};

/// Applies a header modifier, except to the headers that frame the body.
pub fn modify_headers(headers: &mut HeaderMap, filter: &HeaderFilter) {
    for name in filter.remove.iter().filter(|name| !is_framing(name)) {
        headers.remove(name.as_str());
    }
    for (name, value) in
        filter.set.iter().filter(|it| !is_framing(&it.name)).filter_map(parse_header)
    {
        headers.insert(name, value);
    }
    for (name, value) in
        filter.add.iter().filter(|it| !is_framing(&it.name)).filter_map(parse_header)
    {
        headers.append(name, value);
    }
}

/// With another length, the recipient would take a part of a body for the next message.
fn is_framing(name: &str) -> bool {
    name.eq_ignore_ascii_case("content-length") || name.eq_ignore_ascii_case("transfer-encoding")
}

/// The CRD's schema validates names, so only values with control characters fail to parse.
fn parse_header(header: &Header) -> Option<(HeaderName, HeaderValue)> {
    Some((header.name.parse().ok()?, header.value.parse().ok()?))
}

/// Sets a header, or removes it if the value is invalid, so that the client's value never survives.
pub fn set_header(headers: &mut HeaderMap, name: &'static str, value: &str) {
    match HeaderValue::from_str(value) {
        Ok(value) => headers.insert(name, value),
        Err(_) => headers.remove(name),
    };
}

/// Applies a path modifier, and keeps the query.
pub fn modify_path(uri: &Uri, change: &PathChange, prefix_bytes: usize) -> Option<PathAndQuery> {
    let path = match (&change.replace_full_path, &change.replace_prefix_match) {
        (Some(full), _) => full.clone(),
        (None, Some(prefix)) => {
            let rest = uri.path().get(prefix_bytes..).unwrap_or_default();
            format!("{}{rest}", prefix.trim_end_matches('/'))
        }
        (None, None) => uri.path().to_owned(),
    };
    let slash = if path.starts_with('/') { "" } else { "/" };
    let query = uri.query().map_or_else(String::new, |query| format!("?{query}"));
    format!("{slash}{path}{query}").parse().ok()
}

/// The parts of a request's URL from which a redirect is built.
pub struct RequestUrl<'a> {
    /// Whether the request arrived over TLS.
    pub secure: bool,
    pub host: &'a str,
    /// The port at which the client has reached the listener, unless it is the scheme's default.
    pub port: Option<u16>,
    pub uri: &'a Uri,
    /// The length of the path prefix that the rule matched.
    pub prefix_bytes: usize,
}

/// Builds the response of a `RequestRedirect` filter.
pub fn redirect(filter: &RedirectFilter, url: &RequestUrl<'_>) -> Response<Body> {
    let request_scheme = if url.secure { "https" } else { "http" };
    let scheme = filter.scheme.as_deref().unwrap_or(request_scheme);
    let host = filter.hostname.as_deref().unwrap_or(url.host);
    // An explicit scheme implies its default port. Otherwise the request's port is kept.
    let port = match filter.port {
        None if filter.scheme.is_none() => url.port,
        port => port,
    };
    let default_port = if scheme == "https" { 443 } else { 80 };
    let port = port
        .filter(|port| *port != default_port)
        .map_or_else(String::new, |port| format!(":{port}"));
    let change = filter.path.clone().unwrap_or_default();
    let path = modify_path(url.uri, &change, url.prefix_bytes);
    let path = path.as_ref().map_or("/", PathAndQuery::as_str);
    let code = StatusCode::from_u16(filter.status_code.unwrap_or(302));
    let location = format!("{scheme}://{host}{port}{path}");
    redirect_to(code.unwrap_or(StatusCode::FOUND), &location)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(text: &str) -> PathChange {
        PathChange { replace_prefix_match: Some(text.into()), replace_full_path: None }
    }

    #[test]
    fn prefix_replacement_respects_path_segments() {
        for (path, matched, replacement, expected) in [
            ("/foo/bar", "/foo", "/xyz", "/xyz/bar"),
            ("/foo/bar", "/foo", "/xyz/", "/xyz/bar"),
            ("/foo/", "/foo", "/xyz", "/xyz/"),
            ("/foo", "/foo", "/xyz", "/xyz"),
            ("/foo/bar?q=1", "/foo", "/", "/bar?q=1"),
            ("/foo", "/foo", "/", "/"),
            ("/foo?q=1", "/foo", "", "/?q=1"),
            ("/bar", "", "/x", "/x/bar"),
        ] {
            let uri: Uri = path.parse().unwrap();
            let changed = modify_path(&uri, &prefix(replacement), matched.len()).unwrap();
            assert_eq!(changed, expected, "{path} with {replacement}");
        }
    }

    #[test]
    fn redirect_defaults_to_the_request_url() {
        let uri: Uri = "/a/b?q".parse().unwrap();
        let url =
            |port| RequestUrl { secure: false, host: "x.io", port, uri: &uri, prefix_bytes: 2 };
        let location = |filter: &RedirectFilter, port| {
            let response = redirect(filter, &url(port));
            let location = response.headers()["location"].to_str().unwrap().to_owned();
            format!("{} {location}", response.status().as_u16())
        };
        let mut filter = RedirectFilter::default();
        assert_eq!(location(&filter, Some(8080)), "302 http://x.io:8080/a/b?q");
        filter.path = Some(prefix("/c"));
        assert_eq!(location(&filter, Some(80)), "302 http://x.io/c/b?q");
        filter.scheme = Some("https".into());
        assert_eq!(location(&filter, Some(8080)), "302 https://x.io/c/b?q");
        filter.port = Some(8443);
        filter.status_code = Some(301);
        filter.hostname = Some("y.io".into());
        assert_eq!(location(&filter, None), "301 https://y.io:8443/c/b?q");
    }

    #[test]
    fn headers_are_removed_set_and_added() {
        let header = |name: &str, value: &str| Header { name: name.into(), value: value.into() };
        let mut headers = HeaderMap::new();
        for name in ["x-old", "x-set", "x-add"] {
            headers.append(name, HeaderValue::from_static("0"));
        }
        let filter = HeaderFilter {
            remove: vec!["X-Old".into()],
            set: vec![header("X-Set", "1"), header("X-New", "2")],
            add: vec![header("X-Add", "3")],
        };
        modify_headers(&mut headers, &filter);
        let mut all: Vec<_> = headers
            .iter()
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
            .collect();
        all.sort();
        assert_eq!(all, ["x-add=0", "x-add=3", "x-new=2", "x-set=1"]);
    }
}
