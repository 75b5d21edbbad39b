//! The task behind a client's tunnel: it opens the streams, and copies between them and the
//! tunnel's channels.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_base::limits::{TUNNEL_CHUNK_BYTES, TUNNEL_CHUNKS};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::{Frame, Tunnel, channel};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::spdy::{self, Disconnected, Event, Reader, Sender, StreamId};

/// How long the server may take to accept the streams.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the client pings the server, which would otherwise close an idle connection. No ping
/// is sent while output is waiting to be read. The server may have closed its socket by then, and a
/// ping would make it discard the remaining output.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The pings of a client have odd IDs.
const PING_ID: u32 = 1;

#[derive(Clone, Copy)]
pub enum Protocol {
    /// The error stream always carries an exit status.
    RemoteCommand,
    /// The error stream is empty, or carries the text of an error.
    PortForward,
}

pub struct Stream {
    pub headers: Vec<(&'static str, String)>,
    /// The channel of the tunnel that is written to this stream.
    pub input: Option<u8>,
    /// The channel of the tunnel that this stream is read into.
    pub output: Option<u8>,
}

type Output = mpsc::Sender<Result<Frame, Status>>;

pub fn start(
    io: impl AsyncRead + AsyncWrite + Send + 'static,
    protocol: Protocol,
    streams: Vec<Stream>,
) -> Tunnel {
    let (to_node, input) = mpsc::channel(TUNNEL_CHUNKS);
    let (output, mut from_node) = mpsc::channel(TUNNEL_CHUNKS);
    spawn(TaskKind::Request, async move {
        let (read, write) = tokio::io::split(io);
        let (sender, queue) = spdy::channel();
        let (accepted, is_accepted) = watch::channel(false);
        let streams: Vec<(StreamId, Stream)> = (1..).step_by(2).zip(streams).collect();
        let receiver = Receiver::new(&streams, &sender, &output, accepted);
        // A write fails if the process ends before it has read its input. Its output and its exit
        // status can still be read then.
        let writing = async {
            let _ =
                tokio::join!(queue.write_to(write), send(&streams, &sender, input, &is_accepted));
            pending().await
        };
        let last = tokio::select! {
            last = receiver.run(Reader::new(read, b""), protocol) => last,
            error = expect_replies(is_accepted.clone()) => error.map(|never| match never {}),
            () = output.closed() => return,
            () = writing => return,
        };
        if let Some(last) = last.transpose() {
            let _ = output.send(last).await;
        }
    });
    let from_node = futures::stream::poll_fn(move |context| from_node.poll_recv(context));
    Tunnel { to_node, from_node: from_node.boxed() }
}

/// Fails if the server does not accept the streams in time.
async fn expect_replies(mut is_accepted: watch::Receiver<bool>) -> Result<Infallible, Status> {
    if timeout(REPLY_TIMEOUT, is_accepted.wait_for(|is_accepted| *is_accepted)).await.is_err() {
        return Err(failure(format!("the server accepted no streams within {REPLY_TIMEOUT:?}")));
    }
    pending().await
}

/// Opens the streams, and writes the tunnel's input to them.
async fn send(
    streams: &[(StreamId, Stream)],
    sender: &Sender,
    mut input: mpsc::Receiver<Frame>,
    is_accepted: &watch::Receiver<bool>,
) -> Result<(), Disconnected> {
    for (id, stream) in streams {
        sender.open(*id, stream.headers.clone()).await?;
    }
    // `spdystream` discards the data of a stream that it has not accepted yet.
    is_accepted.clone().wait_for(|is_accepted| *is_accepted).await.map_err(|_| Disconnected)?;
    let mut open: Vec<_> =
        streams.iter().filter_map(|(id, stream)| Some((*id, stream.input?))).collect();
    while let Some(mut frame) = input.recv().await {
        let Some(idx) = open.iter().position(|(_, channel)| *channel == frame.channel) else {
            continue;
        };
        while !frame.data.is_empty() {
            sender.data(open[idx].0, next_chunk(&mut frame.data)).await?;
        }
        if frame.is_end {
            sender.finish(open.remove(idx).0).await?;
        }
    }
    for (id, _) in open {
        sender.finish(id).await?;
    }
    Ok(())
}

/// Reads the server's frames into the tunnel.
struct Receiver<'a> {
    streams: &'a [(StreamId, Stream)],
    sender: &'a Sender,
    output: &'a Output,
    accepted: watch::Sender<bool>,
    /// The streams that the server has not accepted yet.
    unanswered: BTreeSet<StreamId>,
    /// The streams on which more output can arrive.
    unfinished: BTreeSet<StreamId>,
    /// The content of the error stream, up to `TUNNEL_CHUNK_BYTES`.
    error: Vec<u8>,
}

