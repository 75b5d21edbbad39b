//! Upgraded connections through a gateway, including half-close.

use axum::routing::any;
use http::header::{CONNECTION, UPGRADE};
use kontiki_base::task::{TaskKind, spawn};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// Accepts an upgrade, sends a greeting, and echoes the input after the client has closed its side.
async fn echo(mut request: Request) -> Response {
    let protocol = request.headers().get(UPGRADE).cloned();
    let Some(protocol) = protocol.filter(|protocol| *protocol == "SPDY/3.1") else {
        return respond::text(StatusCode::BAD_REQUEST, "no upgrade");
    };
    let upgraded = hyper::upgrade::on(&mut request);
    spawn(TaskKind::Request, async move {
        let mut io = TokioIo::new(upgraded.await.unwrap());
        io.write_all(b"welcome ").await.unwrap();
        let mut read = Vec::new();
        io.read_to_end(&mut read).await.unwrap();
        io.write_all(&read).await.unwrap();
        io.shutdown().await.unwrap();
    });
    let mut response = respond::text(StatusCode::SWITCHING_PROTOCOLS, "");
    let headers = response.headers_mut();
    headers.insert(UPGRADE, protocol);
    headers.insert(CONNECTION, "Upgrade".parse().unwrap());
    response
}

#[tokio::test]
async fn upgraded_connection_is_forwarded_with_half_close() {
    let rest = Router::new().fallback(any(echo));
    let gateway = Gateway::with(FakeReplicas::with(testing::server().await, rest));
    let client = crate::tests::serve_http1(gateway.router.clone());
    let request = http::Request::post("/api/v1/namespaces/default/pods/a/exec")
        .header(UPGRADE, "SPDY/3.1")
        .header(CONNECTION, "Upgrade")
        .body(axum::body::Body::empty())
        .unwrap();
    let mut response =
        crate::reverse_proxy::send_http1(client, request, TaskKind::Connection).await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()[UPGRADE], "SPDY/3.1");
    assert_eq!(response.headers()[CONNECTION], "Upgrade");
    let mut io = TokioIo::new(hyper::upgrade::on(&mut response).await.unwrap());
    let mut welcome = [0; 8];
    io.read_exact(&mut welcome).await.unwrap();
    assert_eq!(&welcome, b"welcome ");
    let sent = vec![b'x'; 100_000];
    let (mut reader, mut writer) = tokio::io::split(io);
    writer.write_all(&sent).await.unwrap();
    writer.shutdown().await.unwrap();
    let mut read = Vec::new();
    reader.read_to_end(&mut read).await.unwrap();
    assert!(read == sent, "{} of {} bytes", read.len(), sent.len());
}
