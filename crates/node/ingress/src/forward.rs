//! Handles one request: finds its rule, enforces the policy, applies the filters, and hands the
//! request to `upstream`.
//!
//! The steps run in the same order as in nginx, so that redirects and CORS preflights need no
//! credentials.

use std::convert::identity;
use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Uri};
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_routes::policy::Policy;
use kontiki_routes::{Backend, Filter, MatchedRule};

use crate::access::{self, Permit};
use crate::balance::choose;
use crate::body::{ResponseBody, SharedBody};
use crate::filters::{modify_headers, modify_path, set_header};
use crate::origin::{Client, Origin};
use crate::response::{Body, respond};
use crate::upstream::{self, Upstream};
use crate::variables::Variables;
use crate::{Proxy, affinity, cors, redirects, tunnel};

/// Headers that apply to a single connection, and must not be forwarded.
const HOP_BY_HOP: [HeaderName; 6] = [
    header::CONNECTION,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];

/// A request without its body.
pub struct Head {
    pub parts: Parts,
    pub authority: Authority,
    /// The host that selects the rule: in lower case, without a port.
    pub host: String,
    /// Whether the rules for port 443 apply.
    pub secure: bool,
    pub origin: Origin,
    /// Whether this is the proxy's own request to an authentication service.
    pub is_subrequest: bool,
}

impl Head {
    /// The host that has selected the rule, with the port that the client has named.
    pub fn host_and_port(&self) -> String {
        match self.authority.port_u16() {
            Some(port) => format!("{}:{port}", self.host),
            None => self.host.clone(),
        }
    }
}

/// A client's request to switch protocols.
pub struct Upgrade {
    protocol: HeaderValue,
    client_side: OnUpgrade,
}

/// Handles a request, and returns either a pod's response or one from the proxy itself.
pub async fn handle(
    proxy: &Proxy,
    client: Client,
    mut request: Request<Incoming>,
) -> Response<Body> {
    let authority = match validate(&request) {
        Ok(authority) => authority,
        Err(response) => return response,
    };
    let upgrade = tunnel::requested_protocol(request.headers())
        .map(|protocol| Upgrade { protocol, client_side: hyper::upgrade::on(&mut request) });
    let (parts, body) = request.into_parts();
    let head = Head {
        origin: Origin::new(client, &parts.headers, &authority, &proxy.0.trusted_proxies),
        host: authority.host().trim_end_matches('.').to_ascii_lowercase(),
        secure: client.secure,
        is_subrequest: false,
        authority,
        parts,
    };
    route(proxy, head, Some(body), upgrade).await
}

/// Finds the rule for a request, and follows it.
pub async fn route(
    proxy: &Proxy,
    head: Head,
    body: Option<Incoming>,
    upgrade: Option<Upgrade>,
) -> Response<Body> {
    let matched = proxy.0.table.load().find(head.secure, &head.host, &head.parts);
    let Some(matched) = matched else {
        let text = "no Ingress or HTTPRoute matches this host and path";
        return respond(StatusCode::NOT_FOUND, text);
    };
    if let Err(response) = access::check_open(&matched) {
        return response;
    }
    let cors = matched
        .policy
        .as_ref()
        .and_then(|it| it.cors.as_ref())
        .map(|cors| cors::Verdict::new(cors, &head.parts));
    let mut response = if cors.as_ref().is_some_and(cors::Verdict::is_preflight) {
        cors::preflight_response()
    } else {
        let forwarded = forward(proxy, &matched, head, body, upgrade).await;
        forwarded.unwrap_or_else(identity)
    };
    if let Some(cors) = cors {
        cors.apply(response.headers_mut());
    }
    response
}

