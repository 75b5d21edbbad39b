//! The DNS lookups and HTTP requests that check a URL from this machine. [`Network`] is a trait so
//! that tests can replace them.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::header::HOST;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_outbound::{Proxies, Trust, direct, env_var, http1_builder, read_body};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use url::{Position, Url};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The ingress proxy answers with an error if it cannot reach a pod within 5 s. This timeout is
/// longer, so that the user sees that error.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Only short bodies are read. The proxy's own responses have one short line.
const MAX_TEXT_BYTES: usize = 256;

pub struct Reply {
    pub status: StatusCode,
    /// The body, if it is short and the status is not a success.
    pub text: String,
}

pub trait Network {
    /// The addresses of a name; none if the lookup fails.
    async fn resolve(&self, name: &str) -> Vec<IpAddr>;

    /// Sends a GET, and follows no redirect. With `at`, connects to that address instead of
    /// resolving the host of an HTTPS URL. That is needed for names below `localhost`, which only
    /// browsers and curl resolve.
    async fn get(&self, url: &str, at: Option<SocketAddr>, trust: &Trust) -> Result<Reply>;
}

/// Uses the resolver and the HTTP proxy settings of this machine.
pub struct System;

impl Network for System {
    async fn resolve(&self, name: &str) -> Vec<IpAddr> {
        let Ok(Ok(found)) = timeout(LOOKUP_TIMEOUT, lookup_host((name, 0))).await else {
            return Vec::new();
        };
        found.map(|it| it.ip()).collect()
    }

    async fn get(&self, url: &str, at: Option<SocketAddr>, trust: &Trust) -> Result<Reply> {
        let url = Url::parse(url)?;
        let request = async {
            let response = match at {
                Some(address) => get_at(address, &url, trust).await?,
                None => {
                    let proxies = Proxies::new(env_var);
                    let headers = HeaderMap::new();
                    direct::send(Method::GET, &url, trust, &proxies, headers, Bytes::new()).await?
                }
            };
            let status = response.status();
            let mut text = String::new();
            if !status.is_success()
                && let Ok(body) = read_body(response.into_body(), MAX_TEXT_BYTES).await
            {
                text = String::from_utf8_lossy(&body).trim().to_owned();
            }
            anyhow::Ok(Reply { status, text })
        };
        let late = || format!("no response within {} s", REQUEST_TIMEOUT.as_secs());
        timeout(REQUEST_TIMEOUT, request).await.ok().with_context(late)?
    }
}

async fn get_at(address: SocketAddr, url: &Url, trust: &Trust) -> Result<Response<Incoming>> {
    let name = ServerName::try_from(url.host_str().unwrap_or_default().to_owned())?;
    let stream = TcpStream::connect(address).await;
    let stream = stream.with_context(|| format!("cannot connect to {address}"))?;
    let stream = TlsConnector::from(Arc::new(trust.client_config(None)?)).connect(name, stream);
    let stream = stream.await.with_context(|| format!("TLS handshake with {address} failed"))?;
    let (mut sender, connection) = http1_builder().handshake(TokioIo::new(stream)).await?;
    spawn(TaskKind::Connection, async move {
        // The request reports the errors of its connection.
        let _ = connection.await;
    });
    let host = &url[Position::BeforeHost..Position::AfterPort];
    let request = Request::get(url.path()).header(HOST, host).body(Empty::<Bytes>::new())?;
    Ok(sender.send_request(request).await?)
}
