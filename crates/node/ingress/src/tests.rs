//! Sends requests through a proxy to HTTP servers in the test process.

mod annotations;
mod balancers;
mod failures;
mod gateway;
mod http1_messages;
mod http2_streams;
#[cfg(system_tests)]
mod oracle;
mod raw;
mod reports;
mod sessions;
mod sharing;
mod shutdown;
mod tls_settings;
mod watch;

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use kontiki_routes::{Backend, Host, Listener, Port, Routes, Rule};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::*;

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Starts a server that describes each request in its response, adds a trailer, and echoes bytes
/// after an upgrade.
async fn pod() -> SocketAddr {
    let (listener, address) = listen().await;
    spawn(TaskKind::Listener, async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            spawn(TaskKind::Connection, async move {
                let service = hyper::service::service_fn(describe_request);
                let builder = Builder::new(TokioExecutor::new());
                let served = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
                drop(served.await);
            });
        }
    });
    address
}

async fn describe_request(
    mut request: Request<Incoming>,
) -> Result<Response<http_body_util::combinators::BoxBody<Bytes, Infallible>>, Infallible> {
    if request.headers().contains_key("upgrade") {
        let upgraded = hyper::upgrade::on(&mut request);
        spawn(TaskKind::Connection, async move {
            let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgraded.await.unwrap()));
            drop(tokio::io::copy(&mut reader, &mut writer).await);
        });
        let response = Response::builder()
            .status(101)
            .header("upgrade", "echo")
            .header("connection", "upgrade");
        return Ok(response.body(Empty::new().boxed()).unwrap());
    }
    let header_value = |name: &str| {
        let value = request.headers().get(name);
        value.map_or("-", |it| it.to_str().unwrap()).to_owned()
    };
    let host = match request.uri().authority() {
        Some(authority) => authority.to_string(),
        None => header_value("host"),
    };
    let version = request.version();
    let method = request.method();
    let path = request.uri().path();
    let mut text = format!("{version:?} {method} {host}{path}");
    for name in ["x-forwarded-for", "x-forwarded-proto", "x-forwarded-host", "cookie", "x-hop"] {
        text.push_str(&format!(" {}", header_value(name)));
    }
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = [Frame::data(Bytes::from(text)), Frame::data(body), Frame::trailers(trailers)];
    let frames = futures::stream::iter(frames.map(Ok));
    let response = Response::builder().header("trailer", "grpc-status");
    Ok(response.body(BodyExt::boxed(StreamBody::new(frames))).unwrap())
}

pub fn backend(service: &str) -> Backend {
    Backend {
        tls: None,
        namespace: "d".into(),
        service: service.into(),
        port: Port::Number(80),
        weight: 1,
        filters: Vec::new(),
    }
}

/// Starts a proxy that routes `NAME.io` to the Service `NAME`. Returns it with its HTTP and HTTPS
/// addresses.
async fn proxy(services: Vec<(&str, Vec<SocketAddr>, bool)>) -> (Proxy, SocketAddr, SocketAddr) {
    let proxy = Proxy::default();
    let routes = |name: &str| {
        let rule = Rule {
            listeners: [false, true]
                .map(|secure| Listener::shared(secure, Host::Exact(format!("{name}.io"))))
                .to_vec(),
            backends: vec![backend(name)],
            ..Rule::default()
        };
        (format!("d/Ingress/{name}"), Routes { rules: vec![rule], ..Routes::default() })
    };
    let mut all: Vec<_> = services.iter().map(|(name, ..)| routes(name)).collect();
    // The ports are only served while there is an object.
    all.push(("d/Ingress/no-rules".to_owned(), Routes::default()));
    proxy.set_routes(Table::new(all.iter().map(|(name, routes)| (name.as_str(), routes))));
    let mut backends = Backends::default();
    for (name, ready, is_h2c) in services {
        backends.insert(&backend(name), Endpoints::new(ready, is_h2c));
    }
    proxy.set_backends(backends);
    let mut addresses = Vec::new();
    for port in [80, 443] {
        let (listener, address) = listen().await;
        addresses.push(address);
        let never = std::future::pending();
        spawn(TaskKind::Listener, serve(proxy.clone(), listener, port, never));
    }
    (proxy, addresses[0], addresses[1])
}

