//! exec and attach over the channels of a WebSocket.

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::status::Status;
use kontiki_base::tunnel::{Frame, Tunnel, channel};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::{Dialect, encode_exit_status, encode_tunnel_error};
use crate::resize::ResizeDecoder;
use crate::websocket::channels::{self, ChannelEvent};
use crate::websocket::{ChannelReader, ControlFrame, Reader, Writer, code, run_duplex};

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
    let inbound = from_client(incoming, dialect, tunnel.to_node, control_tx);
    let outbound = to_client(Writer::new(write), dialect, tunnel.from_node, control_rx);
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
    let _ = control_tx.send(ControlFrame::Close(close)).await;
}

async fn to_client<W: AsyncWrite + Unpin>(
    mut writer: Writer<W>,
    dialect: Dialect,
    from_node: BoxStream<'static, Result<Frame, Status>>,
    control_rx: mpsc::Receiver<ControlFrame>,
) {
    if let Err(error) = write_output(&mut writer, dialect, from_node, control_rx).await {
        tracing::debug!(%error, "failed to write to a WebSocket client");
    }
    writer.shutdown().await;
}

async fn write_output<W: AsyncWrite + Unpin>(
    writer: &mut Writer<W>,
    dialect: Dialect,
    mut from_node: BoxStream<'static, Result<Frame, Status>>,
    mut control_rx: mpsc::Receiver<ControlFrame>,
) -> std::io::Result<()> {
    // An empty message tells the client that its streams are ready.
    let lowest = match dialect {
        Dialect { stdout: true, .. } => channel::STDOUT,
        Dialect { stderr: true, .. } => channel::STDERR,
        _ => channel::ERROR,
    };
    channels::write(writer, dialect.is_base64, lowest, &[]).await?;
    loop {
        let output = tokio::select! {
            biased;
            control = control_rx.recv() => if writer.send_control(control).await? { continue } else { return Ok(()) },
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
        }
    }
}
