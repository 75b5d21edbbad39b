//! Combines what the streams of an HTTP/2 connection write at about the same time into a few large TLS records.
//!
//! h2 writes and flushes each data frame separately, and tokio runs the connection's task as soon as one of its streams has
//! something to send. So an event for the hundred watches of a connection would cause a hundred task switches, TLS records and
//! system calls. Here, a flush after new data sends nothing, but schedules the task again, which then runs after all other
//! tasks that are ready now. A flush without new data sends everything. h2 flushes at the end of each turn, so a single frame
//! is not delayed.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size of writes that are combined. h2 combines smaller frames itself, and larger ones are worth a record of their own.
const GATHERED_BYTES: Range<usize> = 256..8 * 1024;
/// Largest amount of buffered data: two TLS records.
const WAITING_BYTES: usize = 32 * 1024;

/// A connection whose writes are gathered.
pub struct Gathered<IO> {
    io: IO,
    /// HTTP/1 only has one answer at a time, which is written immediately.
    is_http2: bool,
    waiting: Vec<u8>,
    /// The number of bytes that have been sent.
    n_sent: usize,
    /// Something was added since the last flush.
    is_new: bool,
}

impl<IO> Gathered<IO> {
    /// Gathers what is written, if it is HTTP/2.
    pub fn new(io: IO, is_http2: bool) -> Self {
        Self {
            io,
            is_http2,
            waiting: Vec::new(),
            n_sent: 0,
            is_new: false,
        }
    }

    /// The connection itself; of HTTP/1, as nothing else is upgraded.
    pub fn into_inner(self) -> IO {
        debug_assert!(self.waiting.is_empty(), "only HTTP/2 has anything waiting");
        self.io
    }
}

impl<IO: AsyncWrite + Unpin> Gathered<IO> {
    /// Sends all that waits.
    fn send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.n_sent < self.waiting.len() {
            let rest = &self.waiting[self.n_sent..];
            let n_bytes = ready!(Pin::new(&mut self.io).poll_write(cx, rest))?;
            if n_bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.n_sent += n_bytes;
        }
        // Most connections are idle most of the time, so free the buffer.
        (self.waiting, self.n_sent) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Gathered<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Gathered<IO> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.waiting.len() >= WAITING_BYTES {
            ready!(self.send(cx))?;
        }
        let n_bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
        let is_gathered = self.is_http2 && GATHERED_BYTES.contains(&n_bytes);
        // What waits goes first.
        if self.waiting.is_empty() && !is_gathered {
            return Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        }
        let before = self.waiting.len();
        self.waiting.reserve_exact(WAITING_BYTES - before);
        for buf in bufs {
            let room = WAITING_BYTES - self.waiting.len();
            self.waiting.extend_from_slice(&buf[..buf.len().min(room)]);
        }
        self.is_new = true;
        Poll::Ready(Ok(self.waiting.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.is_new) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.send(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.send(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    /// The sizes of what was written.
    #[derive(Default)]
    struct Writes(Vec<usize>);

    impl AsyncWrite for Writes {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buf: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.push(buf.len());
            Poll::Ready(Ok(buf.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[derive(Default)]
    struct Turns(AtomicUsize);

    impl Wake for Turns {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Writes and flushes frames of these sizes, as h2 does.
    fn send(io: &mut Gathered<Writes>, cx: &mut Context<'_>, sizes: &[usize]) {
        for size in sizes {
            let frame = vec![0; *size];
            let mut n_written = 0;
            while n_written < *size {
                match Pin::new(&mut *io).poll_write(cx, &frame[n_written..]) {
                    Poll::Ready(Ok(n_bytes)) => n_written += n_bytes,
                    other => panic!("{other:?}"),
                }
            }
            assert!(Pin::new(&mut *io).poll_flush(cx).is_ready());
        }
    }

    #[test]
    fn frames_leave_together_with_the_end_of_the_turn() {
        let turns = Arc::new(Turns::default());
        let waker = Waker::from(turns.clone());
        let mut cx = Context::from_waker(&waker);
        let mut io = Gathered::new(Writes::default(), true);
        send(&mut io, &mut cx, &[1000, 2000, 100]);
        assert!(io.io.0.is_empty() && turns.0.load(Ordering::SeqCst) > 0);
        assert!(Pin::new(&mut io).poll_flush(&mut cx).is_ready());
        assert_eq!(io.io.0, [3100]);

        let before = turns.0.load(Ordering::SeqCst);
        send(&mut io, &mut cx, &[100, 16_384]);
        assert_eq!(
            io.io.0,
            [3100, 100, 16_384],
            "at once, with nothing to gather"
        );
        assert_eq!(turns.0.load(Ordering::SeqCst), before);

        io.io.0.clear();
        send(&mut io, &mut cx, &[1500; 30]);
        assert_eq!(io.io.0[0], WAITING_BYTES, "no more than that waits");
        assert!(Pin::new(&mut io).poll_shutdown(&mut cx).is_ready());
        assert_eq!(io.io.0.iter().sum::<usize>(), 30 * 1500);
    }

    #[test]
    fn http1_is_written_at_once() {
        let mut cx = Context::from_waker(Waker::noop());
        let mut io = Gathered::new(Writes::default(), false);
        send(&mut io, &mut cx, &[1000, 1000]);
        assert_eq!(io.into_inner().0, [1000, 1000]);
    }
}
