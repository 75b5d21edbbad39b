//! exec and attach over the channels of a WebSocket.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::status::Status;
use kontiki_base::tunnel::{Frame, Tunnel, channel};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::{Dialect, encode_exit_status, encode_tunnel_error};
use crate::duplex::run_duplex;
use crate::resize::ResizeDecoder;
use crate::websocket::channels::{self, ChannelEvent};
use crate::websocket::{ChannelReader, ControlFrame, Reader, Writer, code};

/// Clients of protocol v5 get an unsolicited pong (RFC 6455, 5.5.3) at this interval, and after
/// each `PONG_BYTES` of output.
///
/// kubectl gives up when it has read no pong for a minute, and replies to its pings can take
/// longer. A ping waits behind input that the process has not read, and the reply waits behind
/// output that the user has not read.
const PONG_INTERVAL: Duration = Duration::from_secs(20);
const PONG_BYTES: usize = 128 << 10;

type Output = BoxStream<'static, Result<Frame, Status>>;

/// Copies bytes in both directions until the process ends or the client disconnects.
pub async fn run(
    io: impl AsyncRead + AsyncWrite + Send + Unpin,
    buffered: &[u8],
    dialect: Dialect,
    tunnel: Tunnel,
) {
    let (read, write) = tokio::io::split(io);
    let (control_tx, control_rx) = mpsc::channel(1);
    let incoming = ChannelReader::new(Reader::new(read, buffered), dialect.is_base64);
    let input = tunnel.to_node.downgrade();
    let is_input_waiting = move || input.upgrade().is_some_and(|queue| queue.capacity() == 0);
    let inbound = from_client(incoming, dialect, tunnel.to_node, control_tx);
    let outbound =
        to_client(Writer::new(write), dialect, tunnel.from_node, control_rx, is_input_waiting);
    run_duplex(inbound, outbound).await;
}

async fn from_client<R: AsyncRead + Unpin>(
    mut incoming: ChannelReader<R>,
    dialect: Dialect,
    to_node: mpsc::Sender<Frame>,
    control_tx: mpsc::Sender<ControlFrame>,
) {
    let mut resizes = ResizeDecoder::default();
    let close = loop {
        let frame = match incoming.next(&control_tx).await {
            Ok(ChannelEvent::Data(channel::STDIN, data)) if dialect.stdin => {
                Frame::data(channel::STDIN, data)
            }
            Ok(ChannelEvent::Data(channel::RESIZE, data)) if dialect.tty => {
                match resizes.push(&data) {
                    Some(size) => Frame::data(channel::RESIZE, size),
                    None => continue,
                }
            }
            Ok(ChannelEvent::Closed(channel::STDIN)) if dialect.has_close => {
                Frame::end(channel::STDIN)
            }
            // Like upstream, ignore data on channels that were not requested.
            Ok(_) => continue,
            Err(code) => break code,
        };
        // If this fails, the process has ended. `to_client` reports that.
        let _ = to_node.send(frame).await;
    };
    drop(to_node);
    let _ = control_tx.send(ControlFrame::Close(close)).await;
}

/// Sends the command's output to the client. Returns the tunnel unless a write has failed. The
/// caller keeps the tunnel, so that the connection counts against the limit of tunnels until the
/// client closes it.
async fn to_client<W: AsyncWrite + Unpin>(
    mut writer: Writer<W>,
    dialect: Dialect,
    mut from_node: Output,
    control_rx: mpsc::Receiver<ControlFrame>,
    is_input_waiting: impl Fn() -> bool,
) -> Option<Output> {
    let written =
        write_output(&mut writer, dialect, &mut from_node, control_rx, is_input_waiting).await;
    if let Err(error) = &written {
        tracing::debug!(%error, "failed to write to a WebSocket client");
    }
    writer.shutdown().await;
    written.is_ok().then_some(from_node)
}

async fn write_output<W: AsyncWrite + Unpin>(
    writer: &mut Writer<W>,
    dialect: Dialect,
    from_node: &mut Output,
    mut control_rx: mpsc::Receiver<ControlFrame>,
    is_input_waiting: impl Fn() -> bool,
) -> std::io::Result<()> {
    // An empty message tells the client that its streams are ready.
    let lowest = match dialect {
        Dialect { stdout: true, .. } => channel::STDOUT,
        Dialect { stderr: true, .. } => channel::STDERR,
        _ => channel::ERROR,
    };
    channels::write(writer, dialect.is_base64, lowest, &[]).await?;
    let needs_pongs = dialect.has_close;
    let mut pongs = interval_at(Instant::now() + PONG_INTERVAL, PONG_INTERVAL);
    pongs.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut bytes_since_pong = 0;
    loop {
        let output = tokio::select! {
            biased;
            control = control_rx.recv() => if writer.send_control(control).await? { continue } else { return Ok(()) },
            _ = pongs.tick(), if needs_pongs => {
                if is_input_waiting() {
                    writer.pong(&[]).await?;
                }
                continue;
            }
            output = from_node.next() => output,
        };
        let (channel_id, data) = match output {
            None => return writer.close(code::NORMAL).await,
            Some(Ok(frame)) => (frame.channel, frame.data),
            Some(Err(status)) => (channel::ERROR, encode_tunnel_error(&status)),
        };
        let payload = match channel_id {
            channel::STDOUT => dialect.stdout.then_some(data),
            channel::STDERR => dialect.stderr.then_some(data),
            channel::ERROR => encode_exit_status(dialect, data),
            _ => None,
        };
        if let Some(data) = payload.filter(|data| !data.is_empty()) {
            channels::write(writer, dialect.is_base64, channel_id, &data).await?;
            bytes_since_pong += data.len();
        }
        if needs_pongs && bytes_since_pong >= PONG_BYTES {
            writer.pong(&[]).await?;
            bytes_since_pong = 0;
        }
    }
}
