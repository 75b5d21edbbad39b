//! Sequences of WebSocket and SPDY frames, on a small stack, for each endpoint that switches
//! protocols. Whatever a client sends, the server neither panics nor recurses, and it closes the
//! connection after the client has.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use flate2::{Compress, Compression, FlushCompress};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use kontiki_apiserver::testing::{self, ADMIN_TOKEN, MemoryStore};
use kontiki_apiserver::{LogRequest, LogStream, NodeRequest, NodeTunnel, Options};
use kontiki_base::status::Status;
use kontiki_base::tunnel::Tunnel;
use kontiki_rest::{RestOptions, router};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

use crate::driver::{Verdict, fuzz, on_small_stack, steps};

const ROUNDS: u64 = 100;
/// Bytes of frames for one connection: twice what the server reads at once.
const SENT_BYTES: usize = 128 * 1024;
/// How long the server may keep a closed connection. The clock is paused, so this passes as soon as
/// all tasks wait.
const DEADLINE: Duration = Duration::from_secs(600);
const PODS: &str = "/api/v1/namespaces/default/pods";
const EXEC: &str = "/a/exec?command=sh&stdin=true&stdout=true&tty=true";

/// A node that discards its input and never responds.
struct SilentNode;

impl NodeTunnel for SilentNode {
    fn open(
        &self,
        _: &str,
        _: Option<&str>,
        _: NodeRequest,
    ) -> BoxFuture<'static, Result<Tunnel, Status>> {
        let (to_node, _) = mpsc::channel(1);
        let from_node = stream::pending().boxed();
        std::future::ready(Ok(Tunnel { to_node, from_node })).boxed()
    }

    fn logs(
        &self,
        _: &str,
        _: Option<&str>,
        _: LogRequest,
    ) -> BoxFuture<'static, Result<LogStream, Status>> {
        std::future::ready(Ok(stream::pending().boxed())).boxed()
    }
}

async fn gateway() -> Router {
    let options = Options { node_tunnel: Arc::new(SilentNode), ..Options::default() };
    let server = testing::server_with_options(MemoryStore::default(), options).await;
    let mut pod = testing::pod("a");
    pod["spec"]["nodeName"] = "node".into();
    testing::create(&server, "pods", "default", pod).await;
    router(server, RestOptions::default())
}

/// A frame whose mask is zero.
fn websocket_frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let length = match u16::try_from(payload.len()).unwrap() {
        short @ ..126 => vec![0x80 | short as u8],
        long => [&[0x80 | 126][..], &long.to_be_bytes()].concat(),
    };
    [&[first][..], &length, &[0; 4], payload].concat()
}

fn websocket_frames(input: &[u8]) -> Vec<u8> {
    let frame = |(kind, argument): (u8, u8)| {
        let payload = [argument % 6, b'}'].repeat(usize::from(argument % 48));
        match kind % 8 {
            0 => websocket_frame(0x8A, &payload),
            1 => websocket_frame(0x89, &payload),
            2 => websocket_frame(0x82, &payload),
            3 => websocket_frame(0x82, &[255, argument % 6]),
            // The first, a middle and the last fragment of a message.
            4 => websocket_frame(0x02, &payload),
            5 => websocket_frame(0x00, &payload),
            6 => websocket_frame(0x80, &payload),
            _ => websocket_frame(argument, &payload.repeat(4)),
        }
    };
    steps(input).flat_map(frame).take(SENT_BYTES).collect()
}

fn spdy_control(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap().to_be_bytes();
    [&[0x80, 3, 0, kind][..], &length, body].concat()
}

/// A block of headers, in the one zlib stream of a connection.
fn spdy_headers(zlib: &mut Compress, stream_type: &str) -> Vec<u8> {
    let mut plain = 2_u32.to_be_bytes().to_vec();
    for text in ["streamtype", stream_type, "port", "80"] {
        plain.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
        plain.extend(text.bytes());
    }
    let mut block = Vec::with_capacity(256);
    zlib.compress_vec(&plain, &mut block, FlushCompress::Sync).unwrap();
    block
}

