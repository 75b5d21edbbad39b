//! Turns what a blocking function writes into the content of a file.

use std::io::{self, Write};

use anyhow::Result;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::mpsc;

use crate::Content;

/// How many writes are buffered between the function and the reader of the content.
const QUEUED_CHUNKS: usize = 4;

/// Its writes fail once the content has been dropped.
pub struct Writer(mpsc::Sender<Bytes>);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        // The channel's error only says that the content has been dropped.
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `write` on a thread of its own. The content ends with its error, or with an empty chunk.
pub fn written_by(write: impl FnOnce(Writer) -> Result<()> + Send + 'static) -> Content {
    let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS);
    let writing = tokio::task::spawn_blocking(move || write(Writer(sender)));
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    // The channel also closes after a failure, so the end only counts with the thread's result.
    let end = stream::once(async move { writing.await?.map(|()| Bytes::new()) });
    chunks.chain(end).boxed()
}
