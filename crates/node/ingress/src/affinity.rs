//! Cookie affinity. The cookie is a digest of the pod's address, so all nodes understand it without
//! sharing any state.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use http::header::{self, HeaderMap, HeaderValue};
use kontiki_base::clock::SystemClock;
use kontiki_routes::policy::Affinity;
use kontiki_routes::{PathMatch, Rule};
use md5::{Digest as _, Md5};

use crate::balance::Endpoints;

/// The ready endpoint that a request's cookie names.
pub fn pinned(
    affinity: &Affinity,
    headers: &HeaderMap,
    endpoints: &Endpoints,
) -> Option<SocketAddr> {
    let lines = headers.get_all(header::COOKIE).iter();
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    // Ingresses for nested paths may each have set a cookie of this name.
    let values: Vec<u128> = cookies
        .filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
        .filter(|(name, _)| *name == affinity.name)
        .filter_map(|(_, value)| u128::from_str_radix(value, 16).ok())
        .collect();
    let mut ready = endpoints.ready.iter().copied();
    ready.find(|address| !values.is_empty() && values.contains(&digest(*address)))
}

/// The `Set-Cookie` header that pins a client to an endpoint.
pub fn cookie(
    affinity: &Affinity,
    address: SocketAddr,
    rule: &Rule,
    is_https: bool,
) -> Option<HeaderValue> {
    let path = affinity.path.as_deref().unwrap_or_else(|| default_path(rule));
    let expires = affinity.expires_s.map(|seconds| {
        let now = UNIX_EPOCH + Duration::from_millis(SystemClock::shared().unix_ms());
        httpdate::fmt_http_date(now + Duration::from_secs(seconds.into()))
    });
    let attributes = [
        Some(format!("{}={:032x}", affinity.name, digest(address))),
        expires.map(|date| format!("Expires={date}")),
        affinity.max_age_s.map(|seconds| format!("Max-Age={seconds}")),
        affinity.domain.as_ref().map(|domain| format!("Domain={domain}")),
        Some(format!("Path={path}")),
        affinity.secure.unwrap_or(is_https).then(|| "Secure".to_owned()),
        Some("HttpOnly".to_owned()),
        affinity.same_site.as_ref().map(|mode| format!("SameSite={mode}")),
    ];
    let attributes: Vec<String> = attributes.into_iter().flatten().collect();
    attributes.join("; ").parse().ok()
}

/// The rule's path, unless a cookie cannot express it.
fn default_path(rule: &Rule) -> &str {
    let is_plain = |text: &str| text.bytes().all(|it| it.is_ascii_graphic() && it != b';');
    match rule.matches.first().map(|it| &it.path) {
        None | Some(PathMatch::Regex(_) | PathMatch::FullRegex(_)) => "/",
        Some(path) if path.text().is_empty() || !is_plain(path.text()) => "/",
        Some(path) => path.text(),
    }
}

fn digest(address: SocketAddr) -> u128 {
    u128::from_be_bytes(Md5::digest(address.to_string()).into())
}
