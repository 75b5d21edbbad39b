//! The server of the public port: accepts connections, and handles TLS, HTTP/1.1, HTTP/2 and graceful shutdown.
//!
//! An error on one connection never affects others. Slow clients time out in every phase: handshake, first request, headers,
//! and writes that make no progress.

pub mod coalescing_writer;
mod connections;
pub mod graceful_shutdown;
mod limiter;
pub mod routers;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::ConnectInfo;
use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::TrackedIo;
use kontiki_base::guarded_io::GuardedIo;
use kontiki_base::limits::{
    CONNECTION_WINDOW_BYTES, HANDSHAKE_TIMEOUT, STREAM_WINDOW_BYTES, STREAMS_PER_CONNECTION,
    TUNNEL_FRAME_BYTES,
};
use kontiki_base::task::{TaskKind, spawn};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt as _;

use self::coalescing_writer::CoalescingWriter;
pub use self::connections::OpenConnections;
use self::graceful_shutdown::{Draining, end_on_shutdown};
pub use self::limiter::ConnectionLimiter;
use self::limiter::ConnectionPermit;
use self::routers::Routers;

/// How long open requests may continue when the server stops. Watches end immediately.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How long a connection that is opened while the server is unavailable stays open, so that health checks get a response.
const UNAVAILABLE_CONNECTION_TIME: Duration = Duration::from_secs(2);
/// The delay after a process-wide accept error (such as running out of file descriptors), so that the loop does not spin.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(100);
/// How long an HTTP/1 connection may be idle, as in kube-apiserver. It is long because clients reuse connections, and a write
/// on a connection that is just being closed fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Idle HTTP/2 connections are pinged this often, and closed if no reply arrives within `KEEP_ALIVE_TIMEOUT`.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// How many streams a client may reset before they are accepted (protection against rapid reset, CVE-2023-44487).
const MAX_PENDING_RESETS: usize = 64;
/// The send buffer of one HTTP/2 stream.
const STREAM_SEND_BYTES: usize = 256 * 1024;

/// State shared by all listeners of a process.
#[derive(Clone)]
pub struct ListenerState {
    pub limiter: ConnectionLimiter,
    pub connections: OpenConnections,
    /// True while the process cannot serve. Watches and streams then end, and connections are closed after their requests, so
    /// that clients connect again and reach another server.
    pub unavailable: watch::Receiver<bool>,
}

/// State shared by the connections of one listener.
struct Shared {
    acceptor: TlsAcceptor,
    builder: Builder<TokioExecutor>,
    routers: Routers,
    state: ListenerState,
    /// True while the process is unavailable or shutting down.
    draining: watch::Receiver<bool>,
    stopping: watch::Receiver<bool>,
}

/// Serves connections until `shutdown` completes, then gives open requests ten seconds to finish.
///
/// Neither async nor generic, because such functions are compiled in the crate that calls them, together with everything they
/// use of hyper and TLS. That crate is optimized for size, and every request runs through this code.
pub fn serve(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    routers: Routers,
    state: ListenerState,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    Box::pin(accept(listener, tls, routers, state, shutdown))
}

async fn accept(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    routers: Routers,
    state: ListenerState,
    mut shutdown: BoxFuture<'static, ()>,
) {
    let acceptor = TlsAcceptor::from(tls);
    let mut unavailable = state.unavailable.clone();
    let (drain, draining) = watch::channel(*unavailable.borrow_and_update());
    let (stop, stopping) = watch::channel(false);
    let shared = Arc::new(Shared {
        acceptor,
        builder: http_builder(),
        routers,
        state,
        draining,
        stopping,
    });
    // Each connection holds a receiver, so the sender also detects when all of them have ended.
    let (abort, aborted) = watch::channel(());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Ok(()) = unavailable.changed() => {
                drain.send_replace(*unavailable.borrow_and_update());
                continue;
            }
            () = &mut shutdown => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !is_connection_error(&error) {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_ERROR_DELAY).await;
                }
                continue;
            }
        };
        // Too many connections. Closing immediately is cheapest, and clients retry.
        let Some(permit) = shared.state.limiter.for_handshake() else {
            continue;
        };
        // Boxed, because the task would contain it twice.
        let connection = Box::pin(serve_connection(shared.clone(), stream, peer, permit));
        let mut aborted = aborted.clone();
        spawn(TaskKind::Connection, async move {
            tokio::select! {
                () = connection => {}
                _ = aborted.changed() => {}
            }
        });
    }
    drop((listener, aborted));
    stop.send_replace(true);
    drain.send_replace(true);
    if tokio::time::timeout(GRACE_PERIOD, abort.closed())
        .await
        .is_err()
    {
        tracing::info!("closing connections that outlasted the shutdown grace period");
        abort.send_replace(());
    }
}

