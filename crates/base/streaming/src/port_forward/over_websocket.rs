//! Port-forward over the channels of a WebSocket: the n-th port uses channel 2n for data and 2n+1
//! for errors. The first message of each channel contains the port's number.

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_base::limits::TUNNEL_CHUNKS;
use kontiki_base::tunnel::Frame;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

use super::{Dial, forward_input};
use crate::duplex::run_duplex;
use crate::websocket::channels::{self, ChannelEvent};
use crate::websocket::{ChannelReader, ControlFrame, Reader, Writer, code};

/// A channel number and the data to send on it.
type ChannelMessage = (u8, Bytes);

/// Serves a client until it disconnects, or until the connections to all ports have ended.
pub async fn run<D: Dial>(
    io: impl AsyncRead + AsyncWrite + Send + Unpin,
    buffered: &[u8],
    is_base64: bool,
    ports: &[u16],
    pod: D,
) {
    let (read, write) = tokio::io::split(io);
    let (control_tx, control_rx) = mpsc::channel(1);
    let (message_tx, message_rx) = mpsc::channel(TUNNEL_CHUNKS);
    let mut queues = Vec::new();
    let mut connections = Vec::new();
    for (idx, port) in ports.iter().enumerate() {
        let (queue, from_client) = mpsc::channel(TUNNEL_CHUNKS);
        queues.push(queue);
        // There are fewer ports than half the channels.
        let data = 2 * idx as u8;
        let messages = message_tx.clone();
        connections.push(connection(pod.clone(), *port, data, messages, from_client));
    }
    drop(message_tx);
    let incoming = ChannelReader::new(Reader::new(read, buffered), is_base64);
    let inbound = from_client(incoming, queues, control_tx);
    let outbound = to_client(Writer::new(write), is_base64, message_rx, control_rx);
    let connections = futures::future::join_all(connections);
    tokio::join!(run_duplex(inbound, outbound), connections);
}

async fn from_client<R: AsyncRead + Unpin>(
    mut incoming: ChannelReader<R>,
    queues: Vec<mpsc::Sender<Frame>>,
    control_tx: mpsc::Sender<ControlFrame>,
) {
    let close = loop {
        match incoming.next(&control_tx).await {
            Ok(ChannelEvent::Data(channel, data)) if channel % 2 == 0 => {
                if let Some(queue) = queues.get(usize::from(channel / 2)) {
                    // If this fails, the connection to the port has ended.
                    let _ = queue.send(Frame::data(0, data)).await;
                }
            }
            Ok(_) => {}
            Err(code) => break code,
        }
    };
    drop(queues);
    let _ = control_tx.send(ControlFrame::Close(close)).await;
}

async fn to_client<W: AsyncWrite + Unpin>(
    mut writer: Writer<W>,
    is_base64: bool,
    mut message_rx: mpsc::Receiver<ChannelMessage>,
    mut control_rx: mpsc::Receiver<ControlFrame>,
) {
    loop {
        let is_open = tokio::select! {
            biased;
            control = control_rx.recv() => writer.send_control(control).await,
            message = message_rx.recv() => match message {
                Some((channel, data)) => {
                    channels::write(&mut writer, is_base64, channel, &data).await.map(|()| true)
                }
                None => writer.close(code::NORMAL).await.map(|()| false),
            },
        };
        if !matches!(is_open, Ok(true)) {
            break;
        }
    }
    writer.shutdown().await;
}

/// Serves one port until the client disconnects.
async fn connection(
    pod: impl Dial,
    port: u16,
    data: u8,
    message_tx: mpsc::Sender<ChannelMessage>,
    from_client: mpsc::Receiver<Frame>,
) {
    let error = data + 1;
    for channel in [data, error] {
        let port_bytes = Bytes::copy_from_slice(&port.to_le_bytes());
        // If this fails, the client has closed the WebSocket. Continue anyway, because the client
        // may have sent data before closing.
        let _ = message_tx.send((channel, port_bytes)).await;
    }
    let (to_node, mut from_node) = match pod.dial(port).await {
        Ok(tunnel) => (tunnel.to_node, tunnel.from_node),
        Err(status) => {
            let _ = message_tx.send((error, status.message.into())).await;
            return;
        }
    };
    let outbound = async move {
        while let Some(frame) = from_node.next().await {
            let message = match frame {
                Ok(frame) if frame.data.is_empty() => continue,
                Ok(frame) => (data, frame.data),
                Err(status) => (error, status.message.into()),
            };
            message_tx.send(message).await.ok()?;
        }
        // Keep the tunnel's output, so that the tunnel still counts against the limit of tunnels
        // while it carries input.
        Some(from_node)
    };
    forward_input(from_client, to_node, outbound).await;
}
