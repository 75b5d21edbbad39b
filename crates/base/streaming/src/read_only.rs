//! A WebSocket on which the client only reads, for watches and followed logs (upstream's
//! `wsstream`).

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::websocket::{Event, Reader, Writer, code};

/// A client that does not read for this long is treated as disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Eq)]
pub enum Message {
    Text(Bytes),
    Binary(Bytes),
}

/// Sends messages until the stream ends, the client closes the connection, or a write stalls.
pub async fn run(
    io: impl AsyncRead + AsyncWrite + Send + Unpin,
    buffered: &[u8],
    mut messages: BoxStream<'static, Message>,
) {
    let (read, write) = tokio::io::split(io);
    let (mut reader, mut writer) = (Reader::new(read, buffered), Writer::new(write));
    loop {
        let written = tokio::select! {
            event = reader.next() => match event {
                Ok(Some(Event::Ping(data))) => try_write(writer.pong(&data)).await,
                // Messages from the client are ignored.
                Ok(Some(Event::Chunk(_))) => true,
                Ok(Some(Event::Close) | None) => break,
                Err(error) => {
                    tracing::debug!(%error, "failed to read from a WebSocket client");
                    try_write(writer.close(code::PROTOCOL)).await;
                    writer.shutdown().await;
                    return;
                }
            },
            message = messages.next() => match message {
                Some(Message::Text(text)) => try_write(writer.text(&[&text])).await,
                Some(Message::Binary(bytes)) => try_write(writer.binary(&[&bytes])).await,
                None => break,
            },
        };
        if !written {
            return;
        }
    }
    try_write(writer.close(code::NORMAL)).await;
    writer.shutdown().await;
}

/// Runs a write under `STALL_TIMEOUT`, and returns whether it succeeded.
async fn try_write(write: impl Future<Output = std::io::Result<()>>) -> bool {
    matches!(timeout(STALL_TIMEOUT, write).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn messages_are_framed_and_followed_by_a_close() {
        let (near, mut far) = tokio::io::duplex(4096);
        let messages = [Message::Text("a".into()), Message::Binary(Bytes::from_static(&[7]))];
        run(near, b"", futures::stream::iter(messages).boxed()).await;
        let mut read = Vec::new();
        far.read_to_end(&mut read).await.unwrap();
        let frames: &[u8] = &[0x81, 1, b'a', 0x82, 1, 7, 0x88, 2, 0x03, 0xE8];
        assert_eq!(read, frames);
    }

    #[tokio::test]
    async fn client_close_ends_an_endless_stream() {
        let (near, mut far) = tokio::io::duplex(4096);
        // A masked ping, then a close.
        let sent = [0x89, 0x81, 0, 0, 0, 0, 9, 0x88, 0x80, 0, 0, 0, 0];
        far.write_all(&sent).await.unwrap();
        run(near, b"", futures::stream::pending().boxed()).await;
        let mut read = Vec::new();
        far.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, [0x8A, 1, 9, 0x88, 2, 0x03, 0xE8]);
    }
}