/// Whether an accept error only concerns one connection.
fn is_connection_error(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset
    )
}

fn http_builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_send_buf_size(STREAM_SEND_BYTES)
        .max_frame_size(TUNNEL_FRAME_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES);
    builder
}

async fn serve_connection(
    shared: Arc<Shared>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: ConnectionPermit,
) {
    // Watch events are small and must be sent immediately.
    let _ = stream.set_nodelay(true);
    let local = stream.local_addr();
    let _registration = local.map(|local| shared.state.connections.register(local, peer));
    let handshake = shared.acceptor.accept(TrackedIo::new(stream));
    let mut stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake.into_fallible()).await
    {
        Ok(Ok(stream)) => stream,
        Ok(Err((error, stream))) => {
            tracing::debug!(%peer, %error, "TLS handshake failed");
            return Box::pin(crate::tls::linger(stream)).await;
        }
        Err(_) => return tracing::debug!(%peer, "TLS handshake timed out"),
    };
    let cert = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(<[_]>::first)
        .map(|cert| PeerCert::new(Bytes::copy_from_slice(cert)));
    let Some(_permit) = shared.state.limiter.after_handshake(permit, cert.is_some()) else {
        return;
    };
    let (routers, draining) = (shared.routers.clone(), shared.draining.clone());
    if let Some(cert) = &cert {
        stream.get_mut().0.track(&routers.connections, cert.clone());
    }
    let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(peer));
        if let Some(cert) = &cert {
            request.extensions_mut().insert(cert.clone());
        }
        if request.headers().contains_key(http::header::UPGRADE) {
            request.extensions_mut().insert(Draining(draining.clone()));
        }
        let draining = draining.clone();
        routers
            .select(&request)
            .clone()
            .oneshot(request)
            .map_ok(|response| end_on_shutdown(response, draining))
    });
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2".as_slice());
    let io = GuardedIo::new(CoalescingWriter::new(stream, is_http2));
    let connection = shared
        .builder
        .serve_connection_with_upgrades(TokioIo::new(io), service);
    let mut connection = std::pin::pin!(connection);
    let result = tokio::select! {
    result = &mut connection => result,
        () = shared.close_signal() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "connection failed");
    }
}

impl Shared {
    /// Completes when a connection that is opened now should stop accepting requests.
    async fn close_signal(&self) {
        let (mut draining, mut stopping) = (self.draining.clone(), self.stopping.clone());
        if *draining.borrow() {
            let stop = stopping.wait_for(|stop| *stop);
            let _ = tokio::time::timeout(UNAVAILABLE_CONNECTION_TIME, stop).await;
        }
        let _ = draining.wait_for(|draining| *draining).await;
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use futures::{FutureExt as _, StreamExt as _};
    use http::{HeaderMap, StatusCode};
    use hyper::client::conn::http2;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
    use tokio::io::AsyncReadExt as _;
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::server::graceful_shutdown::LongRunning;
    use crate::tls::{ClientCerts, ServerCert, server_config};

    struct Pki {
        ca: rcgen::Certificate,
        issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
    }

    impl Pki {
        fn new() -> Self {
            let mut params = rcgen::CertificateParams::default();
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            let key = rcgen::KeyPair::generate().unwrap();
            let ca = params.self_signed(&key).unwrap();
            Self {
                ca,
                issuer: rcgen::Issuer::new(params, key),
            }
        }

        fn issue(&self, name: &str) -> (rcgen::Certificate, rcgen::KeyPair) {
            let key = rcgen::KeyPair::generate().unwrap();
            let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
            (params.signed_by(&key, &self.issuer).unwrap(), key)
        }

        fn connector(
            &self,
            identity: Option<(rcgen::Certificate, rcgen::KeyPair)>,
        ) -> TlsConnector {
            let provider = Arc::new(rustls::crypto::ring::default_provider());
            let mut roots = rustls::RootCertStore::empty();
            roots.add(self.ca.der().clone()).unwrap();
            let builder = rustls::ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots);
            let mut config = match identity {
                Some((cert, key)) => {
                    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
                    builder
                        .with_client_auth_cert(vec![cert.der().clone()], key)
                        .unwrap()
                }
                None => builder.with_no_client_auth(),
            };
            config.alpn_protocols = vec![b"h2".to_vec()];
            TlsConnector::from(Arc::new(config))
        }
    }

    struct TestServer {
        pki: Pki,
        cert: Arc<ServerCert>,
        address: SocketAddr,
        unavailable: watch::Sender<bool>,
        stop: tokio::sync::oneshot::Sender<()>,
        server: tokio::task::JoinHandle<()>,
    }

