//! Rewrites links from a server behind the proxy, so that they lead through the proxy again.

use http::header::{HOST, HeaderMap};
use http::{HeaderValue, Uri};
use kontiki_apiserver::Target;

/// The parts of a proxy request's URL that are needed to rewrite links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Links {
    /// The path up to `/proxy`, inclusive.
    prefix: String,
    /// The rest of the path, which is forwarded.
    rest: String,
    /// The host in the client's request. The backend gets the same.
    host: String,
}

impl Links {
    /// Splits the URL of a request for a proxy subresource.
    pub fn new(target: &Target, uri: &Uri, headers: &HeaderMap) -> Self {
        // /api/v1/[namespaces/NS/]RESOURCE/NAME/proxy
        let n_segments = if target.kind.namespaced() { 7 } else { 5 };
        let path = uri.path();
        let end = path.match_indices('/').nth(n_segments).map(|(pos, _)| pos);
        let (prefix, rest) = path.split_at(end.unwrap_or(path.len()));
        let host = headers
            .get(HOST)
            .map(HeaderValue::as_bytes)
            .map(|host| String::from_utf8_lossy(host).into_owned());
        let uri_host = || uri.authority().map(ToString::to_string);
        Self {
            prefix: prefix.to_owned(),
            rest: rest.to_owned(),
            host: host.or_else(uri_host).unwrap_or_default(),
        }
    }

    /// The path that is forwarded. Empty if `/proxy` is not even followed by a slash.
    pub fn rest(&self) -> &str {
        &self.rest
    }

    /// Rewrites a link. Relative links and links to other hosts do not change.
    pub fn rewrite(&self, link: &str) -> String {
        let Some((host, path)) = split(link) else {
            return link.to_owned();
        };
        let is_external = host.is_some_and(|host| host != self.host);
        if is_external || !path.starts_with('/') || path.starts_with(&self.prefix) {
            return link.to_owned();
        }
        let origin = &link[..link.len() - path.len()];
        format!("{origin}{}{path}", self.prefix)
    }
}

/// The host of a link, if it contains one, and everything from the path on. `None` for other
/// schemes, such as `mailto:`.
fn split(link: &str) -> Option<(Option<&str>, &str)> {
    let after_scheme = match link.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => {
            if !matches!(scheme, "http" | "https") || !rest.starts_with("//") {
                return None;
            }
            rest
        }
        _ => link,
    };
    let Some(rest) = after_scheme.strip_prefix("//") else {
        return Some((None, after_scheme));
    };
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (host, path) = rest.split_at(end);
    Some((Some(host), path))
}

fn is_scheme(text: &str) -> bool {
    let mut bytes = text.bytes();
    bytes.next().is_some_and(|byte| byte.is_ascii_alphabetic())
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links() -> Links {
        Links {
            prefix: "/api/v1/namespaces/a/pods/web/proxy".to_owned(),
            rest: "/index.html".to_owned(),
            host: "cluster:6443".to_owned(),
        }
    }

    #[test]
    fn only_absolute_links_to_the_same_host_are_rewritten() {
        let prefix = links().prefix;
        for link in ["/", "/a/b?c=/d#e"] {
            assert_eq!(links().rewrite(link), format!("{prefix}{link}"));
        }
        for origin in ["//cluster:6443", "https://cluster:6443"] {
            let rewritten = links().rewrite(&format!("{origin}/a"));
            assert_eq!(rewritten, format!("{origin}{prefix}/a"));
        }
        let relative = ["a/b", "../a", "#top", ""];
        let other_schemes = ["mailto:a@b", "javascript:void(0)", "data:text/plain,/a"];
        let absolute = ["https://elsewhere/a", "//elsewhere/a", &format!("{prefix}/a")];
        for link in [&relative[..], &other_schemes, &absolute].concat() {
            assert_eq!(links().rewrite(link), link);
        }
    }
}
