//! Combines what the streams of an HTTP/2 connection write at about the same time into a few large
//! TLS records.
//!
//! h2 writes and flushes each data frame separately, and tokio runs the connection's task as soon
//! as one of its streams has something to send. So an event for the hundred watches of a connection
//! would cause a hundred task switches, TLS records and system calls. Here, a flush after new data
//! sends nothing, but schedules the task again, which then runs after all other tasks that are
//! ready now. A flush without new data sends everything. h2 flushes at the end of each poll, so a
//! single frame is not delayed.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kontiki_failover::SessionActivity;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The sizes of writes that are coalesced. h2 combines smaller frames itself, and larger ones are
/// worth a record of their own.
const COALESCED_SIZES: Range<usize> = 256..8 * 1024;
/// The capacity of the buffer: two TLS records.
const BUFFER_BYTES: usize = 32 * 1024;

pub struct CoalescingWriter<IO> {
    io: IO,
    /// HTTP/1 has one response at a time, so its writes pass through.
    is_http2: bool,
    /// Writes to a single agent pass through too, because its session combines messages itself.
    activity: SessionActivity,
    buffer: Vec<u8>,
    /// How much of the buffer has been written to `io`.
    written: usize,
    /// Whether data was buffered since the last flush.
    has_new_data: bool,
}

impl<IO> CoalescingWriter<IO> {
    pub fn new(io: IO, is_http2: bool, activity: SessionActivity) -> Self {
        Self { io, is_http2, activity, buffer: Vec::new(), written: 0, has_new_data: false }
    }

    /// Unwraps the connection for an upgrade. Only HTTP/1 is upgraded, so nothing is buffered.
    pub fn into_inner(self) -> IO {
        debug_assert!(self.buffer.is_empty(), "only HTTP/2 writes are buffered");
        self.io
    }
}

impl<IO: AsyncWrite + Unpin> CoalescingWriter<IO> {
    fn poll_write_buffer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            let rest = &self.buffer[self.written..];
            let n_bytes = ready!(Pin::new(&mut self.io).poll_write(cx, rest))?;
            if n_bytes == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += n_bytes;
        }
        // Most connections are idle most of the time, so free the buffer.
        (self.buffer, self.written) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for CoalescingWriter<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for CoalescingWriter<IO> {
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
        if self.buffer.len() >= BUFFER_BYTES {
            ready!(self.poll_write_buffer(cx))?;
        }
        let n_bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
        let should_coalesce = self.is_http2
            && COALESCED_SIZES.contains(&n_bytes)
            && !self.activity.is_single_session();
        // A write may only bypass the buffer if that does not reorder data.
        if self.buffer.is_empty() && !should_coalesce {
            return Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        }
        let before = self.buffer.len();
        self.buffer.reserve_exact(BUFFER_BYTES - before);
        for buf in bufs {
            let remaining = BUFFER_BYTES - self.buffer.len();
            self.buffer.extend_from_slice(&buf[..buf.len().min(remaining)]);
        }
        self.has_new_data = true;
        Poll::Ready(Ok(self.buffer.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_new_data) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_write_buffer(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_buffer(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    /// Records the size of each write.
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
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Writes and flushes frames of these sizes, as h2 does.
    fn send(io: &mut CoalescingWriter<Writes>, cx: &mut Context<'_>, sizes: &[usize]) {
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
    fn frames_are_coalesced_until_an_idle_flush() {
        let wakes = Arc::new(WakeCounter::default());
        let waker = Waker::from(wakes.clone());
        let mut cx = Context::from_waker(&waker);
        let mut io = CoalescingWriter::new(Writes::default(), true, SessionActivity::default());
        send(&mut io, &mut cx, &[1000, 2000, 100]);
        assert!(io.io.0.is_empty() && wakes.0.load(Ordering::SeqCst) > 0);
        assert!(Pin::new(&mut io).poll_flush(&mut cx).is_ready());
        assert_eq!(io.io.0, [3100]);

        let before = wakes.0.load(Ordering::SeqCst);
        send(&mut io, &mut cx, &[100, 16_384]);
        assert_eq!(io.io.0, [3100, 100, 16_384], "very small and very large writes pass through");
        assert_eq!(wakes.0.load(Ordering::SeqCst), before);

        io.io.0.clear();
        send(&mut io, &mut cx, &[1500; 30]);
        assert_eq!(io.io.0[0], BUFFER_BYTES, "the buffer is bounded");
        assert!(Pin::new(&mut io).poll_shutdown(&mut cx).is_ready());
        assert_eq!(io.io.0.iter().sum::<usize>(), 30 * 1500);
    }

    #[test]
    fn writes_to_a_single_agent_are_not_buffered() {
        let mut cx = Context::from_waker(Waker::noop());
        let activity = SessionActivity::default();
        let mut io = CoalescingWriter::new(Writes::default(), true, activity.clone());
        for expected in [&[1000, 1000][..], &[2000]] {
            activity.record_session();
            send(&mut io, &mut cx, &[1000, 1000]);
            assert!(Pin::new(&mut io).poll_flush(&mut cx).is_ready());
            assert_eq!(std::mem::take(&mut io.io.0), expected);
        }
    }

    #[test]
    fn http1_writes_are_not_buffered() {
        let mut cx = Context::from_waker(Waker::noop());
        let mut io = CoalescingWriter::new(Writes::default(), false, SessionActivity::default());
        send(&mut io, &mut cx, &[1000, 1000]);
        assert_eq!(io.into_inner().0, [1000, 1000]);
    }
}
