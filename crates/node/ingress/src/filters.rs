//! Applies the filters of the Gateway API to requests and responses.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::uri::{PathAndQuery, Uri};
use http::{Response, StatusCode};
use kontiki_routes::{Header, HeaderFilter, PathChange, RedirectFilter};

use crate::answer::{Body, respond};

/// Changes headers.
pub fn change_headers(headers: &mut HeaderMap, filter: &HeaderFilter) {
    for name in &filter.remove {
        headers.remove(name.as_str());
    }
    for (name, value) in filter.set.iter().filter_map(parsed) {
        headers.insert(name, value);
    }
    for (name, value) in filter.add.iter().filter_map(parsed) {
        headers.append(name, value);
    }
}

/// The kind's schema lets nothing else in but values with control characters, which no header may have.
fn parsed(header: &Header) -> Option<(HeaderName, HeaderValue)> {
    Some((header.name.parse().ok()?, header.value.parse().ok()?))
}

/// Another path, with the query that was there.
pub fn change_path(uri: &Uri, change: &PathChange, prefix_bytes: usize) -> Option<PathAndQuery> {
    let path = match (&change.replace_full_path, &change.replace_prefix_match) {
        (Some(full), _) => full.clone(),
        (None, Some(prefix)) => {
            let rest = uri.path().get(prefix_bytes..).unwrap_or_default();
            format!("{}{rest}", prefix.trim_end_matches('/'))
        }
        (None, None) => uri.path().to_owned(),
    };
    let slash = if path.starts_with('/') { "" } else { "/" };
    let query = uri
        .query()
        .map_or_else(String::new, |query| format!("?{query}"));
    format!("{slash}{path}{query}").parse().ok()
}

/// The request's own place.
pub struct Place<'a> {
    /// Whether it came by TLS.
    pub secure: bool,
    /// Its host.
    pub host: &'a str,
    /// The port that the client named.
    pub port: Option<u16>,
    /// Its path and query.
    pub uri: &'a Uri,
    /// Bytes of the path that the rule's prefix matched.
    pub prefix_bytes: usize,
}

/// An answer that names another place.
pub fn redirect(filter: &RedirectFilter, from: &Place<'_>) -> Response<Body> {
    let own_scheme = if from.secure { "https" } else { "http" };
    let scheme = filter.scheme.as_deref().unwrap_or(own_scheme);
    let host = filter.hostname.as_deref().unwrap_or(from.host);
    // Another scheme has another port; the same one is on the port that the client found it at.
    let port = match filter.port {
        None if filter.scheme.is_none() => from.port,
        port => port,
    };
    let usual = if scheme == "https" { 443 } else { 80 };
    let port = port.filter(|port| *port != usual);
    let port = port.map_or_else(String::new, |port| format!(":{port}"));
    let change = filter.path.clone().unwrap_or_default();
    let path = change_path(from.uri, &change, from.prefix_bytes);
    let path = path.as_ref().map_or("/", PathAndQuery::as_str);
    let location = HeaderValue::try_from(format!("{scheme}://{host}{port}{path}"));
    let code = StatusCode::from_u16(filter.status_code.unwrap_or(302));
    let mut response = respond(code.unwrap_or(StatusCode::FOUND), "the page is elsewhere");
    if let Ok(location) = location {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefix(text: &str) -> PathChange {
        PathChange {
            replace_prefix_match: Some(text.into()),
            replace_full_path: None,
        }
    }

    #[test]
    fn a_prefix_is_replaced_by_element() {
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
            let changed = change_path(&uri, &prefix(replacement), matched.len()).unwrap();
            assert_eq!(changed, expected, "{path} with {replacement}");
        }
    }

    #[test]
    fn redirects_keep_what_they_do_not_name() {
        let uri: Uri = "/a/b?q".parse().unwrap();
        let place = |port| Place {
            secure: false,
            host: "x.io",
            port,
            uri: &uri,
            prefix_bytes: 2,
        };
        let location = |filter: &RedirectFilter, port| {
            let response = redirect(filter, &place(port));
            let location = response.headers()["location"].to_str().unwrap().to_owned();
            format!("{} {location}", response.status().as_u16())
        };
        let mut filter = RedirectFilter::default();
        assert_eq!(location(&filter, Some(8080)), "302 http://x.io:8080/a/b?q");
        filter.path = Some(prefix("/c"));
        assert_eq!(location(&filter, Some(80)), "302 http://x.io/c/b?q");
        filter.scheme = Some("https".into());
        assert_eq!(location(&filter, Some(8080)), "302 https://x.io/c/b?q");
        (filter.port, filter.status_code) = (Some(8443), Some(301));
        filter.hostname = Some("y.io".into());
        assert_eq!(location(&filter, None), "301 https://y.io:8443/c/b?q");
    }

    #[test]
    fn headers_are_removed_set_and_added() {
        let header = |name: &str, value: &str| Header {
            name: name.into(),
            value: value.into(),
        };
        let mut headers = HeaderMap::new();
        for name in ["x-old", "x-set", "x-add"] {
            headers.append(name, HeaderValue::from_static("0"));
        }
        let filter = HeaderFilter {
            remove: vec!["X-Old".into()],
            set: vec![header("X-Set", "1"), header("X-New", "2")],
            add: vec![header("X-Add", "3")],
        };
        change_headers(&mut headers, &filter);
        let mut all: Vec<_> = headers
            .iter()
            .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
            .collect();
        all.sort();
        assert_eq!(all, ["x-add=0", "x-add=3", "x-new=2", "x-set=1"]);
    }
}
