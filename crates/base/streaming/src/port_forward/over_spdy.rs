//! Port-forward over SPDY. For each connection, the client opens an error stream and a data stream,
//! which have the same `requestid` header.

use std::collections::HashMap;

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_base::limits::TUNNEL_CHUNKS;
use kontiki_base::status::Status;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::{Frame, Tunnel};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::{Dial, forward_input};
use crate::spdy::{self, Disconnected, Event, Reader, Sender, StreamId, reset};

/// The maximum number of a client's open connections, and of pairs that wait for their second
/// stream.
const MAX_CONNECTIONS: usize = 256;

/// Serves a client until it closes its connection.
pub async fn run<D: Dial>(io: impl AsyncRead + AsyncWrite + Send + Unpin, buffered: &[u8], pod: D) {
    let (read, write) = tokio::io::split(io);
    let (sender, queue) = spdy::channel();
    let session = Session { pod, sender, pairs: HashMap::new(), open: HashMap::new() };
    // The connections end by themselves after the session, because their queues are closed.
    let session = session.run(Reader::new(read, buffered));
    queue.write_during(write, session).await;
}

/// The streams that the client has opened so far for one connection.
#[derive(Default)]
struct StreamPair {
    error: Option<StreamId>,
    data: Option<(StreamId, u16)>,
}

struct Session<D> {
    pod: D,
    sender: Sender,
    pairs: HashMap<String, StreamPair>,
    /// The queue for the bytes of each data stream.
    open: HashMap<StreamId, mpsc::Sender<Frame>>,
}

impl<D: Dial> Session<D> {
    async fn run<R: AsyncRead + Unpin>(mut self, mut reader: Reader<R>) {
        while let Some(event) = reader.next_or_log().await {
            if self.handle_event(event).await.is_err() {
                return;
            }
        }
    }

    async fn handle_event(&mut self, event: Event) -> Result<(), Disconnected> {
        match event {
            Event::Open { stream, headers } => self.handle_open(stream, &headers).await?,
            Event::Data { stream, data, is_last } => {
                let Some(queue) = self.open.get(&stream) else {
                    return Ok(());
                };
                let is_closed = !data.is_empty() && queue.send(Frame::data(0, data)).await.is_err();
                if is_last && !is_closed {
                    let _ = queue.send(Frame::end(0)).await;
                }
                if is_closed {
                    self.open.remove(&stream);
                }
            }
            Event::Reset(stream) => {
                self.open.remove(&stream);
                self.pairs.retain(|_, pair| {
                    pair.error != Some(stream) && pair.data.is_none_or(|(data, _)| data != stream)
                });
            }
            Event::Ping(id) => self.sender.ping(id),
            Event::Reply(_) | Event::GoAway => {}
        }
        Ok(())
    }

    async fn handle_open(
        &mut self,
        stream: StreamId,
        headers: &[(String, String)],
    ) -> Result<(), Disconnected> {
        let header = |name: &str| {
            headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
        };
        let kind = header("streamtype").filter(|kind| matches!(*kind, "error" | "data"));
        let port =
            header("port").and_then(|port| port.parse::<u16>().ok()).filter(|port| *port > 0);
        self.open.retain(|_, queue| !queue.is_closed());
        let is_below_limit =
            self.open.len() < MAX_CONNECTIONS && self.pairs.len() < MAX_CONNECTIONS;
        let (Some(kind), Some(port), true) = (kind, port, is_below_limit) else {
            return self.sender.reset(stream, reset::REFUSED_STREAM).await;
        };
        // Old clients send no request id. They open the error stream first, and the data stream
        // immediately after it.
        let request = match (header("requestid").filter(|id| !id.is_empty()), kind) {
            (Some(id), _) => id.to_owned(),
            (None, "error") => stream.to_string(),
            (None, _) => stream.wrapping_sub(2).to_string(),
        };
        let pair = self.pairs.entry(request.clone()).or_default();
        let is_duplicate = match kind {
            "error" => pair.error.replace(stream).is_some(),
            _ => pair.data.replace((stream, port)).is_some(),
        };
        if is_duplicate {
            self.pairs.remove(&request);
            return self.sender.reset(stream, reset::REFUSED_STREAM).await;
        }
        self.sender.reply(stream).await?;
        if let StreamPair { error: Some(error), data: Some((data, port)) } = *pair {
            self.pairs.remove(&request);
            let (queue, from_client) = mpsc::channel(TUNNEL_CHUNKS);
            self.open.insert(data, queue);
            let connection = Connection { error, data, sender: self.sender.clone() };
            let pod = self.pod.clone();
            spawn(TaskKind::Request, connection.run(pod, port, from_client));
        }
        Ok(())
    }
}

/// One connection to a port.
struct Connection {
    error: StreamId,
    data: StreamId,
    sender: Sender,
}

impl Connection {
    async fn run(self, pod: impl Dial, port: u16, from_client: mpsc::Receiver<Frame>) {
        let Tunnel { to_node, mut from_node } = match pod.dial(port).await {
            Ok(tunnel) => tunnel,
            Err(status) => {
                // If this fails, the client has disconnected.
                let _ = self.finish(Some(status)).await;
                return;
            }
        };
        let outbound = async move {
            let failure = loop {
                match from_node.next().await {
                    Some(Ok(frame)) if frame.data.is_empty() => {}
                    Some(Ok(frame)) => self.sender.data(self.data, frame.data).await?,
                    Some(Err(status)) => break Some(status),
                    None => break None,
                }
            };
            // Keep the tunnel's output, so that the tunnel still counts against the limit of
            // tunnels while it carries input.
            self.finish(failure).await.map(|()| from_node)
        };
        forward_input(from_client, to_node, outbound).await;
    }

    /// Closes the direction to the client.
    async fn finish(&self, failure: Option<Status>) -> Result<(), Disconnected> {
        if let Some(status) = failure {
            self.sender.data(self.error, Bytes::from(status.message)).await?;
        }
        self.sender.finish(self.data).await?;
        self.sender.finish(self.error).await
    }
}
