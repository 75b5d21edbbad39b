//! Answers plain HTTP requests at the kubelet port.
//!
//! Monitoring charts scrape kube-proxy's `/metrics` over plain HTTP, and Kontiki's controllers
//! point those scrapes at this port. The page needs no credentials, because it only says whether
//! the node forwards Service traffic. Anybody can already learn that from the node's health check
//! port. All other paths need TLS and credentials.

use std::convert::Infallible;
use std::future::ready;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kontiki_base::limits::HANDSHAKE_TIMEOUT;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::MAX_HEAD_BYTES;
use crate::http_api::{HttpResponse, PROMETHEUS, text};

/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Whether the client speaks plain HTTP instead of TLS. Waits for the first byte, without consuming
/// it.
pub(super) async fn is_plain(stream: &TcpStream) -> anyhow::Result<bool> {
    let mut first = [TLS_HANDSHAKE];
    timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await??;
    Ok(first != [TLS_HANDSHAKE])
}

/// Answers one request.
pub(super) async fn serve(stream: TcpStream, serves_services: bool) -> anyhow::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        ready(Ok::<_, Infallible>(respond(&request, serves_services)))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    Ok(timeout(HANDSHAKE_TIMEOUT, connection).await??)
}

fn respond(request: &Request<Incoming>, serves_services: bool) -> HttpResponse {
    if request.method() != Method::GET || request.uri().path() != "/metrics" {
        return text(StatusCode::BAD_REQUEST, "Client sent an HTTP request to an HTTPS server.\n");
    }
    let page = kontiki_agent_stats::agent::proxy_health_checks(serves_services);
    let mut response = text(StatusCode::OK, page);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(PROMETHEUS));
    response
}
