//! Streams that share an HTTP/2 connection neither stall nor close it.

use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use crate::server::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: u32 = 8;

/// Serves one connection. `/stall` never reads its request's body, and other paths return its size.
fn start_server(builder: Builder<TokioExecutor>) -> DuplexStream {
    let (client, server) = tokio::io::duplex(1 << 20);
    let service = hyper::service::service_fn(|request: hyper::Request<Incoming>| async move {
        if request.uri().path() == "/stall" {
            std::future::pending::<()>().await;
        }
        let size = request.into_body().collect().await?.to_bytes().len();
        Ok::<_, hyper::Error>(hyper::Response::new(Full::new(Bytes::from(size.to_string()))))
    });
    spawn(TaskKind::Connection, async move {
        let _ = builder.serve_connection_with_upgrades(TokioIo::new(server), service).await;
    });
    client
}

#[tokio::test(start_paused = true)]
async fn unread_request_bodies_do_not_block_other_streams() {
    let body = Bytes::from(vec![0; 8 * STREAM_WINDOW_BYTES as usize]);
    for (builder, n_stalled) in
        [(http_builder(), 50), (gateway_http_builder(), STREAMS_PER_CONNECTION - 1)]
    {
        let io = TokioIo::new(start_server(builder));
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
        spawn(TaskKind::Connection, async move { drop(connection.await) });
        let post = |path: &str| {
            let request = hyper::Request::post(format!("http://localhost{path}"));
            request.body(Full::new(body.clone())).unwrap()
        };
        let mut stalled = Vec::new();
        for _ in 0..n_stalled {
            stalled.push(sender.send_request(post("/stall")));
        }
        // The paused clock only advances when neither side can make progress.
        let response = tokio::time::timeout(Duration::from_secs(1), sender.send_request(post("/")));
        let response = response.await.expect("the connection is stalled").unwrap();
        let size = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(size, body.len().to_string());
        drop(stalled);
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).unwrap();
    [&[0, 0, length, kind, flags][..], &stream.to_be_bytes()[..], payload].concat()
}

/// A request for `GET https://x/`, in HPACK.
fn get(stream: u32) -> Vec<u8> {
    frame(HEADERS, END_HEADERS | END_STREAM, stream, &[0x82, 0x87, 0x84, 0x01, 1, b'x'])
}

/// Whether the server still answers a ping after these frames.
async fn tolerates(builder: Builder<TokioExecutor>, frames: &[u8]) -> bool {
    let mut io = start_server(builder);
    let mut input = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    input.extend(frame(SETTINGS, 0, 0, &[]));
    input.extend_from_slice(frames);
    input.extend(frame(PING, 0, 0, b"the last"));
    io.write_all(&input).await.unwrap();
    let mut header = [0; 9];
    while io.read_exact(&mut header).await.is_ok() && header[3] != GOAWAY {
        let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
        io.read_exact(&mut payload).await.unwrap();
        if header[3] == PING && payload == b"the last" {
            return true;
        }
    }
    false
}

#[tokio::test]
async fn only_gateways_may_cancel_all_streams_at_once() {
    let mut frames = Vec::new();
    for stream in (0..STREAMS_PER_CONNECTION).map(|idx| 2 * idx + 1) {
        frames.extend(get(stream));
        frames.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
    }
    assert!(tolerates(gateway_http_builder(), &frames).await);
    assert!(!tolerates(http_builder(), &frames).await);
}

#[tokio::test]
async fn only_gateways_may_send_any_number_of_late_frames() {
    let n_late = 2 * MAX_STREAM_ERRORS as u32;
    // Opening a stream closes all unused streams with lower ids.
    let mut frames = get(2 * n_late + 1);
    frames.extend((0..n_late).flat_map(|idx| frame(DATA, END_STREAM, 2 * idx + 1, b"late")));
    assert!(tolerates(gateway_http_builder(), &frames).await);
    assert!(!tolerates(http_builder(), &frames).await);
}
