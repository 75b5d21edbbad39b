//! Sends requests to URLs from the operator's own configuration: OIDC providers, S3 and ACME
//! servers.
//!
//! Only an administrator can set these URLs, so the address restrictions for API extensions do not
//! apply. Each request opens a new connection, unless the caller passes a [`Pool`].

use std::sync::Arc;

use bytes::Bytes;
use http::header::{HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::TokioIo;
use kontiki_base::limits::OUTBOUND_CONNECT_TIMEOUT;
use kontiki_base::task::{TaskKind, spawn};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tower::ServiceExt as _;
use url::{Position, Url};

use crate::proxy::Proxy;
use crate::{Error, Pool, Proxies, Trust, http1_builder, with_cause};

/// The default port of SOCKS. The `url` crate knows the default ports of the other schemes.
const SOCKS_PORT: u16 = 1080;

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Sends a request over HTTP or HTTPS and returns the response's head. Redirects are not followed,
/// and the caller must apply a time-out. Errors never contain the URL, whose query may be a
/// credential. A `Host` among the headers replaces that of the URL.
pub async fn send(
    method: Method,
    url: &Url,
    trust: &Trust,
    proxies: &Proxies,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response<Incoming>, Error> {
    send_pooled(&Pool::default(), method, url, trust, proxies, headers, body).await
}

/// Like [`send`], but reuses connections. The server may have just closed a pooled connection, so
/// the caller should retry a request that fails.
pub async fn send_pooled(
    pool: &Pool,
    method: Method,
    url: &Url,
    trust: &Trust,
    proxies: &Proxies,
    mut headers: HeaderMap,
    body: Bytes,
) -> Result<Response<Incoming>, Error> {
    let proxy = proxies.choose(url)?;
    // An HTTP proxy forwards plain requests itself. All others go through a tunnel.
    let forwarder = proxy.as_ref().filter(|proxy| url.scheme() == "http" && !proxy.is_socks());
    let host = &url[Position::BeforeHost..Position::AfterPort];
    let path = &url[Position::BeforePath..Position::AfterQuery];
    let target = match forwarder {
        Some(_) => format!("http://{host}{path}"),
        None => path.to_owned(),
    };
    headers
        .extend(forwarder.and_then(Proxy::authorization).map(|value| (PROXY_AUTHORIZATION, value)));
    let request = build_request(method, &target, host, headers, body)?;
    let connecting = async {
        if let Some(sender) = pool.take(trust) {
            return Ok(sender);
        }
        let stream = match &proxy {
            None => secure(dial(url).await?, url, trust).await?,
            Some(proxy) if forwarder.is_some() => dial_proxy(proxy).await?,
            Some(proxy) => secure(tunnel(proxy, url).await?, url, trust).await?,
        };
        handshake(stream).await
    };
    let exchange = async {
        let connected = tokio::time::timeout(OUTBOUND_CONNECT_TIMEOUT, connecting).await;
        let timed_out = |_| failed(format!("connecting to {} timed out", authority(url)));
        let mut sender = connected.map_err(timed_out)??;
        let response = sender.send_request(request).await.map_err(|error| with_cause(&error))?;
        pool.put(sender, trust);
        if forwarder.is_some() && response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            return Err(failed(response.status()));
        }
        Ok(response)
    };
    exchange.await.map_err(|error| match &proxy {
        Some(proxy) => failed(format!("through the proxy {}: {error}", authority(&proxy.0))),
        None => error,
    })
}

fn build_request(
    method: Method,
    target: &str,
    host: &str,
    mut headers: HeaderMap,
    body: Bytes,
) -> Result<Request<Full<Bytes>>, Error> {
    headers.entry(HOST).or_insert(HeaderValue::from_str(host).map_err(failed)?);
    headers.insert(USER_AGENT, HeaderValue::from_static("kontiki"));
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = method;
    *request.uri_mut() = target.parse().map_err(failed)?;
    *request.headers_mut() = headers;
    Ok(request)
}

async fn dial(url: &Url) -> Result<Box<dyn Io>, Error> {
    let address = authority(url);
    let stream = crate::tcp::connect(&address)
        .await
        .map_err(|error| failed(format!("cannot connect to {address}: {error}")))?;
    Ok(Box::new(stream))
}

async fn dial_proxy(proxy: &Proxy) -> Result<Box<dyn Io>, Error> {
    secure(dial(&proxy.0).await?, &proxy.0, &Trust::System).await
}

/// Asks a proxy for a connection to the URL's host. The proxy resolves the name.
async fn tunnel(proxy: &Proxy, url: &Url) -> Result<Box<dyn Io>, Error> {
    let address = authority(url);
    if proxy.is_socks() {
        let uri = |address: &str| format!("http://{address}").parse::<http::Uri>().map_err(failed);
        // The connector divides this timeout among the addresses of the proxy.
        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(OUTBOUND_CONNECT_TIMEOUT));
        let mut socks = SocksV5::new(uri(&authority(&proxy.0))?, connector);
        if let Some((user, password)) = proxy.login() {
            socks = socks.with_auth(user, password);
        }
        let stream = socks.oneshot(uri(&address)?).await.map_err(failed)?;
        return Ok(Box::new(stream.into_inner()));
    }
    let headers =
        HeaderMap::from_iter(proxy.authorization().map(|value| (PROXY_AUTHORIZATION, value)));
    let request = build_request(Method::CONNECT, &address, &address, headers, Bytes::new())?;
    let mut sender = handshake(dial_proxy(proxy).await?).await?;
    let response = sender.send_request(request).await.map_err(|error| with_cause(&error))?;
    if !response.status().is_success() {
        return Err(failed(format!("CONNECT {address} returned {}", response.status())));
    }
    let stream = hyper::upgrade::on(response).await.map_err(|error| with_cause(&error))?;
    Ok(Box::new(TokioIo::new(stream)))
}

/// Starts TLS on a connection, unless the URL's scheme is `http`.
async fn secure(stream: Box<dyn Io>, url: &Url, trust: &Trust) -> Result<Box<dyn Io>, Error> {
    if url.scheme() == "http" {
        return Ok(stream);
    }
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(failed)?;
    let stream = TlsConnector::from(Arc::new(trust.client_config(None)?))
        .connect(name, stream)
        .await
        .map_err(|error| {
            failed(format!("TLS handshake with {} failed: {error}", authority(url)))
        })?;
    Ok(Box::new(stream))
}

async fn handshake(stream: Box<dyn Io>) -> Result<SendRequest<Full<Bytes>>, Error> {
    let opened = http1_builder().handshake(TokioIo::new(stream)).await;
    let (sender, connection) = opened.map_err(|error| with_cause(&error))?;
    spawn(TaskKind::Connection, async move {
        // The request reports the errors of its connection.
        let _ = connection.with_upgrades().await;
    });
    Ok(sender)
}

/// `host:port`, with the scheme's default port if the URL has none.
fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    format!("{host}:{}", url.port_or_known_default().unwrap_or(SOCKS_PORT))
}

fn failed(message: impl ToString) -> Error {
    Error::Unreachable(message.to_string())
}
