//! Port-forward to a fake pod whose ports echo, except for one that is closed.

use kontiki_base::status::Reason;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::Frame;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

use super::*;
use crate::spdy::{self, testing};

const CLOSED_PORT: u16 = 81;

#[derive(Clone)]
struct Echo;

impl Dial for Echo {
    async fn dial(&self, port: u16) -> Result<Tunnel, Status> {
        use futures::StreamExt as _;
        if port == CLOSED_PORT {
            return Err(Status::new(Reason::InternalError, "connection refused"));
        }
        let (to_node, node_rx) = mpsc::channel::<Frame>(8);
        let frames = tokio_stream::wrappers::ReceiverStream::new(node_rx);
        let from_node = frames.take_while(|frame| std::future::ready(!frame.is_end)).map(Ok);
        Ok(Tunnel { to_node, from_node: from_node.boxed() })
    }
}

#[tokio::test]
async fn spdy_connections_succeed_and_fail_independently() {
    let (client, server) = tokio::io::duplex(4096);
    let running = spawn(TaskKind::Request, over_spdy::run(server, b"", Echo));
    let mut encoder = testing::Encoder::default();
    let mut sent = Vec::new();
    let mut open = |stream, kind, port: &str, request| {
        let headers = [("streamtype", kind), ("port", port), ("requestid", request)];
        sent.extend(encoder.open(stream, &headers));
    };
    open(1, "error", "80", "0");
    open(3, "data", "80", "0");
    open(5, "data", "81", "1");
    open(7, "error", "81", "1");
    open(9, "data", "0", "2");
    open(11, "nonsense", "80", "2");
    sent.extend(testing::data(3, b"hello", false));
    sent.extend(testing::data(3, b"", true));
    let (read, mut write) = tokio::io::split(client);
    write.write_all(&sent).await.unwrap();
    let mut reader = spdy::Reader::new(read, b"");
    let mut received = testing::Received::default();
    while received.ended.len() < 4 || received.reset.len() < 2 {
        received.record(reader.next().await.unwrap().unwrap());
    }
    let expected = [(3, "hello".into()), (7, "connection refused".into())];
    assert_eq!(received.data, expected.into());
    received.ended.sort_unstable();
    assert_eq!(received.ended, [1, 3, 5, 7]);
    assert_eq!(received.reset, [9, 11]);
    drop((reader, write));
    running.await.unwrap();
}

#[tokio::test]
async fn websocket_channels_start_with_their_port_number() {
    let (client, server) = tokio::io::duplex(4096);
    let running = spawn(TaskKind::Request, async move {
        over_websocket::run(server, b"", false, &[80, CLOSED_PORT], Echo).await;
    });
    let (mut read, mut write) = tokio::io::split(client);
    let hello = [0x82, 0x86, 0, 0, 0, 0, 0, b'h', b'e', b'l', b'l', b'o'];
    write.write_all(&hello).await.unwrap();
    let mut received = std::collections::BTreeMap::<u8, Vec<u8>>::new();
    while received.get(&0).map_or(0, Vec::len) < 7 || received.get(&3).map_or(0, Vec::len) < 20 {
        let mut head = [0; 3];
        read.read_exact(&mut head).await.unwrap();
        let mut data = vec![0; usize::from(head[1]) - 1];
        read.read_exact(&mut data).await.unwrap();
        received.entry(head[2]).or_default().extend(data);
    }
    assert_eq!(received[&0], [&80_u16.to_le_bytes()[..], b"hello"].concat());
    assert_eq!(received[&1], 80_u16.to_le_bytes());
    assert_eq!(received[&2], CLOSED_PORT.to_le_bytes());
    let rejected = [&CLOSED_PORT.to_le_bytes()[..], b"connection refused"].concat();
    assert_eq!(received[&3], rejected);
    write.write_all(&[0x88, 0x80, 0, 0, 0, 0]).await.unwrap();
    let mut rest = Vec::new();
    read.read_to_end(&mut rest).await.unwrap();
    assert_eq!(rest, [0x88, 2, 3, 0xE8]);
    drop((read, write));
    running.await.unwrap();
}

/// A pod that closes its direction at once, and passes on what it receives.
#[derive(Clone)]
struct Sink(mpsc::Sender<Frame>);

impl Dial for Sink {
    async fn dial(&self, _: u16) -> Result<Tunnel, Status> {
        Ok(Tunnel { to_node: self.0.clone(), from_node: Box::pin(futures::stream::empty()) })
    }
}

#[tokio::test]
async fn input_reaches_a_pod_that_has_closed_its_direction() {
    let (to_node, mut received) = mpsc::channel(8);
    let (mut client, server) = tokio::io::duplex(4096);
    let sending = async move {
        client.read_to_end(&mut Vec::new()).await.unwrap();
        client.write_all(&[0x82, 0x82, 0, 0, 0, 0, 0, b'w']).await.unwrap();
    };
    tokio::join!(over_websocket::run(server, b"", false, &[80], Sink(to_node.clone())), sending);

    let (mut client, server) = tokio::io::duplex(4096);
    let sending = async move {
        let mut encoder = testing::Encoder::default();
        for (stream, kind) in [(1, "error"), (3, "data")] {
            let open = encoder.open(stream, &[("streamtype", kind), ("port", "80")]);
            client.write_all(&open).await.unwrap();
        }
        let mut reader = spdy::Reader::new(&mut client, b"");
        let mut seen = testing::Received::default();
        while seen.ended.len() < 2 {
            seen.record(reader.next().await.unwrap().unwrap());
        }
        client.write_all(&testing::data(3, b"s", true)).await.unwrap();
    };
    tokio::join!(over_spdy::run(server, b"", Sink(to_node)), sending);
    for expected in [Frame::data(0, "w"), Frame::data(0, "s"), Frame::end(0)] {
        assert_eq!(received.recv().await, Some(expected));
    }
}
