//! External authentication: asks a service about each request, like nginx's `auth_request` in
//! ingress-nginx.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{self, HeaderMap, HeaderName};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{Request, Response, StatusCode};
use kontiki_base::keyed_semaphore::KeyedSemaphore;
use kontiki_routes::policy::{ExternalAuth, is_node_local};
use kontiki_routes::{HTTP_PORT, HTTPS_PORT, MatchedRule};
use rustls::pki_types::ServerName;

use super::{Admission, forbidden};
use crate::body::RequestBody;
use crate::error::Cause;
use crate::filters::set_header;
use crate::head::Head;
use crate::record::Outcome;
use crate::response::{Body, fail_with, redirect_to, respond};
use crate::upstream::{self, Outgoing, Transport, Upstream};
use crate::variables::Variables;
use crate::{Proxy, forward};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent name lookups for one namespace. Each lookup takes one of
/// tokio's 512 blocking threads, which are also needed to load routes and check passwords.
const MAX_LOOKUPS_PER_NAMESPACE: usize = 64;

pub type Lookups = KeyedSemaphore<String, MAX_LOOKUPS_PER_NAMESPACE>;

/// The reason why a service has given no verdict.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the authentication URL is invalid")]
    InvalidUrl,
    #[error("the authentication URL leads to a route that itself needs external authentication")]
    Loop,
    #[error("the Service or port in the authentication URL does not exist")]
    NoService,
    #[error("the host name could not be resolved")]
    Unresolved,
    #[error("the host name resolves to a loopback, link-local or cloud metadata address")]
    NodeLocal,
    #[error("the service is unreachable")]
    Unreachable,
    #[error("the service answered with status {0}")]
    Status(StatusCode),
}

/// Asks the authentication service whether it admits the request. If not, the error is the response
/// for the client. `namespace` is the namespace of the Ingress that names the service.
pub async fn check(
    proxy: &Proxy,
    auth: &ExternalAuth,
    namespace: &str,
    head: &Head,
    matched: &MatchedRule,
    admission: &mut Admission,
) -> Result<(), Response<Body>> {
    let failed = |error: Error| {
        fail_with(Cause::AuthService, &format!("{}: {error}", Cause::AuthService.text()))
    };
    let variables = Variables { head, matched };
    let (status, headers) = ask(proxy, auth, namespace, &variables).await.map_err(failed)?;
    let (mut refusal, sets_cookies) = match (status, &auth.signin) {
        _ if status.is_success() => {
            for name in auth.response_headers.iter().filter_map(|it| it.parse().ok()) {
                copy_header(&name, &headers, &mut admission.identity);
            }
            admission.cookies.extend(headers.get_all(header::SET_COOKIE).iter().cloned());
            admission.always_set_cookies |= auth.always_set_cookie;
            return Ok(());
        }
        (StatusCode::UNAUTHORIZED, Some(signin)) => {
            (redirect_to(StatusCode::FOUND, &variables.expand(signin)), true)
        }
        (StatusCode::UNAUTHORIZED, None) => {
            let mut refusal = respond(status, "authentication is required");
            copy_header(&header::WWW_AUTHENTICATE, &headers, refusal.headers_mut());
            (refusal, auth.always_set_cookie)
        }
        (StatusCode::FORBIDDEN, _) => (forbidden(), auth.always_set_cookie),
        _ => return Err(failed(Error::Status(status))),
    };
    if sets_cookies {
        copy_header(&header::SET_COOKIE, &headers, refusal.headers_mut());
    }
    Err(refusal)
}

fn copy_header(name: &HeaderName, from: &HeaderMap, to: &mut HeaderMap) {
    to.remove(name);
    for value in from.get_all(name) {
        to.append(name, value.clone());
    }
}

/// Returns the status and headers of the service's response.
async fn ask(
    proxy: &Proxy,
    auth: &ExternalAuth,
    namespace: &str,
    variables: &Variables<'_>,
) -> Result<(StatusCode, HeaderMap), Error> {
    let head = variables.head;
    if head.is_subrequest {
        return Err(Error::Loop);
    }
    let parts = subrequest(auth, variables).ok_or(Error::InvalidUrl)?;
    let response = match &auth.authority {
        Some(authority) => {
            let authority: Authority = authority.parse().map_err(|_| Error::InvalidUrl)?;
            let request = Outgoing {
                parts: &parts,
                authority: &authority,
                raw_head: Some(&head.raw_head[..]),
            };
            // Boxed, so that the futures of requests with other restrictions stay small.
            Box::pin(send(proxy, auth, namespace, &request)).await?
        }
        None => {
            let mut local = head.local;
            if auth.is_https != head.secure {
                local.port = if auth.is_https { HTTPS_PORT } else { HTTP_PORT };
            }
            let head = Head {
                parts,
                authority: head.host_and_port().parse().map_err(|_| Error::InvalidUrl)?,
                host: head.host.clone(),
                secure: auth.is_https,
                local,
                tls: if auth.is_https { head.tls.clone() } else { None },
                origin: head.origin.clone(),
                is_subrequest: true,
                upgrade: None,
                uri_with_dots: None,
                raw_head: head.raw_head.clone(),
            };
            route_locally(proxy, head).await
        }
    };
    let (response, body) = response.into_parts();
    body.discard();
    Ok((response.status, response.headers))
}

