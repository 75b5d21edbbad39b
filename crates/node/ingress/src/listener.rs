//! A port of the node: accepts connections, with TLS, HTTP/1 and HTTP/2, and ends gracefully.
//!
//! Each connection has one task, which also handles its requests and speaks to the pods.

mod batch;
mod http1;
mod http2;
mod wakeups;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_base::guarded_io::GuardedIo;
use kontiki_base::limits::{CONNECTIONS, HANDSHAKE_TIMEOUT};
use kontiki_base::metrics::{FAMILIES, Metric};
use kontiki_base::task::{TaskKind, spawn};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::origin::Client;
use crate::quota::{Exceeded, Quota};
use crate::{Proxy, tls};

/// A connection without a request is closed after this time (nginx's `keepalive_timeout`).
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// The same after the shutdown has begun. A client that has paused for so long is unlikely to send
/// a request just as its connection closes.
const DRAINING_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a closing connection waits for more input, and how long it reads at most (nginx's
/// `lingering_timeout` and `lingering_time`).
const LINGER_SILENCE: Duration = Duration::from_secs(5);
const LINGER_TIME: Duration = Duration::from_secs(30);
/// The pause after an accept error such as running out of file descriptors, so that the loop does
/// not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The most connections that are taken from the kernel's queue at the shutdown.
const MAX_LAST_ACCEPTS: usize = 4096;
/// Maximum size of a request's line and headers. With HTTP/2 this also keeps their number below
/// 6,554, from where a `HeaderMap` may panic.
const MAX_HEADER_BYTES: usize = 64 * 1024;
/// The HTTP/2 streams of a port, without the first few of each connection. Each one may hold a
/// connection to a pod.
const MAX_STREAMS: u64 = 32 * 1024;
/// The most that one write to a client encrypts: four HTTP/2 frames with their headers.
const WRITE_BYTES: usize = 66 * 1024;
/// Ends the quiet responses and tunnels of a client that has vanished, after two minutes.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10))
    .with_retries(6);

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The stream to a client, with time-outs for the first request and for a client that does not
/// read.
type ClientIo = GuardedIo<Box<dyn Io>>;

/// Serves a port until `shutdown` completes, and then until all of its connections have ended,
/// including upgraded ones. That may take any time, so the caller should set a limit.
///
/// After `shutdown`, HTTP/1 responses close their connections, HTTP/2 clients get a GOAWAY, and
/// connections that have been idle for some seconds are closed.
pub fn serve<'a>(
    proxy: Proxy,
    listener: TcpListener,
    secure: bool,
    shutdown: impl Future<Output = ()> + Send + 'a,
) -> BoxFuture<'a, ()> {
    serve_boxed(proxy, listener, secure, Box::pin(shutdown))
}

/// Neither generic nor inlined, so that the proxy is compiled with this crate's optimizations and
/// not with the caller's.
#[inline(never)]
fn serve_boxed(
    proxy: Proxy,
    listener: TcpListener,
    secure: bool,
    mut shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        proxy.start_housekeeping();
        let port = Port::new(proxy, secure);
        // Accepted connections inherit this.
        if let Err(error) = SockRef::from(&listener).set_tcp_keepalive(&KEEPALIVE) {
            tracing::debug!(%error, "failed to enable keep-alive probes");
        }
        loop {
            let accepted = tokio::select! {
                biased;
                () = &mut shutdown => break,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, peer)) => port.admit(stream, peer),
                Err(error) => {
                    tracing::debug!(%error, "accept failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        port.draining.cancel();
        if let Err(error) = port.admit_queued(listener) {
            tracing::debug!(%error, "stopped accepting connections");
        }
        port.tasks.close();
        port.tasks.wait().await;
    })
}

struct Port {
    proxy: Proxy,
    acceptor: Option<TlsAcceptor>,
    connections: Arc<Quota>,
    streams: Arc<Quota>,
    n_open: Arc<Metric>,
    draining: CancellationToken,
    tasks: TaskTracker,
}