    /// Starts a server that responds with the size of the client's certificate.
    async fn start_server() -> TestServer {
        let pki = Pki::new();
        let (cert, key) = pki.issue("localhost");
        let cert = ServerCert::from_pem(&cert.pem(), &key.serialize_pem()).unwrap();
        let tls =
            server_config(cert.clone(), ClientCerts::from_pem(&pki.ca.pem()).unwrap()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new().fallback(|request: axum::extract::Request| async move {
            request
                .extensions()
                .get::<PeerCert>()
                .map_or(0, |cert| cert.0.der.len())
                .to_string()
        });
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let unavailable = watch::Sender::new(false);
        let state = ListenerState {
            limiter: ConnectionLimiter::for_open_file_limit(1024),
            connections: OpenConnections::default(),
            unavailable: unavailable.subscribe(),
        };
        let server = spawn(TaskKind::Listener, async move {
            let shutdown = Box::pin(async { drop(stopped.await) });
            serve(listener, Arc::new(tls), router.into(), state, shutdown).await;
        });
        TestServer {
            pki,
            cert,
            address,
            unavailable,
            stop,
            server,
        }
    }

    async fn connect(
        test_server: &TestServer,
        connector: &TlsConnector,
    ) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let stream = TcpStream::connect(test_server.address).await?;
        connector
            .connect(ServerName::try_from("localhost").unwrap(), stream)
            .await
    }

    async fn get(
        test_server: &TestServer,
        connector: &TlsConnector,
    ) -> (StatusCode, HeaderMap, Bytes) {
        use http_body_util::BodyExt as _;
        let stream = TokioIo::new(connect(test_server, connector).await.unwrap());
        let (mut client, connection) = http2::handshake(TokioExecutor::new(), stream)
            .await
            .unwrap();
        let driver = spawn(TaskKind::Connection, async move { drop(connection.await) });
        let request = hyper::Request::get("https://localhost/")
            .body(Body::empty())
            .unwrap();
        let (parts, body) = client.send_request(request).await.unwrap().into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        driver.abort();
        (parts.status, parts.headers, body)
    }

    #[tokio::test]
    async fn requests_carry_the_client_certificate_and_failed_handshakes_are_isolated() {
        let test_server = start_server().await;
        let anonymous = test_server.pki.connector(None);
        assert_eq!(get(&test_server, &anonymous).await.2, "0");
        let identity = test_server.pki.issue("client");
        let size = identity.0.der().len().to_string();
        assert_eq!(
            get(&test_server, &test_server.pki.connector(Some(identity)))
                .await
                .2,
            size
        );

        // The handshake fails for a certificate from another CA, and for plain HTTP.
        let other = Pki::new().issue("client");
        let mut rejected = connect(&test_server, &test_server.pki.connector(Some(other)))
            .await
            .unwrap();
        assert!(rejected.read_u8().await.is_err());
        let mut raw = TcpStream::connect(test_server.address).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut raw, b"GET / HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        let mut response = Vec::new();
        let _ = raw.read_to_end(&mut response).await;
        assert_eq!(get(&test_server, &anonymous).await.0, StatusCode::OK);

        test_server.stop.send(()).unwrap();
        test_server.server.await.unwrap();
        assert!(TcpStream::connect(test_server.address).await.is_err());
    }

    #[tokio::test]
    async fn unavailable_server_drains_connections_but_serves_new_ones() {
        let test_server = start_server().await;
        let anonymous = test_server.pki.connector(None);
        let stream = TokioIo::new(connect(&test_server, &anonymous).await.unwrap());
        let handshake = http2::handshake::<_, _, Body>(TokioExecutor::new(), stream);
        let (_client, connection) = handshake.await.unwrap();
        test_server.unavailable.send_replace(true);
        let _closed = connection.await;
        assert_eq!(get(&test_server, &anonymous).await.0, StatusCode::OK);
    }