async fn connect(address: SocketAddr) -> http1::SendRequest<Full<Bytes>> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (sender, connection) = http1::handshake(stream).await.unwrap();
    spawn(TaskKind::Connection, connection.with_upgrades());
    sender
}

fn request(method: &str, host: &str, path: &str) -> http::request::Builder {
    Request::builder().method(method).uri(path).header("host", host)
}

/// Sends one request, and returns the response's status and body.
async fn send(
    address: SocketAddr,
    request: http::request::Builder,
    body: &'static str,
) -> (u16, String) {
    let request = request.body(Full::from(body)).unwrap();
    let response = connect(address).await.send_request(request).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn requests_reach_pods_with_forwarded_headers() {
    let (_, dead) = listen().await;
    let web = vec![dead, pod().await, dead];
    let (_, plain, _) = proxy(vec![("web", web, false), ("empty", vec![], false)]).await;
    for _ in 0..3 {
        let forged = request("POST", "WEB.io:80", "/a?b")
            .header("x-forwarded-for", "6.6.6.6")
            .header("connection", "x-hop")
            .header("x-hop", "1");
        let (status, text) = send(plain, forged, "+body").await;
        let expected = "HTTP/1.1 POST WEB.io:80/a 127.0.0.1 http WEB.io:80 - -+body";
        assert_eq!((status, text.as_str()), (200, expected), "dead endpoints must be skipped");
    }
    for (host, path, expected) in [
        ("other.io", "/", 404),
        ("empty.io", "/", 503),
        ("web.io", "/a/../../b", 400),
        ("web.io", "/a/..%2Fb", 400),
        ("web.io", "/a/..;/b", 400),
    ] {
        let (status, _) = send(plain, request("GET", host, path), "").await;
        assert_eq!(status, expected, "{host}{path}");
    }
    let (_, text) = send(plain, request("GET", "web.io", "/a/./b/%2e%2E/c"), "").await;
    assert!(text.starts_with("HTTP/1.1 GET web.io/a/c "), "{text}");
}

#[tokio::test(start_paused = true)]
async fn idle_client_connection_is_closed() {
    let (_, plain, _) = proxy(vec![]).await;
    for prefix in ["", "PRI"] {
        let mut stream = TcpStream::connect(plain).await.unwrap();
        stream.write_all(prefix.as_bytes()).await.unwrap();
        assert_eq!(stream.read(&mut [0; 64]).await.unwrap(), 0, "{prefix:?}");
    }
}

#[tokio::test]
async fn an_upgraded_connection_outlives_its_route() {
    let (proxy, plain, _) = proxy(vec![("web", vec![pod().await], false)]).await;
    let tunnel =
        request("GET", "web.io", "/").header("connection", "Upgrade").header("upgrade", "h2c");
    let (status, _) = send(plain, tunnel, "").await;
    assert_eq!(status, 200, "an h2c upgrade must be ignored, because it would bypass routing");
    let mut sender = connect(plain).await;
    let upgrade =
        request("GET", "web.io", "/").header("connection", "Upgrade").header("upgrade", "echo");
    let response = sender.send_request(upgrade.body(Full::default()).unwrap()).await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    proxy.set_routes(Table::new([("d/Ingress/x", &Routes::default())]));
    proxy.set_backends(Backends::default());
    stream.write_all(b"hello").await.unwrap();
    let mut echo = [0; 5];
    stream.read_exact(&mut echo).await.unwrap();
    assert_eq!(&echo, b"hello");
    assert_eq!(send(plain, request("GET", "web.io", "/"), "").await.0, 404);
}

/// A certificate for a host, in the format of a Secret.
fn certificate(host: &str) -> (Certificate, rcgen::Certificate) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = rcgen::CertificateParams::new(vec![host.to_owned()]).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let as_secret = Certificate {
        created: String::new(),
        hosts: vec![Host::from_ingress(host)],
        chain_pem: certificate.pem(),
        key_pem: key.serialize_pem(),
    };
    (as_secret, certificate)
}

