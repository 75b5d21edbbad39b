//! Tests of HTTP/2 on both sides of the proxy: flow control, limits and refused streams.

use std::future::poll_fn;

use h2::client::SendRequest;
use h2::{Reason, RecvStream};

use super::*;

pub async fn connect_h2c(address: SocketAddr) -> SendRequest<Bytes> {
    let stream = TcpStream::connect(address).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    spawn(TaskKind::Connection, connection);
    sender
}

pub async fn read_body(mut stream: RecvStream) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some(data) = stream.data().await {
        let data = data.unwrap();
        stream.flow_control().release_capacity(data.len()).unwrap();
        body.extend_from_slice(&data);
    }
    body
}

/// Starts a pod that allows one stream on each connection, and whose responses never end.
async fn endless_pod() -> SocketAddr {
    let (listener, address) = listen().await;
    spawn(TaskKind::Listener, async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let service = hyper::service::service_fn(|_: Request<Incoming>| {
                let chunk =
                    || Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[b'a'; 16_384])));
                let body = StreamBody::new(futures::stream::repeat_with(chunk));
                std::future::ready(Ok::<_, Infallible>(Response::new(body)))
            });
            let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            builder.max_concurrent_streams(1_u32);
            spawn(TaskKind::Connection, builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

#[tokio::test]
async fn clients_that_do_not_read_hold_up_no_other_client() {
    let (_, address, _) = proxy(vec![("rpc", vec![endless_pod().await], true)]).await;
    let mut stalled = Vec::new();
    for _ in 0..8 {
        let mut client = raw::open(address, "GET / HTTP/1.1|host: rpc.io||").await;
        assert!(raw::read_until(&mut client, "aaaa").await.starts_with("HTTP/1.1 200"));
        stalled.push(client);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_that_is_not_read_is_reset() {
    let frozen = raw::freeze_clock();
    let (_, address, _) = proxy(vec![("rpc", vec![endless_pod().await], true)]).await;
    let mut sender = connect_h2c(address).await;
    let request = Request::get("http://rpc.io/").body(()).unwrap();
    let (response, mut stream) = sender.send_request(request, true).unwrap();
    let _response = response.await.unwrap();
    drop(frozen);
    assert_eq!(poll_fn(|cx| stream.poll_reset(cx)).await.unwrap(), Reason::CANCEL);
}

#[tokio::test]
async fn large_bodies_pass_beside_stalled_uploads() {
    let (_never_accepts, stuck) = listen().await;
    let services = vec![
        ("web", vec![pod().await], false),
        ("rpc", vec![pod().await], true),
        ("stuck", vec![stuck], false),
    ];
    let (_, address, _) = proxy(services).await;
    let sender = connect_h2c(address).await;
    let post = async |host: &str, body: Bytes| {
        let request = Request::post(format!("http://{host}/")).body(()).unwrap();
        let mut sender = sender.clone().ready().await.unwrap();
        let (response, mut stream) = sender.send_request(request, false).unwrap();
        stream.send_data(body, true).unwrap();
        (response, stream)
    };
    let large: Bytes = (0..16_000_000_u32).map(|idx| (idx % 251) as u8).collect();
    let mut stalled = Vec::new();
    for _ in 0..4 {
        stalled.push(post("stuck.io", large.clone()).await);
    }
    for host in ["web.io", "rpc.io"] {
        let response = post(host, large.clone()).await.0.await.unwrap();
        assert!(response.headers().contains_key("date"));
        assert!(read_body(response.into_body()).await.ends_with(&large), "{host}");
    }
}

#[tokio::test]
async fn get_that_ends_with_an_empty_frame_is_not_chunked() {
    let (pod, address) = raw::site().await;
    let mut sender = connect_h2c(address).await;
    let request = Request::get("http://web.io/").header("cookie", "a=1").header("cookie", "b=2");
    let (_response, mut stream) = sender.send_request(request.body(()).unwrap(), false).unwrap();
    stream.send_data(Bytes::new(), true).unwrap();
    let (_, request) = raw::accept(&pod).await;
    assert!(request.contains("|cookie: a=1; b=2|") && !request.contains("chunked"), "{request}");
}

#[tokio::test]
async fn refused_stream_is_sent_to_another_pod_with_its_body() {
    let (listener, refusing) = listen().await;
    spawn(TaskKind::Listener, async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok((_request, mut responder))) = connection.accept().await {
                responder.send_reset(Reason::REFUSED_STREAM);
            }
        }
    });
    let (_, address, _) = proxy(vec![("rpc", vec![refusing, pod().await], true)]).await;
    for _ in 0..2 {
        let (status, text) = send(address, request("POST", "rpc.io", "/"), "+body").await;
        assert!(status == 200 && text.ends_with("+body"), "{status} {text}");
    }
}

#[tokio::test]
async fn hop_by_hop_trailers_do_not_keep_a_stream_from_ending() {
    let (pod, address) = raw::site().await;
    let mut sender = connect_h2c(address).await;
    let request = Request::get("http://web.io/").body(()).unwrap();
    let (response, _) = sender.send_request(request, true).unwrap();
    let chunked = "HTTP/1.1 200 OK|transfer-encoding: chunked||0|keep-alive: 1|te: gzip|u: 2||";
    raw::write(&mut raw::accept(&pod).await.0, chunked).await;
    let trailers = response.await.unwrap().into_body().trailers().await.unwrap().unwrap();
    assert_eq!(trailers.keys().collect::<Vec<_>>(), ["u"]);
}