    #[tokio::test]
    async fn shutdown_ends_watches_and_grpc_streams_cleanly() {
        use http_body_util::BodyExt as _;
        let (stop, stopping) = watch::channel(false);
        let make_response = |kind: &'static str| {
            let first = futures::stream::iter([Ok::<_, std::io::Error>("event")]);
            let body = Body::from_stream(first.chain(futures::stream::pending()));
            let mut response = axum::response::Response::new(body);
            let kind = http::HeaderValue::from_static(kind);
            response
                .headers_mut()
                .insert(http::header::CONTENT_TYPE, kind);
            response
        };
        let mut watch_body = make_response("application/json");
        watch_body.extensions_mut().insert(LongRunning);
        let watch_body = end_on_shutdown(watch_body, stopping.clone()).into_body();
        let grpc_body =
            end_on_shutdown(make_response("application/grpc"), stopping.clone()).into_body();
        let other = end_on_shutdown(make_response("application/json"), stopping).into_body();
        stop.send_replace(true);
        let watch_body = watch_body.collect().await.unwrap();
        assert!(watch_body.trailers().is_none() && watch_body.to_bytes() == "event");
        let grpc_body = grpc_body.collect().await.unwrap();
        assert_eq!(grpc_body.trailers().unwrap()["grpc-status"], "14");
        assert!(
            other.collect().now_or_never().is_none(),
            "other responses get the grace period"
        );
    }

    #[tokio::test]
    async fn renewed_certificate_is_used_for_new_connections() {
        let test_server = start_server().await;
        let anonymous = test_server.pki.connector(None);
        let leaf_cert = |stream: &tokio_rustls::client::TlsStream<TcpStream>| {
            let certs: &[CertificateDer<'_>] = stream.get_ref().1.peer_certificates().unwrap();
            certs[0].to_vec()
        };
        let before = leaf_cert(&connect(&test_server, &anonymous).await.unwrap());
        let (cert, key) = test_server.pki.issue("localhost");
        test_server
            .cert
            .renew(&cert.pem(), &key.serialize_pem())
            .unwrap();
        let after = leaf_cert(&connect(&test_server, &anonymous).await.unwrap());
        assert_eq!(after, cert.der().to_vec());
        assert_ne!(before, after);
        let wrong_key = rcgen::KeyPair::generate().unwrap();
        assert!(
            test_server
                .cert
                .renew(&cert.pem(), &wrong_key.serialize_pem())
                .is_err()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_connections_time_out() {
        use tokio::io::AsyncWriteExt as _;
        let (mut client, server) = tokio::io::duplex(64);
        let mut guarded = GuardedIo::new(server);
        client.write_all(b"GET / HT").await.unwrap();
        let mut byte = [0; 64];
        assert_eq!(guarded.read(&mut byte).await.unwrap(), 8);
        let error = guarded.read(&mut byte).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);

        // If the client never reads, the write fails after a minute without progress.
        let error = guarded.write_all(&[0; 1024]).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn http1_connections_close_after_the_idle_timeout() {
        type EmptyBody = http_body_util::Empty<Bytes>;
        let (client, server) = tokio::io::duplex(1024);
        let service = hyper::service::service_fn(|_: hyper::Request<Incoming>| async {
            Ok::<_, std::convert::Infallible>(hyper::Response::new(EmptyBody::new()))
        });
        spawn(TaskKind::Request, async move {
            let io = TokioIo::new(GuardedIo::new(server));
            let builder = http_builder();
            let _ = builder.serve_connection_with_upgrades(io, service).await;
        });
        let io = TokioIo::new(client);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        spawn(TaskKind::Request, connection.map(drop));
        for _ in 0..3 {
            let request = hyper::Request::get("/").header("host", "x");
            let request = request.body(EmptyBody::new()).unwrap();
            assert_eq!(sender.send_request(request).await.unwrap().status(), 200);
            tokio::time::sleep(IDLE_TIMEOUT - Duration::from_secs(1)).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(sender.ready().await.is_err());
    }

    /// The agents of many nodes can share a connection. Their heartbeats queue up under CPU load, which must not count as a
    /// flood.
    #[tokio::test(start_paused = true)]
    async fn small_unread_frames_on_many_streams_are_tolerated() {
        use http_body_util::{BodyExt as _, Full, StreamBody};
        let (client, server) = tokio::io::duplex(1024);
        let service = hyper::service::service_fn(|request: hyper::Request<Incoming>| async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let body = request.into_body().collect().await?.to_bytes();
            Ok::<_, hyper::Error>(hyper::Response::new(Full::new(body)))
        });
        spawn(TaskKind::Request, async move {
            let io = TokioIo::new(server);
            let _ = http_builder()
                .serve_connection_with_upgrades(io, service)
                .await;
        });
        let io = TokioIo::new(client);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
        spawn(TaskKind::Request, connection.map(drop));
        let responses = (0..200).map(|_| {
            let heartbeats = ["one", "two", "six"].map(|heartbeat| {
                Ok::<_, std::convert::Infallible>(hyper::body::Frame::data(Bytes::from(heartbeat)))
            });
            let body = StreamBody::new(futures::stream::iter(heartbeats));
            let request = hyper::Request::post("http://localhost/").body(body);
            sender.clone().send_request(request.unwrap())
        });
        for response in futures::future::join_all(responses).await {
            let body = response.unwrap().into_body().collect().await.unwrap();
            assert_eq!(body.to_bytes(), "onetwosix");
        }
    }
}
