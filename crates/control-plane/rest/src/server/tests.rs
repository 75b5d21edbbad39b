//! Tests of the server, over TLS on loopback and over pipes.

use axum::Router;
use futures::{FutureExt as _, StreamExt as _};
use http::{HeaderMap, StatusCode};
use hyper::client::conn::http2;
use kontiki_base::limits::WATCHES;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use tokio::io::AsyncReadExt as _;
use tokio_rustls::TlsConnector;

use super::*;
use crate::server::graceful_shutdown::LongRunning;
use crate::tls::{ClientCerts, ServerCert, server_config};

mod shared_connections;
mod slow_readers;

struct Pki {
    ca: rcgen::Certificate,
    issuer: rcgen::Issuer<'static, rcgen::KeyPair>,
}

impl Pki {
    fn new() -> Self {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let ca = params.self_signed(&key).unwrap();
        Self { ca, issuer: rcgen::Issuer::new(params, key) }
    }

    fn issue(&self, name: &str) -> (rcgen::Certificate, rcgen::KeyPair) {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    fn connector(&self, identity: Option<(rcgen::Certificate, rcgen::KeyPair)>) -> TlsConnector {
        let provider = Arc::new(kontiki_base::tls::provider());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.ca.der().clone()).unwrap();
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match identity {
            Some((cert, key)) => {
                let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
                builder.with_client_auth_cert(vec![cert.der().clone()], key).unwrap()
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
    clients: ClientCerts,
    address: SocketAddr,
    unavailable: watch::Sender<bool>,
    stop: tokio::sync::oneshot::Sender<()>,
    server: tokio::task::JoinHandle<()>,
}

/// Starts a server that responds with the size of the client's certificate.
async fn start_server() -> TestServer {
    let router = Router::new().fallback(|request: axum::extract::Request| async move {
        request.extensions().get::<PeerCert>().map_or(0, |cert| cert.0.der.len()).to_string()
    });
    start_server_with(router).await
}

async fn start_server_with(router: Router) -> TestServer {
    start_server_with_files(router, 1024).await
}

async fn start_server_with_files(router: Router, n_files: usize) -> TestServer {
    let pki = Pki::new();
    let (cert, key) = pki.issue("localhost");
    let cert = ServerCert::from_pem(&cert.pem(), &key.serialize_pem()).unwrap();
    let clients = ClientCerts::from_pem(&pki.ca.pem()).unwrap();
    let tls = server_config(cert.clone(), clients.clone()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let unavailable = watch::Sender::new(false);
    let state = ListenerState {
        limiter: ConnectionLimiter::new(n_files, WATCHES),
        connections: OpenConnections::default(),
        unavailable: unavailable.subscribe(),
    };
    let server = spawn(TaskKind::Listener, async move {
        let shutdown = Box::pin(async { drop(stopped.await) });
        serve(listener, Arc::new(tls), router.into(), state, shutdown).await;
    });
    TestServer { pki, cert, clients, address, unavailable, stop, server }
}

async fn connect(
    test_server: &TestServer,
    connector: &TlsConnector,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let stream = TcpStream::connect(test_server.address).await?;
    connector.connect(ServerName::try_from("localhost").unwrap(), stream).await
}

async fn get(test_server: &TestServer, connector: &TlsConnector) -> (StatusCode, HeaderMap, Bytes) {
    use http_body_util::BodyExt as _;
    let stream = TokioIo::new(connect(test_server, connector).await.unwrap());
    let (mut client, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let driver = spawn(TaskKind::Connection, async move { drop(connection.await) });
    let request = hyper::Request::get("https://localhost/").body(Body::empty()).unwrap();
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
    assert_eq!(get(&test_server, &test_server.pki.connector(Some(identity))).await.2, size);

    // The handshake fails for a certificate from another CA, and for plain HTTP.
    let other = Pki::new().issue("client");
    let mut rejected =
        connect(&test_server, &test_server.pki.connector(Some(other))).await.unwrap();
    assert!(rejected.read_u8().await.is_err());
    let mut raw = TcpStream::connect(test_server.address).await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut raw, b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    let _ = raw.read_to_end(&mut response).await;
    assert_eq!(get(&test_server, &anonymous).await.0, StatusCode::OK);

    test_server.stop.send(()).unwrap();
    test_server.server.await.unwrap();
    assert!(TcpStream::connect(test_server.address).await.is_err());
}

#[tokio::test]
async fn certificate_of_a_retired_ca_cannot_resume_its_session() {
    let test_server = start_server().await;
    let connector = test_server.pki.connector(Some(test_server.pki.issue("client")));
    assert_ne!(get(&test_server, &connector).await.2, "0");
    test_server.clients.renew(&Pki::new().ca.pem()).unwrap();
    let mut rejected = connect(&test_server, &connector).await.unwrap();
    assert_eq!(rejected.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
    let error = rejected.read_u8().await.unwrap_err();
    assert!(error.to_string().contains("alert"), "{error}");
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
        response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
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
    assert!(other.collect().now_or_never().is_none(), "other responses get the grace period");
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
    test_server.cert.renew(&cert.pem(), &key.serialize_pem()).unwrap();
    let after = leaf_cert(&connect(&test_server, &anonymous).await.unwrap());
    assert_eq!(after, cert.der().to_vec());
    assert_ne!(before, after);
    let wrong_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    assert!(test_server.cert.renew(&cert.pem(), &wrong_key.serialize_pem()).is_err());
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
        let request = hyper::Request::get("/").header("host", "x").body(EmptyBody::new()).unwrap();
        assert_eq!(sender.send_request(request).await.unwrap().status(), 200);
        tokio::time::sleep(IDLE_TIMEOUT - Duration::from_secs(1)).await;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(sender.ready().await.is_err());
}

/// The agents of many nodes can share a connection. Their heartbeats queue up under CPU load, which
/// must not count as a flood.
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
        let _ = http_builder().serve_connection_with_upgrades(io, service).await;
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

#[tokio::test]
async fn idle_connections_keep_out_no_client_and_displace_no_authenticated_one() {
    let api = kontiki_apiserver::testing::server().await;
    let router = crate::handlers::router(api, crate::RestOptions::default());
    let test_server = start_server_with_files(router, 64).await;
    let anonymous = test_server.pki.connector(None);
    let certified = test_server.pki.connector(Some(test_server.pki.issue("client")));
    let mut clients = Vec::new();
    let mut idle = Vec::new();
    for connector in [&anonymous, &certified, &anonymous, &certified] {
        let stream = TokioIo::new(connect(&test_server, connector).await.unwrap());
        let (client, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        spawn(TaskKind::Connection, async move { drop(connection.await) });
        clients.push(client);
        for client in &mut clients {
            let token = format!("Bearer {}", kontiki_apiserver::testing::ADMIN_TOKEN);
            let request = hyper::Request::get("https://localhost/livez");
            let request = request.header("authorization", token).body(Body::empty()).unwrap();
            assert_eq!(client.send_request(request).await.unwrap().status(), StatusCode::OK);
        }
        // Opens more connections than the 32 that the server has room for.
        for _ in 0..40 {
            idle.push(connect(&test_server, &anonymous).await.unwrap());
        }
    }
}
