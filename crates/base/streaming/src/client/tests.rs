//! The client against a scripted server that behaves like `spdystream`.

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::Frame;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::io::{BufReader, DuplexStream, ReadHalf, duplex};

use super::*;
use crate::spdy::{self, Event, Reader, Sender};

const EXIT_STATUS: &str = r#"{"status":"Failure","reason":"NonZeroExitCode"}"#;
const ALL: Channels = Channels { stdin: true, stdout: true, stderr: true, tty: false };

struct Server {
    reader: Reader<ReadHalf<DuplexStream>>,
    sender: Sender,
}

impl Server {
    fn start() -> (DuplexStream, Self) {
        let (client, server) = duplex(4096);
        let (read, write) = tokio::io::split(server);
        let (sender, queue) = spdy::channel();
        spawn(TaskKind::Request, queue.write_to(write));
        (client, Self { reader: Reader::new(read, b""), sender })
    }

    async fn next(&mut self) -> Event {
        self.reader.next().await.unwrap().unwrap()
    }

    /// Accepts streams, and returns the values of the headers of each.
    async fn accept(&mut self, n_streams: usize) -> Vec<String> {
        let mut opened = Vec::new();
        for _ in 0..n_streams {
            let Event::Open { stream, headers } = self.next().await else { panic!("not a stream") };
            opened.push(headers.iter().map(|(_, value)| &**value).collect::<Vec<_>>().join(" "));
            self.sender.reply(stream).await.unwrap();
        }
        opened
    }

    async fn read_to_end(&mut self, id: u32) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            let Event::Data { stream, data, is_last } = self.next().await else { continue };
            assert_eq!(stream, id);
            all.extend(data);
            if is_last {
                return all;
            }
        }
    }

    async fn write(&self, stream: u32, text: &str) {
        self.sender.data(stream, Bytes::copy_from_slice(text.as_bytes())).await.unwrap();
    }
}

async fn collect(tunnel: Tunnel) -> Vec<Result<Frame, String>> {
    tunnel.from_node.map(|item| item.map_err(|status| status.message)).collect().await
}

#[tokio::test]
async fn output_and_exit_status_follow_the_end_of_the_input() {
    let (io, mut server) = Server::start();
    let tunnel = remote_command(io, ALL);
    let input = vec![7; 3 * TUNNEL_CHUNK_BYTES];
    tunnel.to_node.send(Frame::data(channel::STDIN, input.clone())).await.unwrap();
    tunnel.to_node.send(Frame::end(channel::STDIN)).await.unwrap();
    assert_eq!(server.accept(4).await, ["error", "stdin", "stdout", "stderr"]);
    assert_eq!(server.read_to_end(3).await, input);
    server.write(5, "out").await;
    server.write(1, &EXIT_STATUS[..9]).await;
    server.write(7, "err").await;
    server.write(1, &EXIT_STATUS[9..]).await;
    for stream in [1, 3, 5, 7] {
        server.sender.reset(stream, 5).await.unwrap();
    }
    let expected = [(channel::STDOUT, "out"), (channel::STDERR, "err"), (3, EXIT_STATUS)];
    assert_eq!(collect(tunnel).await, expected.map(|(id, text)| Ok(Frame::data(id, text))));
}

#[tokio::test]
async fn terminal_gets_sizes_and_no_stderr() {
    let (io, mut server) = Server::start();
    let Tunnel { to_node, from_node } =
        remote_command(io, Channels { stdin: false, tty: true, ..ALL });
    assert_eq!(server.accept(3).await, ["error", "stdout", "resize"]);
    let size = r#"{"Width":80,"Height":24}"#;
    to_node.send(Frame::data(channel::STDIN, "has no stream")).await.unwrap();
    to_node.send(Frame::data(channel::RESIZE, size)).await.unwrap();
    drop(to_node);
    assert_eq!(server.read_to_end(5).await, size.as_bytes());
    server.sender.ping(2);
    assert_eq!(server.next().await, Event::Ping(2));
    drop(from_node);
    assert_eq!(server.reader.next().await.unwrap(), None);
}

#[tokio::test]
async fn exit_status_arrives_although_the_input_was_not_read() {
    let (io, mut server) = Server::start();
    let tunnel = remote_command(io, ALL);
    tunnel.to_node.send(Frame::data(channel::STDIN, vec![0; 1 << 20])).await.unwrap();
    server.accept(4).await;
    server.write(1, EXIT_STATUS).await;
    drop(server);
    assert_eq!(collect(tunnel).await, [Ok(Frame::data(channel::ERROR, EXIT_STATUS))]);
}