/// Builds the request to the authentication service. It has the client's headers and no body, and
/// further headers describe the original request.
fn subrequest(auth: &ExternalAuth, variables: &Variables<'_>) -> Option<Parts> {
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = auth.method.parse().ok()?;
    parts.uri = variables.expand(&auth.path).parse::<PathAndQuery>().ok()?.into();
    parts.headers = variables.head.parts.headers.clone();
    parts.headers.remove(header::CONTENT_LENGTH);
    if !parts.method.is_safe() {
        parts.headers.insert(header::CONTENT_LENGTH, 0.into());
    }
    // Each service may base its decision on any of these headers, so the client must control none
    // of them.
    for (name, template) in [
        ("x-original-url", "$scheme://$http_host$request_uri"),
        ("x-original-uri", "$request_uri"),
        ("x-original-method", "$request_method"),
        ("x-forwarded-host", "$http_host"),
        ("x-forwarded-uri", "$request_uri"),
        ("x-forwarded-method", "$request_method"),
        ("x-auth-request-redirect", auth.request_redirect.as_str()),
        ("x-sent-from", "nginx-ingress-controller"),
    ] {
        set_header(&mut parts.headers, name, &variables.expand(template));
    }
    Some(parts)
}

/// Routes a subrequest by the proxy's own rules, because this node may be unable to reach the
/// host's public address.
fn route_locally(proxy: &Proxy, mut head: Head) -> BoxFuture<'_, Response<Body>> {
    Box::pin(async move {
        forward::route(proxy, None, &mut head, &mut RequestBody::default(), &mut Outcome::default())
            .await
    })
}

async fn send(
    proxy: &Proxy,
    auth: &ExternalAuth,
    namespace: &str,
    request: &Outgoing<'_>,
) -> Result<Response<Body>, Error> {
    let host = request.authority.host().trim_matches(['[', ']']);
    let endpoints = match &auth.service {
        Some(service) => {
            let listed = proxy.0.backends.load().get(service).ok_or(Error::NoService)?;
            if service.namespace != namespace {
                // The Service is in another namespace, which has not asked for these requests. Use
                // separate endpoints, so that the requests are subject to that namespace's
                // NetworkPolicies, and neither use its idle connections nor eject its endpoints.
                Arc::new(proxy.0.pool.external(listed.ready.clone(), listed.is_h2c))
            } else {
                listed
            }
        }
        None => {
            let default_port = if auth.is_https { 443 } else { 80 };
            let port = request.authority.port_u16().unwrap_or(default_port);
            let addresses = resolve(&proxy.0.lookups, namespace, host, port).await?;
            Arc::new(proxy.0.pool.external(addresses, false))
        }
    };
    let transport = Transport {
        is_http2: endpoints.is_h2c,
        is_tls: auth.is_https,
        server_name: if auth.is_https { ServerName::try_from(host.to_owned()).ok() } else { None },
        verified: None,
    };
    let upstream = Upstream::new(endpoints, transport);
    let mut body = RequestBody::default();
    let mut outcome = Outcome::default();
    upstream::send(&upstream, request, &mut body, &mut outcome)
        .await
        .map_err(|_| Error::Unreachable)
}

async fn resolve(
    lookups: &Lookups,
    namespace: &str,
    host: &str,
    port: u16,
) -> Result<Vec<SocketAddr>, Error> {
    let lookup = async {
        if let Ok(ip) = host.parse() {
            return Some(vec![SocketAddr::new(ip, port)]);
        }
        let permit = lookups.acquire(namespace.to_owned()).await;
        let name = (host.to_owned(), port);
        // The thread holds the permit, because a lookup cannot be cancelled.
        let resolving = tokio::task::spawn_blocking(move || (name.to_socket_addrs(), permit));
        Some(resolving.await.ok()?.0.ok()?.collect())
    };
    let Ok(Some(mut addresses)) = tokio::time::timeout(RESOLVE_TIMEOUT, lookup).await else {
        return Err(Error::Unresolved);
    };
    if addresses.iter().any(|address| is_node_local(address.ip())) {
        return Err(Error::NodeLocal);
    }
    // Keep only the first address family. The resolver sorts a reachable family first.
    let is_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    addresses.retain(|address| address.is_ipv4() == is_ipv4);
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The paused clock only reaches the time-out if no thread is resolving the name.
    #[tokio::test(start_paused = true)]
    async fn hanging_lookups_of_one_namespace_do_not_hold_up_another() {
        let lookups = Lookups::default();
        let hanging = (0..MAX_LOOKUPS_PER_NAMESPACE).map(|_| lookups.acquire("red".to_owned()));
        let _hanging = futures::future::join_all(hanging).await;
        // libc turns this name into a loopback address without asking a name server.
        let resolve = |namespace| resolve(&lookups, namespace, "127.1", 80);
        let (red, blue) = tokio::join!(resolve("red"), resolve("blue"));
        assert!(matches!(red, Err(Error::Unresolved)), "{red:?}");
        assert!(matches!(blue, Err(Error::NodeLocal)), "{blue:?}");
    }
}
