//! Opens a connection to one of several endpoints. A dead machine does not refuse a connection but
//! stays silent, so further endpoints are tried while earlier attempts are still pending.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_network::PROXY_PRIORITY;
use kontiki_outbound::insecure_client_config;
use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};
use rustls::client::Resumption;
use socket2::{SockRef, Socket};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::Upstream;
use super::connection::{Codec, Connection, KEEPALIVE, PodIo, Transport};
use super::http1::Http1;
use super::http2::Http2;
use crate::error::Cause;
use crate::pool::{Endpoint, Identity};
use crate::record::Outcome;

/// How long an attempt may be pending before the next one starts (as in RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The attempt delay for the pod to which a client is pinned. It is longer, so that one lost packet
/// does not move the client to another pod. Linux repeats a SYN after 1 s.
const PINNED_ATTEMPT_DELAY: Duration = Duration::from_millis(1250);
/// How long a removed endpoint has to answer a probe. It allows for one lost SYN too.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// NetworkPolicies recognize the proxy by a TTL that no forwarded packet has.
const TTL: u32 = 255;
/// The TLS sessions that are kept for resumption. rustls keeps up to eight for each server.
const MAX_TLS_SESSIONS: usize = 4096;

static TLS_FOR_HTTP1: LazyLock<TlsConnector> = LazyLock::new(|| connector(b"http/1.1"));
static TLS_FOR_HTTP2: LazyLock<TlsConnector> = LazyLock::new(|| connector(b"h2"));

/// Connects to `first`, or to another endpoint if that fails or is slow. Adds each attempted
/// endpoint to `tried`.
pub async fn open(
    upstream: &Upstream,
    first: Arc<Endpoint>,
    tried: &mut Vec<SocketAddr>,
    outcome: &mut Outcome,
) -> Result<(Arc<Endpoint>, Box<Connection>), Cause> {
    let (endpoint, stream) = race(upstream, first, tried, outcome).await?;
    outcome.upstream = Some(endpoint.address);
    let handshake = handshake(stream, endpoint.address, &upstream.transport);
    let codec = finish(upstream, &endpoint, handshake).await?;
    Ok((endpoint, Connection::new(upstream.transport.clone(), codec)))
}

/// Connects to an endpoint for a protocol other than HTTP.
pub async fn open_stream(
    upstream: &Upstream,
    outcome: &mut Outcome,
) -> Result<(Arc<Endpoint>, Box<dyn PodIo>), Cause> {
    let mut tried = Vec::new();
    let first = upstream.pick(&tried).ok_or(Cause::NoEndpoints)?;
    let (endpoint, stream) = race(upstream, first, &mut tried, outcome).await?;
    outcome.upstream = Some(endpoint.address);
    if let Err(error) = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE) {
        tracing::debug!(%error, "failed to enable keep-alive probes");
    }
    let handshake = secure(stream, endpoint.address, &upstream.transport, None);
    let io = finish(upstream, &endpoint, handshake).await?;
    Ok((endpoint, io))
}

/// Waits for the handshake on a new connection.
async fn finish<T>(
    upstream: &Upstream,
    endpoint: &Endpoint,
    handshake: impl Future<Output = io::Result<T>>,
) -> Result<T, Cause> {
    match timeout(upstream.connect_timeout, handshake).await {
        Ok(Ok(established)) => {
            endpoint.restore();
            Ok(established)
        }
        // Do not eject the endpoint. This route may name the wrong protocol, while other routes use
        // the endpoint correctly.
        Ok(Err(error)) => {
            tracing::debug!(address = %endpoint.address, %error, "handshake with a pod failed");
            Err(Cause::Handshake)
        }
        Err(_) => {
            endpoint.eject(Cause::ConnectTimeout);
            Err(Cause::ConnectTimeout)
        }
    }
}

