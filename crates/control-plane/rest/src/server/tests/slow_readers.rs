//! Tests of clients that stop reading for a long time, as kubectl does when its output goes to a
//! pager.

use http_body_util::BodyExt as _;

use super::*;

/// A body that is larger than the buffers of both sockets.
const BODY_BYTES: usize = 32 << 20;

/// Gets a response, and stops reading from the connection for ten minutes after the headers.
async fn read_with_a_pause(path: &str, is_http2: bool) -> hyper::Result<usize> {
    let server = start_server_with(Router::new().fallback(async || vec![b'x'; BODY_BYTES])).await;
    let mut config = rustls::ClientConfig::clone(server.pki.connector(None).config());
    config.alpn_protocols.retain(|_| is_http2);
    let mut io = connect(&server, &Arc::new(config).into()).await.unwrap();
    // hyper reads an HTTP/2 connection in a background task, which the test cannot pause. So the
    // test puts a relay between hyper and the socket, and pauses the relay.
    let (near, mut far) = tokio::io::duplex(1 << 16);
    let mut relay = std::pin::pin!(async move {
        let _ = tokio::io::copy_bidirectional(&mut io, &mut far).await;
        drop(far);
        std::future::pending::<std::convert::Infallible>().await
    });
    let request =
        hyper::Request::get(format!("https://localhost{path}")).body(Body::empty()).unwrap();
    let exchange = async {
        if is_http2 {
            let (mut client, connection) =
                http2::handshake(TokioExecutor::new(), TokioIo::new(near)).await?;
            spawn(TaskKind::Connection, connection.map(drop));
            client.send_request(request).await
        } else {
            let (mut client, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(near)).await?;
            spawn(TaskKind::Connection, connection.map(drop));
            client.send_request(request).await
        }
    };
    let response = tokio::select! {
        response = exchange => response.unwrap(),
        never = &mut relay => match never {},
    };
    tokio::time::pause();
    for _ in 0..600 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    tokio::time::resume();
    tokio::select! {
        body = response.into_body().collect() => Ok(body?.to_bytes().len()),
        never = relay => match never {},
    }
}

#[tokio::test]
async fn log_waits_for_a_client_that_stops_reading() {
    for is_http2 in [false, true] {
        let n_bytes = read_with_a_pause("/api/v1/namespaces/a/pods/b/log", is_http2).await;
        assert_eq!(n_bytes.unwrap(), BODY_BYTES);
    }
    read_with_a_pause("/api/v1/pods", false).await.unwrap_err();
}
