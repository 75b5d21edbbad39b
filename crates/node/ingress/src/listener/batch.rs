//! Collects the frames of an HTTP/2 connection into one write. h2 flushes after each frame with
//! data, which would cost a TLS record and a system call for each response and each 16 KiB.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::ClientIo;
use super::handshake::WRITE_BYTES;

/// An idle connection frees a buffer that is larger than this.
const MAX_IDLE_BYTES: usize = 16 * 1024;

/// A stream that ignores flushes. h2 owns one handle, and the connection's task calls `poll_send`
/// on another, so the lock is never contended.
#[derive(Clone)]
pub struct Batch(Arc<Mutex<Buffered>>);

struct Buffered {
    io: ClientIo,
    buffer: Vec<u8>,
    n_written: usize,
}

impl Batch {
    pub(super) fn new(io: ClientIo) -> Self {
        Self(Arc::new(Mutex::new(Buffered { io, buffer: Vec::new(), n_written: 0 })))
    }

    /// Writes and flushes all that has been collected.
    pub fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_send(cx)
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().buffer.is_empty()
    }

    pub fn shrink(&self) {
        let mut buffered = self.0.lock();
        if buffered.buffer.is_empty() && buffered.buffer.capacity() > MAX_IDLE_BYTES {
            buffered.buffer = Vec::new();
        }
    }
}

impl Buffered {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.n_written < self.buffer.len() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.buffer[self.n_written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n_bytes => self.n_written += n_bytes,
            }
        }
        self.buffer.clear();
        self.n_written = 0;
        Pin::new(&mut self.io).poll_flush(cx)
    }
}

impl AsyncRead for Batch {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Batch {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.0.lock();
        let n_bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
        if buffered.buffer.len() + n_bytes > WRITE_BYTES {
            ready!(buffered.poll_send(cx))?;
        }
        for buf in bufs {
            buffered.buffer.extend_from_slice(buf);
        }
        Poll::Ready(Ok(n_bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.0.lock();
        ready!(buffered.poll_send(cx))?;
        Pin::new(&mut buffered.io).poll_shutdown(cx)
    }
}
