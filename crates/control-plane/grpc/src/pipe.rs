//! Copies bytes between a local stream and the messages of a call, in both directions. Either
//! direction may end before the other.

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;

/// The size of the data in one message.
const CHUNK_BYTES: usize = 16 * 1024;
/// The capacity of the outgoing queue, in messages.
pub const QUEUE_LEN: usize = 4;
const _: () = assert!(CHUNK_BYTES * QUEUE_LEN <= kontiki_base::limits::GATEWAY_STREAM_BYTES);

/// Copies bytes until both directions have ended. Errors are treated as the end of the stream,
/// because HTTP detects truncated bodies.
pub async fn copy_bidirectional<E>(
    io: DuplexStream,
    incoming: impl Stream<Item = Result<Bytes, E>>,
    outgoing: mpsc::Sender<Bytes>,
) {
    let (mut reader, mut writer) = tokio::io::split(io);
    let inbound = async {
        let mut incoming = std::pin::pin!(incoming);
        while let Some(Ok(bytes)) = incoming.next().await {
            if writer.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = writer.shutdown().await;
    };
    let outbound = async move {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES);
            let read = reader.read_buf(&mut buffer).await;
            if !read.is_ok_and(|n_bytes| n_bytes > 0) {
                return;
            }
            if outgoing.send(buffer.split().freeze()).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(inbound, outbound);
}