/// Returns the first TCP connection that is established, and ejects the endpoints that fail.
async fn race(
    upstream: &Upstream,
    first: Arc<Endpoint>,
    tried: &mut Vec<SocketAddr>,
    outcome: &mut Outcome,
) -> Result<(Arc<Endpoint>, TcpStream), Cause> {
    let mut attempts = FuturesUnordered::new();
    // The endpoints of `attempts` with their start times, in that order.
    let mut pending: Vec<(Arc<Endpoint>, Instant)> = Vec::new();
    let mut next = Some(first);
    let mut last_cause = Cause::NoEndpoints;
    let (winner, stream) = loop {
        let mut delay = ATTEMPT_DELAY;
        if let Some(endpoint) = next {
            if upstream.pinned == Some(endpoint.address) {
                delay = PINNED_ATTEMPT_DELAY;
            }
            tried.push(endpoint.address);
            outcome.start_attempt(endpoint.address);
            pending.push((Arc::clone(&endpoint), Instant::now()));
            attempts.push(attempt(endpoint, upstream.connect_timeout));
        }
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                None => return Err(last_cause),
                Some((endpoint, Ok(stream))) => break (endpoint, stream),
                Some((endpoint, Err(cause))) => {
                    pending.retain(|(other, _)| other.address != endpoint.address);
                    if cause != Cause::ConnectFailed {
                        endpoint.eject(cause);
                    }
                    last_cause = cause;
                }
            },
            () = sleep(delay) => {}
        }
        next = upstream.pick(tried);
    };
    for (overtaken, started) in pending.iter().take_while(|it| it.0.address != winner.address) {
        if started.elapsed() >= ATTEMPT_DELAY {
            overtaken.eject(Cause::ConnectTimeout);
        }
    }
    Ok((winner, stream))
}

async fn attempt(
    endpoint: Arc<Endpoint>,
    limit: Duration,
) -> (Arc<Endpoint>, Result<TcpStream, Cause>) {
    let connected = connect_within(endpoint.address, endpoint.identity, limit).await;
    (endpoint, connected)
}

/// Whether nothing answers at an address. A refused connection counts as an answer, because a
/// terminating pod closes its listener first.
pub async fn is_unresponsive(address: SocketAddr, identity: Identity) -> bool {
    let connected = connect_within(address, identity, PROBE_TIMEOUT).await;
    matches!(connected, Err(Cause::ConnectTimeout | Cause::Unreachable))
}

async fn connect_within(
    address: SocketAddr,
    identity: Identity,
    limit: Duration,
) -> Result<TcpStream, Cause> {
    let connected =
        timeout(limit, connect(address, identity)).await.map_err(|_| Cause::ConnectTimeout)?;
    connected.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset => Cause::ConnectRefused,
        io::ErrorKind::TimedOut => Cause::ConnectTimeout,
        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => Cause::Unreachable,
        // The node has run out of ports or files, for example.
        _ => {
            tracing::debug!(%address, %error, "failed to connect to a pod");
            Cause::ConnectFailed
        }
    })
}

async fn connect(address: SocketAddr, identity: Identity) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    identify(&SockRef::from(&socket), address, identity)?;
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

/// Sets the options by which NetworkPolicies recognize a socket that is about to connect to a pod.
pub fn identify(socket: &Socket, pod: SocketAddr, identity: Identity) -> io::Result<()> {
    if identity == Identity::Proxy {
        match setsockopt(socket, sockopt::Priority, &PROXY_PRIORITY) {
            // A node without CAP_NET_ADMIN cannot install policies either.
            Ok(()) | Err(Errno::EPERM) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    match pod {
        SocketAddr::V4(_) => socket.set_ttl_v4(TTL),
        SocketAddr::V6(_) => socket.set_unicast_hops_v6(TTL),
    }
}

/// Does the TLS handshake, if the transport has one. Verified TLS offers `protocol` through ALPN.
async fn secure(
    stream: TcpStream,
    address: SocketAddr,
    transport: &Transport,
    protocol: Option<&[u8]>,
) -> io::Result<Box<dyn PodIo>> {
    let (name, connector) = match &transport.verified {
        Some(verified) => verified.prepare(protocol),
        None if transport.is_tls => {
            let connector = if transport.is_http2 { &TLS_FOR_HTTP2 } else { &TLS_FOR_HTTP1 };
            let name = transport.server_name.clone().unwrap_or(address.ip().into());
            (name, TlsConnector::clone(connector))
        }
        None => return Ok(Box::new(stream)),
    };
    Ok(Box::new(connector.connect(name, stream).await?))
}

async fn handshake(
    stream: TcpStream,
    address: SocketAddr,
    transport: &Transport,
) -> io::Result<Box<dyn Codec>> {
    let protocol: &[u8] = if transport.is_http2 { b"h2" } else { b"http/1.1" };
    let io = secure(stream, address, transport, Some(protocol)).await?;
    if transport.is_http2 {
        return Ok(Box::new(Http2::handshake(io, transport.is_tls).await?));
    }
    Ok(Box::new(Http1::new(io, transport.verified.is_some())))
}

/// Like ingress-nginx, the proxy does not verify the certificates of an Ingress's pods, which are
/// usually self-signed.
fn connector(protocol: &[u8]) -> TlsConnector {
    let mut config = insecure_client_config().expect("ring supports TLS 1.2 and 1.3");
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::in_memory_sessions(MAX_TLS_SESSIONS);
    TlsConnector::from(Arc::new(config))
}
