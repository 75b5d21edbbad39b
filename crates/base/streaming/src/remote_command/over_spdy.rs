//! exec and attach over SPDY. The client opens one stream for each channel, and a header names the
//! channel.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::status::Status;
use kontiki_base::tunnel::{Frame, Tunnel, channel};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{Dialect, STREAM_CREATION_TIMEOUT, encode_exit_status, encode_tunnel_error};
use crate::resize::ResizeDecoder;
use crate::spdy::{self, Disconnected, Event, Reader, Sender, StreamId, reset};

/// The stream of each channel, or 0 if the client has not opened one.
type Streams = [StreamId; 5];

/// Copies bytes in both directions until the process ends or the client disconnects.
pub async fn run(
    io: impl AsyncRead + AsyncWrite + Send + Unpin,
    buffered: &[u8],
    dialect: Dialect,
    tunnel: Tunnel,
) {
    let (read, write) = tokio::io::split(io);
    let (sender, queue) = spdy::channel();
    let (opened, streams) = watch::channel(Streams::default());
    let reader = Reader::new(read, buffered);
    let inbound = from_client(reader, dialect, tunnel.to_node, sender.clone(), opened);
    let mut from_node = tunnel.from_node;
    let outbound = async move {
        let Some(streams) = wait_for_streams(dialect, streams).await else {
            return tracing::debug!("timed out waiting for a SPDY client to open its streams");
        };
        // Keep the tunnel after its output has ended, so that the client's connection still counts
        // against the limit of tunnels.
        let sent = to_client(sender, dialect, &mut from_node, streams).await;
        let _kept = sent.is_ok().then_some(from_node);
        std::future::pending().await
    };
    let session = async move {
        tokio::select! {
            () = inbound => {}
            () = outbound => {}
        }
    };
    queue.write_during(write, session).await;
}

/// For each channel, whether the client has to open a stream.
fn expected(dialect: Dialect) -> [bool; 5] {
    let resize = dialect.tty && dialect.has_resize;
    [dialect.stdin, dialect.stdout, dialect.stderr, true, resize]
}

fn is_complete(dialect: Dialect, streams: &Streams) -> bool {
    expected(dialect)
        .into_iter()
        .zip(streams)
        .all(|(is_expected, stream)| *stream != 0 || !is_expected)
}

fn channel_of(headers: &[(String, String)]) -> Option<u8> {
    let (_, stream_type) = headers.iter().find(|(name, _)| name == "streamtype")?;
    match stream_type.as_str() {
        "stdin" => Some(channel::STDIN),
        "stdout" => Some(channel::STDOUT),
        "stderr" => Some(channel::STDERR),
        "error" => Some(channel::ERROR),
        "resize" => Some(channel::RESIZE),
        _ => None,
    }
}

async fn from_client<R: AsyncRead + Unpin>(
    mut reader: Reader<R>,
    dialect: Dialect,
    to_node: mpsc::Sender<Frame>,
    sender: Sender,
    opened: watch::Sender<Streams>,
) {
    let mut resizes = ResizeDecoder::default();
    let is_stream =
        |channel_id: u8, stream: StreamId| opened.borrow()[usize::from(channel_id)] == stream;
    while let Some(event) = reader.next_or_log().await {
        match event {
            Event::Open { stream, headers } => {
                let channel_id = channel_of(&headers).map(usize::from).filter(|channel_id| {
                    expected(dialect)[*channel_id] && opened.borrow()[*channel_id] == 0
                });
                let result = match channel_id {
                    Some(_) => sender.reply(stream).await,
                    None => sender.reset(stream, reset::REFUSED_STREAM).await,
                };
                if result.is_err() {
                    return;
                }
                if let Some(channel_id) = channel_id {
                    opened.send_modify(|streams| streams[channel_id] = stream);
                }
            }
            Event::Data { stream, data, is_last } if is_stream(channel::STDIN, stream) => {
                // If this fails, the process has ended. `to_client` reports that.
                if !data.is_empty() {
                    let _ = to_node.send(Frame::data(channel::STDIN, data)).await;
                }
                if is_last {
                    let _ = to_node.send(Frame::end(channel::STDIN)).await;
                }
            }
            Event::Data { stream, data, .. } if is_stream(channel::RESIZE, stream) => {
                if let Some(size) = resizes.push(&data) {
                    let _ = to_node.send(Frame::data(channel::RESIZE, size)).await;
                }
            }
            Event::Reset(stream) if is_stream(channel::STDIN, stream) => {
                let _ = to_node.send(Frame::end(channel::STDIN)).await;
            }
            Event::Ping(id) => sender.ping(id),
            Event::Data { .. } | Event::Reply(_) | Event::Reset(_) | Event::GoAway => {}
        }
    }
}

async fn wait_for_streams(
    dialect: Dialect,
    mut opened: watch::Receiver<Streams>,
) -> Option<Streams> {
    let complete = opened.wait_for(|streams| is_complete(dialect, streams));
    Some(*timeout(STREAM_CREATION_TIMEOUT, complete).await.ok()?.ok()?)
}

async fn to_client(
    sender: Sender,
    dialect: Dialect,
    from_node: &mut BoxStream<'static, Result<Frame, Status>>,
    streams: Streams,
) -> Result<(), Disconnected> {
    while let Some(result) = from_node.next().await {
        let (channel_id, data) = match result {
            Ok(frame) => (frame.channel, frame.data),
            Err(status) => (channel::ERROR, encode_tunnel_error(&status)),
        };
        let data = match channel_id {
            channel::ERROR => encode_exit_status(dialect, data),
            channel::STDOUT | channel::STDERR => Some(data),
            _ => None,
        };
        let stream = streams.get(usize::from(channel_id)).copied().unwrap_or(0);
        if let Some(data) = data.filter(|data| !data.is_empty() && stream != 0) {
            sender.data(stream, data).await?;
        }
    }
    for stream in streams.into_iter().filter(|stream| *stream != 0) {
        sender.finish(stream).await?;
    }
    sender.go_away(streams.into_iter().max().unwrap_or(0)).await
}