async fn tls(
    address: SocketAddr,
    host: &'static str,
    trusted: &rcgen::Certificate,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(trusted.der().clone()).unwrap();
    let provider = Arc::new(kontiki_base::tls::provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from(host).unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

#[tokio::test]
async fn certificate_rotation_keeps_connections_and_ignores_invalid_certificates() {
    let (proxy, _, secure) = proxy(vec![("rpc", vec![pod().await], true)]).await;
    let (old, old_root) = certificate("rpc.io");
    proxy.set_certificates(BTreeMap::from([("d/s".to_owned(), old.clone())]));
    let stream = TokioIo::new(tls(secure, "rpc.io", &old_root).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    spawn(TaskKind::Connection, connection);
    let mut call = async || {
        let call =
            Request::post("https://rpc.io/x.Y/Z").header("cookie", "a=1").header("cookie", "b=2");
        let response =
            sender.send_request(call.body(Full::<Bytes>::from("+rpc")).unwrap()).await.unwrap();
        assert_eq!(response.version(), Version::HTTP_2);
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
        String::from_utf8(body.to_bytes().to_vec()).unwrap()
    };
    let expected = "HTTP/2.0 POST rpc.io/x.Y/Z 127.0.0.1 https rpc.io a=1 -+rpc";
    assert_eq!(call().await, expected);

    let (new, new_root) = certificate("rpc.io");
    let broken = Certificate { chain_pem: new.chain_pem.clone(), ..old };
    proxy.set_certificates(BTreeMap::from([("d/s".to_owned(), new)]));
    assert!(tls(secure, "rpc.io", &old_root).await.is_err());
    assert!(tls(secure, "rpc.io", &new_root).await.is_ok());
    assert!(
        tls(secure, "web.io", &new_root).await.is_err(),
        "the handshake must fail for a host without a certificate"
    );
    assert_eq!(call().await, expected, "the open connection must keep working");
    proxy.set_certificates(BTreeMap::from([("d/s".to_owned(), broken)]));
    assert!(tls(secure, "rpc.io", &new_root).await.is_ok());
}

#[tokio::test]
async fn tls_sessions_are_resumed_and_old_clients_can_name_their_protocol() {
    let (proxy, _, secure) = proxy(vec![]).await;
    proxy.set_certificates(BTreeMap::from([("d/s".to_owned(), certificate("a.io").0)]));
    let mut config = kontiki_outbound::insecure_client_config().unwrap();
    config.alpn_protocols = vec![b"http/1.0".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    for expected in [rustls::HandshakeKind::Full, rustls::HandshakeKind::Resumed] {
        let stream = TcpStream::connect(secure).await.unwrap();
        let name = ServerName::try_from("a.io").unwrap();
        let mut stream = connector.connect(name, stream).await.unwrap();
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(expected));
        let group = stream.get_ref().1.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), rustls::NamedGroup::X25519MLKEM768);
        raw::write(&mut stream, "GET / HTTP/1.0||").await;
        assert!(raw::read_message(&mut stream).await.starts_with("HTTP/1.0 404"));
    }
}

#[tokio::test]
async fn request_is_retried_when_a_pooled_connection_was_closed() {
    // This server closes each connection after one response, without sending `Connection: close`.
    let (listener, server) = listen().await;
    spawn(TaskKind::Listener, async move {
        let connections = futures::stream::repeat(()).then(|()| listener.accept());
        let mut connections = std::pin::pin!(connections);
        while let Some(Ok((mut stream, _))) = connections.next().await {
            let mut head = [0; 4096];
            if stream.read(&mut head).await.unwrap() > 0 {
                let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
                stream.write_all(answer).await.unwrap();
            }
        }
    });
    let (_, plain, _) = proxy(vec![("web", vec![server], false)]).await;
    for _ in 0..50 {
        let answer = send(plain, request("GET", "web.io", "/"), "").await;
        assert_eq!(answer, (200, "ok".to_owned()));
    }
}