impl Port {
    fn new(proxy: Proxy, secure: bool) -> Arc<Self> {
        Arc::new(Self {
            acceptor: secure.then(|| TlsAcceptor::from(tls::config(proxy.0.certificates.clone()))),
            connections: Quota::new(CONNECTIONS as u64),
            streams: Quota::new(MAX_STREAMS),
            n_open: FAMILIES.proxy_connections.with_labels(&[if secure {
                "https"
            } else {
                "http"
            }]),
            draining: CancellationToken::new(),
            tasks: TaskTracker::new(),
            proxy,
        })
    }

    /// Starts the task of a connection. At a limit, closing it is the cheapest response.
    fn admit(self: &Arc<Self>, stream: TcpStream, peer: SocketAddr) {
        let address = peer.ip().to_canonical();
        let client = Client::new(address, self.acceptor.is_some(), &self.proxy.0.trusted_proxies);
        let mut share = self.connections.share(client.limited_address());
        match share.resize(1) {
            Ok(()) => {}
            Err(Exceeded::Total) => return count_refusal("limit"),
            Err(Exceeded::Client) => return count_refusal("client_limit"),
        }
        let (port, tracked) = (Arc::clone(self), self.tasks.token());
        let connection = Box::pin(async move {
            port.n_open.inc();
            port.serve_connection(stream, client).await;
            port.n_open.sub(1);
            drop((share, tracked));
        });
        spawn(TaskKind::Connection, wakeups::absorb(connection));
    }

    /// Closes the listener. The kernel would reset the connections in its queue, whose clients may
    /// have sent their requests already.
    fn admit_queued(self: &Arc<Self>, listener: TcpListener) -> std::io::Result<()> {
        let listener = listener.into_std()?;
        for _ in 0..MAX_LAST_ACCEPTS {
            let (stream, peer) = match listener.accept() {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                accepted => accepted?,
            };
            stream.set_nonblocking(true)?;
            self.admit(TcpStream::from_std(stream)?, peer);
        }
        Ok(())
    }

    async fn serve_connection(&self, stream: TcpStream, client: Client) {
        let _ = stream.set_nodelay(true);
        let (io, is_http2) = match timeout(HANDSHAKE_TIMEOUT, self.negotiate(stream)).await {
            Ok(Ok(negotiated)) => negotiated,
            Ok(Err(error)) => {
                tracing::debug!(peer = %client.address, %error, "handshake failed");
                return count_refusal("handshake");
            }
            Err(_) => return count_refusal("timeout"),
        };
        // A child token has its own lock, which each poll of the connection takes.
        let (proxy, draining) = (self.proxy.clone(), self.draining.child_token());
        if is_http2 {
            let streams = self.streams.share(client.limited_address());
            http2::serve(proxy, client, GuardedIo::new(io), streams, draining).await;
        } else {
            http1::serve(proxy, client, GuardedIo::new(io), draining).await;
        }
    }

    /// Returns the stream for HTTP, and whether the client speaks HTTP/2.
    async fn negotiate(&self, stream: TcpStream) -> std::io::Result<(Box<dyn Io>, bool)> {
        let Some(acceptor) = &self.acceptor else {
            // HTTP/2's preface begins with a method that is reserved for it.
            let mut start = [0; 4];
            stream.peek(&mut start).await?;
            let io: Box<dyn Io> = Box::new(stream);
            return Ok((io, start == *b"PRI "));
        };
        let accept = acceptor.accept_with(stream, |tls| tls.set_buffer_limit(Some(WRITE_BYTES)));
        let stream = Box::pin(accept).await?;
        let is_http2 = matches!(stream.get_ref().1.alpn_protocol(), Some(b"h2"));
        let io: Box<dyn Io> = Box::new(stream);
        Ok((io, is_http2))
    }
}

fn count_refusal(reason: &str) {
    FAMILIES.proxy_connections_refused.with_labels(&[reason]).inc();
}

/// Closes a connection after its client. Closing it with unread input would send a reset, which
/// destroys the response that the client has not read yet.
async fn linger(mut io: impl Io) {
    let discard = async {
        if io.shutdown().await.is_err() {
            return;
        }
        let mut discarded = vec![0; 16 * 1024];
        while matches!(timeout(LINGER_SILENCE, io.read(&mut discarded)).await, Ok(Ok(1..))) {}
    };
    let _ = timeout(LINGER_TIME, discard).await;
}