fn spdy_frames(input: &[u8]) -> Vec<u8> {
    const TYPES: [&str; 6] = ["error", "data", "stdin", "stdout", "resize", "other"];
    let mut zlib = Compress::new(Compression::fast(), true);
    let mut new_streams = (1_u32..).step_by(2).map(u32::to_be_bytes);
    let frame = |(kind, argument): (u8, u8)| {
        let stream = u32::from(argument % 8 * 2 + 1).to_be_bytes();
        let mut headers = || spdy_headers(&mut zlib, TYPES[usize::from(argument) % TYPES.len()]);
        match kind % 8 {
            // SETTINGS, PING, RST_STREAM, SYN_STREAM, HEADERS, then data without and with FIN.
            0 => spdy_control(4, &[]),
            1 => spdy_control(6, &stream),
            2 => spdy_control(3, &[stream, [0, 0, 0, 5]].concat()),
            3 => spdy_control(1, &[&new_streams.next().unwrap()[..], &[0; 6], &headers()].concat()),
            4 => spdy_control(8, &[&stream[..], &headers()].concat()),
            5 => [&stream[..], &[0, 0, 0, 2], b"{}"].concat(),
            6 => [stream, [1, 0, 0, 0]].concat(),
            _ => spdy_control(argument % 10, &vec![argument; usize::from(argument % 16)]),
        }
    };
    steps(input).flat_map(frame).take(SENT_BYTES).collect()
}

/// Switches protocols, sends the frames, and reads until the server has closed the connection.
async fn exchange(router: &Router, request: &str, frames: &[u8]) -> Verdict {
    let (mut client, server) = tokio::io::duplex(SENT_BYTES);
    let service = TowerToHyperService::new(router.clone());
    let connection = http1::Builder::new().serve_connection(TokioIo::new(server), service);
    let run_client = async {
        client.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.unwrap());
        }
        if !head.starts_with(b"HTTP/1.1 101") {
            return Err(String::from_utf8_lossy(&head).into_owned());
        }
        // The server may close the connection at the first frame that breaks the protocol.
        let _ = client.write_all(frames).await;
        let _ = client.shutdown().await;
        client.read_to_end(&mut Vec::new()).await.unwrap();
        Ok(())
    };
    let both = futures::future::join(connection.with_upgrades(), run_client);
    let ended = tokio::time::timeout(DEADLINE, both).await;
    ended.map_err(|_| "the server did not close the connection".to_owned())?.1
}

fn fuzz_endpoint(corpus: &'static str, path: &str, upgrade: &str, frames: fn(&[u8]) -> Vec<u8>) {
    let request = format!(
        "GET {PODS}{path} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {ADMIN_TOKEN}\r\n\
         connection: Upgrade\r\n{upgrade}\r\n\r\n"
    );
    on_small_stack(move |runtime| {
        let router = runtime.block_on(gateway());
        fuzz(corpus, ROUNDS, |input| runtime.block_on(exchange(&router, &request, &frames(input))));
    });
}

#[test]
fn websocket_frame_sequences_terminate() {
    let tunnelled_spdy = |input: &[u8]| {
        let frames = spdy_frames(input);
        let messages = frames.chunks(1000).flat_map(|part| websocket_frame(0x82, part));
        messages.take(SENT_BYTES).collect()
    };
    for (path, protocol, frames) in [
        ("?watch=true", "binary.k8s.io", websocket_frames as fn(&[u8]) -> Vec<u8>),
        (EXEC, "v5.channel.k8s.io", websocket_frames),
        ("/a/portforward?ports=80", "v4.channel.k8s.io", websocket_frames),
        ("/a/portforward", "SPDY/3.1+portforward.k8s.io", tunnelled_spdy),
    ] {
        let upgrade = format!(
            "upgrade: websocket\r\nsec-websocket-version: 13\r\n\
             sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\nsec-websocket-protocol: {protocol}"
        );
        fuzz_endpoint("websocket-frames", path, &upgrade, frames);
    }
}

#[test]
fn spdy_frame_sequences_terminate() {
    for (path, protocol) in [(EXEC, "v4.channel.k8s.io"), ("/a/portforward", "portforward.k8s.io")]
    {
        let upgrade = format!("upgrade: SPDY/3.1\r\nx-stream-protocol-version: {protocol}");
        fuzz_endpoint("spdy-frames", path, &upgrade, spdy_frames);
    }
}