impl<'a> Receiver<'a> {
    fn new(
        streams: &'a [(StreamId, Stream)],
        sender: &'a Sender,
        output: &'a Output,
        accepted: watch::Sender<bool>,
    ) -> Self {
        let unanswered = streams.iter().map(|(id, _)| *id).collect();
        let unfinished =
            streams.iter().filter_map(|(id, stream)| stream.output.map(|_| *id)).collect();
        Self { streams, sender, output, accepted, unanswered, unfinished, error: Vec::new() }
    }

    /// Reads until all output has ended, and returns the tunnel's last item.
    async fn run(
        mut self,
        reader: Reader<impl AsyncRead + Unpin>,
        protocol: Protocol,
    ) -> Result<Option<Frame>, Status> {
        let result = self.read(reader).await;
        match protocol {
            Protocol::PortForward if self.error.is_empty() => result.map(|()| None),
            Protocol::PortForward => Err(failure(String::from_utf8_lossy(&self.error))),
            // A complete status counts even if the connection was reset right after it.
            Protocol::RemoteCommand if is_json_object(&self.error) => {
                Ok(Some(Frame::data(channel::ERROR, self.error)))
            }
            Protocol::RemoteCommand => {
                result.and(Err(failure("the server ended the streams without an exit status")))
            }
        }
    }

    async fn read(&mut self, mut reader: Reader<impl AsyncRead + Unpin>) -> Result<(), Status> {
        while !self.unfinished.is_empty() {
            let Ok(event) = timeout(PING_INTERVAL, reader.next()).await else {
                self.sender.ping(PING_ID);
                continue;
            };
            let event = event
                .map_err(|error| failure(format!("failed to read the streams: {error}")))?
                .ok_or_else(|| failure("the connection was closed before all streams had ended"))?;
            match event {
                Event::Reply(stream) => self.accept(stream),
                Event::Data { stream, data, is_last } => {
                    self.accept(stream);
                    self.forward(stream, data).await?;
                    if is_last {
                        self.unfinished.remove(&stream);
                    }
                }
                Event::Reset(stream) if self.unanswered.contains(&stream) => {
                    return Err(failure("the server refused a stream"));
                }
                // Kubernetes' servers end their streams by resetting them.
                Event::Reset(stream) => drop(self.unfinished.remove(&stream)),
                // An odd ID is the reply to a ping of ours.
                Event::Ping(id) if id % 2 == 0 => self.sender.ping(id),
                Event::Ping(_) | Event::Open { .. } | Event::GoAway => {}
            }
        }
        Ok(())
    }

    fn accept(&mut self, stream: StreamId) {
        if self.unanswered.remove(&stream) && self.unanswered.is_empty() {
            self.accepted.send_replace(true);
        }
    }

    async fn forward(&mut self, id: StreamId, mut data: Bytes) -> Result<(), Status> {
        let stream = self.streams.iter().find(|(other, _)| *other == id);
        match stream.and_then(|(_, stream)| stream.output) {
            None => {}
            Some(channel::ERROR) if self.error.len() + data.len() > TUNNEL_CHUNK_BYTES => {
                return Err(failure("the server's error message is too long"));
            }
            Some(channel::ERROR) => self.error.extend_from_slice(&data),
            Some(channel) => {
                while !data.is_empty() {
                    // If this fails, the tunnel was dropped, which ends the task.
                    let _ = self.output.send(Ok(Frame::data(channel, next_chunk(&mut data)))).await;
                }
            }
        }
        Ok(())
    }
}

fn next_chunk(data: &mut Bytes) -> Bytes {
    data.split_to(data.len().min(TUNNEL_CHUNK_BYTES))
}

fn is_json_object(bytes: &[u8]) -> bool {
    serde_json::from_slice(bytes).is_ok_and(|value: serde_json::Value| value.is_object())
}

fn failure(message: impl Into<String>) -> Status {
    Status::new(Reason::InternalError, message)
}