/// Forwards a request to a pod. The error is a response of the proxy itself.
async fn forward(
    proxy: &Proxy,
    matched: &MatchedRule,
    mut head: Head,
    body: Option<Incoming>,
    upgrade: Option<Upgrade>,
) -> Result<Response<Body>, Response<Body>> {
    let policy = matched.policy.as_deref();
    redirects::check(proxy, &head, matched)?;
    // This comes before anything adds headers, which the client could otherwise remove by naming
    // them in `Connection`.
    remove_hop_by_hop_headers(&mut head.parts.headers);
    head.origin.set_forwarded_headers(&mut head.parts.headers);
    if policy.is_some_and(|policy| policy.has_nginx_headers) {
        set_nginx_headers(&mut head);
    }
    let mut admission = access::admit(proxy, &mut head, matched).await?;
    let body = SharedBody::new(body, policy.and_then(|policy| policy.max_body_bytes))?;
    let backend = choose(&matched.rule.backends).filter(|it| !it.service.is_empty());
    let backend = backend.ok_or_else(|| {
        respond(StatusCode::INTERNAL_SERVER_ERROR, "the route has no valid backend")
    })?;
    if let Some(policy) = policy {
        rewrite(&mut head, matched, policy)?;
    }
    let filters: Vec<&Filter> = matched.rule.filters.iter().chain(&backend.filters).collect();
    head.authority =
        apply_request_filters(&mut head.parts, &filters, head.authority, matched.prefix_bytes);
    let client_side = upgrade.map(|upgrade| {
        let headers = &mut head.parts.headers;
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, upgrade.protocol);
        upgrade.client_side
    });
    let response = send(proxy, matched, backend, &head, &body).await?;
    let read_timeout_s = policy.and_then(|policy| policy.timeouts.read_s);
    let read_timeout = read_timeout_s.map(|seconds| Duration::from_secs(seconds.into()));
    let permits = std::mem::take(&mut admission.permits);
    let mut response = adapt_response(response, client_side, &body, read_timeout, permits)?;
    admission.set_cookies(&mut response);
    for filter in filters.iter().filter_map(|it| it.response_header_modifier.as_ref()) {
        modify_headers(response.headers_mut(), filter);
    }
    Ok(response)
}

/// Sends a request to a pod of a backend.
async fn send(
    proxy: &Proxy,
    matched: &MatchedRule,
    backend: &Backend,
    head: &Head,
    body: &SharedBody,
) -> Result<Response<Incoming>, Response<Body>> {
    let backends = proxy.0.backends.load_full();
    let Some(endpoints) = backends.get(backend) else {
        let code = if matched.rule.is_missing_500 {
            StatusCode::INTERNAL_SERVER_ERROR
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        return Err(respond(code, "the Service or its port does not exist"));
    };
    let affinity = matched.policy.as_ref().and_then(|it| it.affinity.as_ref());
    let pinned = affinity.and_then(|it| affinity::pinned(it, &head.parts.headers, endpoints));
    let upstream = Upstream { pinned, ..Upstream::for_rule(matched, endpoints, head.secure) };
    let sent = upstream::send(proxy, &upstream, &head.parts, &head.authority, body).await;
    let (mut response, address) = sent?;
    if let Some(affinity) = affinity
        && pinned.is_none_or(|pinned| pinned != address && affinity.change_on_failure)
        && let Some(cookie) =
            affinity::cookie(affinity, address, &matched.rule, head.origin.is_https)
    {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    Ok(response)
}

/// Rejects requests that cannot be forwarded, and returns the authority of the others.
fn validate(request: &Request<Incoming>) -> Result<Authority, Response<Body>> {
    if request.method() == Method::CONNECT {
        let text = "CONNECT is not supported: this is not a forward proxy";
        return Err(respond(StatusCode::METHOD_NOT_ALLOWED, text));
    }
    let Some(authority) = authority(request) else {
        return Err(respond(StatusCode::BAD_REQUEST, "the request has no valid Host header"));
    };
    if !has_no_dot_segments(request.uri().path()) {
        let text = "the path must not contain `.` or `..` segments";
        return Err(respond(StatusCode::BAD_REQUEST, text));
    }
    Ok(authority)
}

/// Prepares a pod's response for the client's connection. If the pod switches protocols, starts a
/// tunnel between the two.
fn adapt_response(
    mut response: Response<Incoming>,
    client_side: Option<OnUpgrade>,
    request_body: &SharedBody,
    read_timeout: Option<Duration>,
    mut permits: Vec<Permit>,
) -> Result<Response<Body>, Response<Body>> {
    *response.version_mut() = Version::HTTP_11;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        remove_hop_by_hop_headers(response.headers_mut());
    } else if let Some(client_side) = client_side {
        tunnel::join(client_side, &mut response, read_timeout, std::mem::take(&mut permits));
    } else {
        let text = "the pod switched protocols without an upgrade request";
        return Err(respond(StatusCode::BAD_GATEWAY, text));
    }
    Ok(response
        .map(|body| Either::Left(ResponseBody::new(body, request_body, read_timeout, permits))))
}

/// The request's host and port, from the URI (HTTP/2) or else from the `Host` header.
fn authority(request: &Request<Incoming>) -> Option<Authority> {
    let from_header = || request.headers().get(header::HOST)?.to_str().ok()?.parse().ok();
    request.uri().authority().cloned().or_else(from_header)
}

/// Whether a path has no `.` or `..` segments. `/public/../admin` would match the route for
/// `/public`, but the pod might serve `/admin`. Clients normally resolve such segments themselves.
/// Servers differ in how they split a path, so encoded separators, backslashes and `;` parameters
/// are all taken into account.
fn has_no_dot_segments(path: &str) -> bool {
    let path =
        path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/").replace("%5c", "/");
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    !path.split(['/', '\\']).any(is_dots)
}

fn remove_hop_by_hop_headers(headers: &mut HeaderMap) {
    let lines: Vec<String> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|line| Some(line.to_str().ok()?.to_owned()))
        .collect();
    for name in lines.iter().flat_map(|line| line.split(',')) {
        headers.remove(name.trim());
    }
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
    headers.remove("keep-alive");
    headers.remove("proxy-connection");
    if headers.get(header::TE).is_some_and(|te| te != "trailers") {
        headers.remove(header::TE);
    }
}

