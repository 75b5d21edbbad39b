//! Writes the standard input of a process.
//!
//! Chunks that have arrived in the meantime are written together, because the engine and two more
//! processes forward every write separately.

use std::io::{self, IoSlice};

use bytes::Bytes;
use kontiki_base::limits::TUNNEL_CHUNKS;
use kontiki_runtime::Input;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;

/// Writes everything from the queue, and closes the input when the queue is closed.
pub(super) async fn write(mut queue: mpsc::Receiver<Bytes>, input: Option<Input>) {
    let Some(mut input) = input else {
        return;
    };
    let mut chunks = Vec::with_capacity(TUNNEL_CHUNKS);
    while queue.recv_many(&mut chunks, TUNNEL_CHUNKS).await > 0 {
        if write_all(&mut input, &chunks).await.is_err() {
            return;
        }
        chunks.clear();
    }
    let _ = input.shutdown().await;
}

async fn write_all(input: &mut Input, chunks: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = chunks.iter().map(|chunk| IoSlice::new(chunk)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        let n_bytes = input.write_vectored(rest).await?;
        if n_bytes == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut rest, n_bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn stdin_keeps_its_order_with_partial_writes() {
        let (near, mut far) = tokio::io::duplex(3);
        let (stdin, queue) = mpsc::channel(TUNNEL_CHUNKS);
        for part in ["stand", "a", "rd in", "put"] {
            stdin.send(Bytes::from(part)).await.unwrap();
        }
        drop(stdin);
        let mut read = String::new();
        let writing = write(queue, Some(Box::new(near)));
        let ((), outcome) = tokio::join!(writing, far.read_to_string(&mut read));
        outcome.unwrap();
        assert_eq!(read, "standard input");
    }
}
