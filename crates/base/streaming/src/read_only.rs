//! A WebSocket on which the client only reads, for watches and followed logs (upstream's
//! `wsstream`).

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::DRAIN_TIMEOUT;
use crate::websocket::{Event, Reader, Writer, code};

/// A client of a resumable stream that does not read for this long is treated as disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// What happens to a client that reads slowly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The client may be disconnected, because it can resume where it stopped. Watches use this.
    Resumable,
    /// The client receives every byte. Logs use this.
    Complete,
}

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
    delivery: Delivery,
) {
    let limit = match delivery {
        Delivery::Resumable => STALL_TIMEOUT,
        Delivery::Complete => DRAIN_TIMEOUT,
    };
    let (read, write) = tokio::io::split(io);
    let mut reader = Reader::new(read, buffered);
    let mut writer = Writer::new(write);
    let is_client_reading = loop {
        let written = tokio::select! {
            event = reader.next() => match event {
                Ok(Some(Event::Ping(data))) => try_write(limit, writer.pong(&data)).await,
                // Messages from the client are ignored.
                Ok(Some(Event::Chunk(_))) => true,
                Ok(Some(Event::Close) | None) => break false,
                Err(error) => {
                    tracing::debug!(%error, "failed to read from a WebSocket client");
                    try_write(limit, writer.close(code::PROTOCOL)).await;
                    writer.shutdown().await;
                    return;
                }
            },
            message = messages.next() => match message {
                Some(Message::Text(text)) => try_write(limit, writer.text(&[&text])).await,
                Some(Message::Binary(bytes)) => try_write(limit, writer.binary(&[&bytes])).await,
                None => break true,
            },
        };
        if !written {
            return;
        }
    };
    try_write(limit, writer.close(code::NORMAL)).await;
    writer.shutdown().await;
    if is_client_reading && delivery == Delivery::Complete {
        // Wait for the client to close the connection first. The module `duplex` explains why.
        let closed =
            async { while let Ok(Some(Event::Ping(_) | Event::Chunk(_))) = reader.next().await {} };
        let _ = timeout(limit, closed).await;
    }
}

/// Returns whether a write succeeded within `limit`.
async fn try_write(limit: Duration, write: impl Future<Output = std::io::Result<()>>) -> bool {
    matches!(timeout(limit, write).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn paused_client_gets_a_whole_log() {
        let (near, mut far) = tokio::io::duplex(8);
        let log = futures::stream::iter([Message::Binary(vec![7; 100].into())]).boxed();
        let client = async move {
            tokio::time::sleep(STALL_TIMEOUT * 10).await;
            assert_eq!(far.read_to_end(&mut Vec::new()).await.unwrap(), 2 + 100 + 4);
            far.write_all(&[0x88, 0x80, 0, 0, 0, 0]).await.unwrap();
        };
        tokio::join!(run(near, b"", log, Delivery::Complete), client);
    }

    #[tokio::test]
    async fn messages_are_framed_and_followed_by_a_close() {
        let (near, mut far) = tokio::io::duplex(4096);
        let messages = [Message::Text("a".into()), Message::Binary(Bytes::from_static(&[7]))];
        run(near, b"", futures::stream::iter(messages).boxed(), Delivery::Resumable).await;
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
        run(near, b"", futures::stream::pending().boxed(), Delivery::Complete).await;
        let mut read = Vec::new();
        far.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, [0x8A, 1, 9, 0x88, 2, 0x03, 0xE8]);
    }
}