/// Sets the headers that applications behind ingress-nginx may rely on.
fn set_nginx_headers(head: &mut Head) {
    let headers = &mut head.parts.headers;
    set_header(headers, "x-scheme", head.origin.scheme());
    set_header(headers, "x-forwarded-scheme", head.origin.scheme());
    if !headers.contains_key("x-request-id") {
        let id = format!("{:016x}{:016x}", SystemRandom.bits(), SystemRandom.bits());
        set_header(headers, "x-request-id", &id);
    }
    // CGI turns this header into `HTTP_PROXY`, which the application's own HTTP client would obey
    // (httpoxy).
    headers.remove("proxy");
}

/// Applies a policy's changes of the host and the path.
fn rewrite(head: &mut Head, matched: &MatchedRule, policy: &Policy) -> Result<(), Response<Body>> {
    let invalid = |text: &str| respond(StatusCode::BAD_REQUEST, text);
    let variables = Variables { head, matched };
    let expand = |template: &Option<String>| Some(variables.expand(template.as_deref()?));
    let (host, prefix) = (expand(&policy.upstream_host), expand(&policy.forwarded_prefix));
    if let Some(target) = variables.rewritten_url() {
        let slash = if target.starts_with('/') { "" } else { "/" };
        let uri = format!("{slash}{target}").parse::<PathAndQuery>().ok();
        // With `/static(.*)` and the target `/public/$1`, the path `/static../admin` would leave
        // `/public`.
        let uri = uri.filter(|uri| has_no_dot_segments(uri.path()));
        head.parts.uri = uri.ok_or_else(|| invalid("the rewritten path is invalid"))?.into();
    }
    if let Some(host) = host {
        head.authority = host.parse().map_err(|_| invalid("the rewritten host is invalid"))?;
    }
    if let Some(prefix) = prefix {
        set_header(&mut head.parts.headers, "x-forwarded-prefix", &prefix);
    }
    Ok(())
}

/// Applies header and URL rewrite filters. Returns the authority to send to the pod.
fn apply_request_filters(
    parts: &mut Parts,
    filters: &[&Filter],
    authority: Authority,
    prefix_bytes: usize,
) -> Authority {
    let mut host = authority;
    let mut path = parts.uri.path_and_query().cloned();
    for filter in filters {
        if let Some(change) = &filter.request_header_modifier {
            modify_headers(&mut parts.headers, change);
        }
        let Some(rewrite) = &filter.url_rewrite else {
            continue;
        };
        let hostname = rewrite.hostname.as_deref();
        if let Some(name) = hostname.and_then(|name| name.parse().ok()) {
            host = name;
        }
        if let Some(change) = &rewrite.path {
            path = modify_path(&parts.uri, change, prefix_bytes);
        }
    }
    parts.uri = Uri::from(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    host
}
