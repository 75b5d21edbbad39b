//! Port-forward over SPDY. For each connection, the client opens an error stream and a data stream,
//! which have the same `requestid` header.

use std::collections::HashMap;

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_base::limits::TUNNEL_CHUNKS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::{Frame, Tunnel};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::Dial;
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
        let result = match pod.dial(port).await {
            Ok(tunnel) => self.copy(tunnel, from_client).await,
            Err(status) => self.fail(status.message).await,
        };
        if result.is_ok() && self.sender.finish(self.data).await.is_ok() {
            // If this fails, the client has disconnected.
            let _ = self.sender.finish(self.error).await;
        }
    }

    async fn fail(&self, message: String) -> Result<(), Disconnected> {
        self.sender.data(self.error, Bytes::from(message)).await
    }

    /// Copies bytes in both directions until the pod closes the connection or the client
    /// disconnects.
    async fn copy(
        &self,
        tunnel: Tunnel,
        mut from_client: mpsc::Receiver<Frame>,
    ) -> Result<(), Disconnected> {
        let (to_node, mut from_node) = (tunnel.to_node, tunnel.from_node);
        let inbound = async {
            while let Some(frame) = from_client.recv().await {
                // If this fails, `outbound` notices that the pod has closed the connection.
                let _ = to_node.send(frame).await;
            }
        };
        let outbound = async {
            while let Some(frame_result) = from_node.next().await {
                match frame_result {
                    Ok(frame) if frame.data.is_empty() => {}
                    Ok(frame) => self.sender.data(self.data, frame.data).await?,
                    Err(status) => return self.fail(status.message).await,
                }
            }
            Ok(())
        };
        tokio::select! {
            result = outbound => result,
            () = inbound => Err(Disconnected),
        }
    }
}
