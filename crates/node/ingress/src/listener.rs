//! A port of the node: accepts connections, with TLS, HTTP/1.1 and HTTP/2, and shuts down gracefully.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use kontiki_base::guarded_io::GuardedIo;
use kontiki_base::limits::{CONNECTIONS, HANDSHAKE_TIMEOUT, STREAMS_PER_CONNECTION};
use kontiki_base::task::{TaskKind, spawn};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::{Proxy, forward, tls};

/// Longest silence between two requests, and from a request's first byte to the end of its headers (nginx's
/// `keepalive_timeout`).
const CLIENT_IDLE: Duration = Duration::from_secs(75);
/// How long open requests may take to end once the proxy stops.
const GRACE: Duration = Duration::from_secs(10);
/// Pause after an accept error that concerns the process (out of file descriptors), lest the loop spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Bytes of a request's headers.
const HEAD_BYTES: usize = 64 * 1024;
/// Quiet HTTP/2 connections are pinged this often, and closed when no answer comes.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Streams that a peer may reset before we looked at them (rapid reset, CVE-2023-44487).
const PENDING_RESETS: usize = 64;

/// Serves a port until `shutdown`, then lets open requests end.
pub async fn serve(
    proxy: Proxy,
    listener: TcpListener,
    secure: bool,
    shutdown: impl Future<Output = ()>,
) {
    let acceptor = secure.then(|| TlsAcceptor::from(tls::config(proxy.0.certificates.clone())));
    let builder = Arc::new(builder());
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    let graceful = GracefulShutdown::new();
    let mut shutdown = pin!(shutdown);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut shutdown => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // Full: closing at once is the cheapest answer.
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            continue;
        };
        let (proxy, builder) = (proxy.clone(), Arc::clone(&builder));
        let (acceptor, watcher) = (acceptor.clone(), graceful.watcher());
        spawn(TaskKind::Connection, async move {
            connection(proxy, &builder, acceptor, stream, peer, watcher).await;
            drop(slot);
        });
    }
    drop(listener);
    if tokio::time::timeout(GRACE, graceful.shutdown())
        .await
        .is_err()
    {
        tracing::info!("some requests did not end in time; they continue");
    }
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(CLIENT_IDLE)
        .max_buf_size(HEAD_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_pending_accept_reset_streams(PENDING_RESETS)
        .max_header_list_size(HEAD_BYTES as u32);
    builder
}

async fn connection(
    proxy: Proxy,
    builder: &Builder<TokioExecutor>,
    acceptor: Option<TlsAcceptor>,
    stream: TcpStream,
    peer: SocketAddr,
    watcher: Watcher,
) {
    let _ = stream.set_nodelay(true);
    let Some(acceptor) = acceptor else {
        return requests(proxy, builder, stream, peer, false, watcher).await;
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => requests(proxy, builder, stream, peer, true, watcher).await,
        Ok(Err(error)) => tracing::debug!(%peer, %error, "no TLS"),
        Err(_) => tracing::debug!(%peer, "no TLS handshake in time"),
    }
}

async fn requests<S>(
    proxy: Proxy,
    builder: &Builder<TokioExecutor>,
    stream: S,
    peer: SocketAddr,
    secure: bool,
    watcher: Watcher,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let client = forward::Client {
        address: peer.ip().to_canonical(),
        secure,
    };
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        let proxy = proxy.clone();
        async move { Ok::<_, Infallible>(forward::answer(&proxy, client, request).await) }
    });
    let stream = TokioIo::new(GuardedIo::new(stream));
    let connection = builder.serve_connection_with_upgrades(stream, service);
    if let Err(error) = watcher.watch(connection).await {
        tracing::debug!(%peer, %error, "connection ended");
    }
}
