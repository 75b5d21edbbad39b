//! Requests to URLs from the machine's own configuration: OIDC providers and S3 servers.
//!
//! Only the machine's operator can set these URLs, so the restrictions on the addresses of extensions do not apply. Requests
//! are rare, so each has a connection of its own.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{HOST, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use kontiki_base::limits::OUTBOUND_CONNECT_TIMEOUT;
use kontiki_base::task::{TaskKind, spawn};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use crate::{Error, Trust, with_cause};

/// Sends a request over HTTP or HTTPS and returns the response's head. The caller limits the time, and follows no redirect.
/// Errors never contain the URL, whose query may be a credential.
pub async fn send(
    method: Method,
    url: &Url,
    trust: &Trust,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response<Incoming>, Error> {
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = method;
    let path = &url[Position::BeforePath..Position::AfterQuery];
    *request.uri_mut() = path.parse().map_err(failed)?;
    *request.headers_mut() = headers;
    let host = HeaderValue::from_str(&url[Position::BeforeHost..Position::AfterPort]);
    let headers = request.headers_mut();
    headers.insert(HOST, host.map_err(failed)?);
    headers.insert(USER_AGENT, HeaderValue::from_static("kontiki"));
    let connecting = connect(url, trust);
    let connected = tokio::time::timeout(OUTBOUND_CONNECT_TIMEOUT, connecting).await;
    let mut sender = connected.unwrap_or_else(|_| {
        let address = authority(url);
        Err(failed(format!("connecting to {address} timed out")))
    })?;
    let response = sender.send_request(request).await;
    response.map_err(|error| with_cause(&error))
}

async fn connect(url: &Url, trust: &Trust) -> Result<SendRequest<Full<Bytes>>, Error> {
    let address = authority(url);
    let stream = TcpStream::connect(&address)
        .await
        .map_err(|error| failed(format!("cannot connect to {address}: {error}")))?;
    if url.scheme() == "http" {
        return handshake(stream).await;
    }
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(failed)?;
    let stream = TlsConnector::from(Arc::new(trust.client_config(None)?))
        .connect(name, stream)
        .await
        .map_err(|error| failed(format!("TLS handshake with {address} failed: {error}")))?;
    handshake(stream).await
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<Full<Bytes>>, Error> {
    let opened = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = opened.map_err(|error| with_cause(&error))?;
    spawn(TaskKind::Connection, async move {
        // The request reports the errors of its connection.
        let _ = connection.await;
    });
    Ok(sender)
}

/// `host:port`, with the scheme's default port if the URL has none.
fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    format!("{host}:{}", url.port_or_known_default().unwrap_or(443))
}

fn failed(message: impl ToString) -> Error {
    Error::Unreachable(message.to_string())
}
