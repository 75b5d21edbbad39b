//! Adapts a blocking function that writes to an `io::Write` into a [`Content`] stream.

use std::io::{self, Write};

use anyhow::Result;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use tokio::sync::mpsc;

use crate::Content;

/// How many writes are buffered between the function and the reader of the content.
const QUEUED_CHUNKS: usize = 4;

/// The writer that [`written_by`] passes to its function. Writes fail once the content stream has
/// been dropped.
pub struct Writer(mpsc::Sender<Bytes>);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        // The channel's error is discarded, because it can only mean that the stream was dropped.
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `write` on a blocking thread, and streams what it writes. The stream ends with the error of
/// `write`, or with an empty chunk after a success.
pub fn written_by(write: impl FnOnce(Writer) -> Result<()> + Send + 'static) -> Content {
    let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS);
    let writing = tokio::task::spawn_blocking(move || write(Writer(sender)));
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    // The channel closes after a failure too, so only the thread's result tells whether the content
    // is complete.
    let end = stream::once(async move { writing.await?.map(|()| Bytes::new()) });
    chunks.chain(end).boxed()
}