#[tokio::test]
async fn lost_connection_and_refused_stream_are_errors() {
    let (io, mut server) = Server::start();
    let tunnel = remote_command(io, ALL);
    server.accept(4).await;
    server.write(1, &EXIT_STATUS[..9]).await;
    drop(server);
    let lost = "the connection was closed before all streams had ended";
    assert_eq!(collect(tunnel).await, [Err(lost.into())]);

    let (io, server) = Server::start();
    server.sender.reset(1, spdy::reset::REFUSED_STREAM).await.unwrap();
    assert_eq!(collect(port_forward(io, 80)).await, [Err("the server refused a stream".into())]);
}

#[tokio::test]
async fn forwarded_port_is_half_closed_and_reports_errors() {
    for error in [None, Some("connection refused")] {
        let (io, mut server) = Server::start();
        let tunnel = port_forward(io, 80);
        assert_eq!(server.accept(2).await, ["error 80 0", "data 80 0"]);
        tunnel.to_node.send(Frame::data(0, "ping")).await.unwrap();
        tunnel.to_node.send(Frame::end(0)).await.unwrap();
        assert_eq!(server.read_to_end(3).await, b"ping");
        server.write(3, "pong").await;
        server.sender.finish(3).await.unwrap();
        server.write(1, error.unwrap_or_default()).await;
        server.sender.finish(1).await.unwrap();
        let mut expected = vec![Ok(Frame::data(0, "pong"))];
        expected.extend(error.map(|error| Err(error.to_owned())));
        assert_eq!(collect(tunnel).await, expected);
    }
}

/// Upgrades against a server that sends `response`. Returns the request and the result.
async fn upgrade_with(response: &str) -> (String, Result<Upgraded, String>) {
    let (client, server) = duplex(4096);
    let serving = async {
        let mut server = BufReader::new(server);
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            assert_ne!(server.read_line(&mut request).await.unwrap(), 0);
        }
        server.write_all(response.as_bytes()).await.unwrap();
        request
    };
    let upgrading = upgrade(client, "node:10250", "/exec/a?b=c", REMOTE_COMMAND);
    let (request, result) = tokio::join!(serving, spawn(TaskKind::Request, upgrading));
    (request, result.unwrap().map_err(|status| status.message))
}

#[tokio::test]
async fn upgrade_keeps_early_bytes_and_explains_refusals() {
    let switching = "HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n";
    let accepted = format!("{switching}X-Stream-Protocol-Version: {REMOTE_COMMAND}\r\n\r\nearly");
    let (request, upgraded) = upgrade_with(&accepted).await;
    assert!(request.starts_with("POST /exec/a?b=c HTTP/1.1\r\nhost: node:10250\r\n"), "{request}");
    let mut early = String::new();
    upgraded.unwrap().read_to_string(&mut early).await.unwrap();
    assert_eq!(early, "early");
    for (response, cause) in [
        ("HTTP/1.1 404 Not Found\r\nContent-Length: 7\r\n\r\nno pod\n", "404 Not Found: no pod"),
        (&format!("{switching}\r\n"), "the server does not speak v4.channel.k8s.io"),
        ("", "connection closed before message completed"),
    ] {
        let error = upgrade_with(response).await.1.unwrap_err();
        assert_eq!(error, format!("unable to upgrade connection: {cause}"));
    }
}

#[test]
fn any_response_ends_with_a_status_or_an_error() {
    use crate::spdy::testing::{Encoder, data};
    const ROUNDS: u64 = 3000;
    let control = |kind: u8, body: &[u8]| {
        [&[0x80, 3, 0, kind, 0, 0, 0, u8::try_from(body.len()).unwrap()], body].concat()
    };
    let corpus = [
        [data(5, b"out", false), data(7, b"err", true), data(1, EXIT_STATUS.as_bytes(), true)],
        [control(6, &[0, 0, 0, 2]), control(3, &[0, 0, 0, 5, 0, 0, 0, 5]), control(7, &[0; 8])],
        [Encoder::default().open(2, &[("streamtype", "stdout")]), data(2, b"x", false), vec![]],
    ]
    .map(|frames| frames.concat());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    kontiki_base::fuzz::run(&corpus, kontiki_base::fuzz::BYTES, ROUNDS, |input| {
        let io = tokio::io::join(std::io::Cursor::new(input.to_vec()), tokio::io::sink());
        let items = runtime.block_on(async { collect(remote_command(io, ALL)).await });
        let (last, output) = items.split_last().unwrap();
        assert!(last.as_ref().is_ok_and(|frame| frame.channel == channel::ERROR) || last.is_err());
        let n_bytes: usize = output.iter().map(|item| item.as_ref().unwrap().data.len()).sum();
        assert!(n_bytes <= input.len());
    });
}
