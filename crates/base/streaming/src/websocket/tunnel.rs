//! Tunnels another protocol through a WebSocket: its byte stream is sent as binary messages.

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;

use super::{ControlFrame, Reader, Writer, code};
use crate::duplex::{discard, run_duplex};

/// The size of the buffer between the WebSocket and the inner protocol, in each direction.
const BUFFER_BYTES: usize = 64 * 1024;

/// Runs `inner_protocol` on the tunneled connection, until it or the WebSocket ends.
pub async fn tunnel<F: Future<Output = ()>>(
    io: impl AsyncRead + AsyncWrite + Send + Unpin,
    buffered: &[u8],
    inner_protocol: impl FnOnce(DuplexStream) -> F,
) {
    let (read, write) = tokio::io::split(io);
    let (inner_io, outer_io) = tokio::io::duplex(BUFFER_BYTES);
    let (outer_read, outer_write) = tokio::io::split(outer_io);
    let (control_tx, control_rx) = mpsc::channel(1);
    let inbound = unwrap_messages(Reader::new(read, buffered), outer_write, control_tx);
    let outbound = wrap_in_messages(Writer::new(write), outer_read, control_rx);
    tokio::join!(run_duplex(inbound, outbound), inner_protocol(inner_io));
}

async fn unwrap_messages<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    mut reader: Reader<R>,
    mut inner: W,
    control_tx: mpsc::Sender<ControlFrame>,
) {
    let close = loop {
        match reader.next_chunk(&control_tx).await {
            Ok(chunk) => {
                // If this fails, the inner protocol has ended. Continue to read until the WebSocket
                // is closed.
                let _ = inner.write_all(&chunk.data).await;
            }
            Err(code) => break code,
        }
    };
    let _ = inner.shutdown().await;
    let _ = control_tx.send(ControlFrame::Close(close)).await;
}

async fn wrap_in_messages<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    mut writer: Writer<W>,
    mut inner: R,
    mut control_rx: mpsc::Receiver<ControlFrame>,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let is_open = tokio::select! {
            biased;
            control = control_rx.recv() => writer.send_control(control).await,
            read = inner.read(&mut buffer) => match read {
                Ok(n_bytes) if n_bytes > 0 => {
                    writer.binary(&[&buffer[..n_bytes]]).await.map(|()| true)
                }
                _ => writer.close(code::NORMAL).await.map(|()| false),
            },
        };
        if !matches!(is_open, Ok(true)) {
            break;
        }
    }
    writer.shutdown().await;
    // Keep reading, because the inner protocol may still be forwarding the client's input.
    let _ = discard(inner).await;
}

#[cfg(test)]
mod tests {
    use kontiki_base::task::{TaskKind, spawn};

    use super::*;

    #[tokio::test]
    async fn tunneled_bytes_ignore_message_boundaries() {
        let (mut client, server) = tokio::io::duplex(64);
        let running = spawn(TaskKind::Request, async move {
            tunnel(server, b"", |mut inner| async move {
                let mut control_rx = [0; 6];
                inner.read_exact(&mut control_rx).await.unwrap();
                inner.write_all(&control_rx).await.unwrap();
            })
            .await;
        });
        for part in ["he", "llo", "!"] {
            let mut frame = vec![0x82, 0x80 | part.len() as u8, 0, 0, 0, 0];
            frame.extend_from_slice(part.as_bytes());
            client.write_all(&frame).await.unwrap();
        }
        let mut received = Vec::new();
        let (mut read, write) = tokio::io::split(client);
        read.read_to_end(&mut received).await.unwrap();
        assert_eq!(received[..8], *b"\x82\x06hello!");
        assert_eq!(received[8..], [0x88, 2, 3, 0xE8]);
        drop((read, write));
        running.await.unwrap();
    }
}
