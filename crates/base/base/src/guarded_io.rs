//! A connection with time-outs for the first request and for writes that make no progress.
//!
//! hyper has a single time-out for receiving HTTP/1 headers and for the pause before them, and none
//! for writes that make no progress. Here only the headers of the first request have a short
//! time-out, so that a client may pause longer between requests.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::limits::HANDSHAKE_TIMEOUT;

/// How long a write may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub struct GuardedIo<IO> {
    io: IO,
    /// Runs until the first request's headers, or the HTTP/2 preface, have arrived.
    first_request_timer: Option<Pin<Box<Sleep>>>,
    line: LineState,
    stall_timer: Option<Pin<Box<Sleep>>>,
    stall_timeout: Option<Arc<OnceLock<Duration>>>,
}

impl<IO> GuardedIo<IO> {
    pub fn new(io: IO) -> Self {
        Self {
            io,
            first_request_timer: Some(Box::pin(sleep(HANDSHAKE_TIMEOUT))),
            line: LineState::Text,
            stall_timer: None,
            stall_timeout: None,
        }
    }

    /// Returns a handle with which a request handler can override this connection's timeout for
    /// stalled writes.
    pub fn stall_timeout(&mut self) -> Arc<OnceLock<Duration>> {
        Arc::clone(self.stall_timeout.get_or_insert_default())
    }

    pub fn into_inner(self) -> IO {
        self.io
    }

    /// Passes on the result of a write, or fails if writes have made no progress for too long.
    fn check_stall<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.stall_timer = None;
            return result;
        }
        let timeout =
            self.stall_timeout.as_deref().and_then(OnceLock::get).unwrap_or(&STALL_TIMEOUT);
        let stall_timer = self.stall_timer.get_or_insert_with(|| Box::pin(sleep(*timeout)));
        ready!(stall_timer.as_mut().poll(cx));
        Poll::Ready(Err(timed_out("the peer stopped reading")))
    }
}

/// The position in the current header line after the bytes read so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LineState {
    Text,
    Start,
    /// After a carriage return at the start.
    Return,
}

impl LineState {
    /// Processes further bytes. Returns whether they contained an empty line, which ends the
    /// headers. HTTP/2's preface contains one too.
    fn ends_headers(&mut self, bytes: &[u8]) -> bool {
        bytes.iter().any(|byte| {
            let is_empty = *byte == b'\n' && *self != Self::Text;
            *self = match byte {
                b'\n' => Self::Start,
                b'\r' if *self == Self::Start => Self::Return,
                _ => Self::Text,
            };
            is_empty
        })
    }
}

fn timed_out(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, message)
}

impl<IO: AsyncRead + Unpin> AsyncRead for GuardedIo<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let result = Pin::new(&mut self.io).poll_read(cx, buf);
        let Some(first_request_timer) = &mut self.first_request_timer else {
            return result;
        };
        if result.is_pending() {
            ready!(first_request_timer.as_mut().poll(cx));
            return Poll::Ready(Err(timed_out("timed out waiting for the first request")));
        }
        if self.line.ends_headers(&buf.filled()[before..]) {
            self.first_request_timer = None;
        }
        result
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for GuardedIo<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, buf);
        self.check_stall(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.check_stall(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        self.check_stall(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::LineState;

    #[test]
    fn detects_end_of_headers_across_reads() {
        let whole = b"GET / HTTP/1.1\r\nhost: x\r\nx: \r\r\n\r\n";
        for cut in 0..whole.len() {
            let mut line = LineState::Text;
            assert!(!line.ends_headers(&whole[..cut]), "cut at {cut}");
            assert!(line.ends_headers(&whole[cut..]), "cut at {cut}");
        }
        assert!(LineState::Text.ends_headers(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"));
        assert!(LineState::Text.ends_headers(b"GET / HTTP/1.1\n\n"));
    }
}
