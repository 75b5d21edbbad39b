//! A connection with time-outs for the first request and for writes that make no progress.
//!
//! hyper has a single time-out for receiving HTTP/1 headers and for the pause before them, and none for writes that make no
//! progress. Here only the headers of the first request have a short time-out, so that a client may pause longer between
//! requests.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::limits::HANDSHAKE_TIMEOUT;

/// How long a write may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The guarded connection.
pub struct GuardedIo<IO> {
    io: IO,
    /// Until the headers of the first request, or HTTP/2's preface, have come.
    opening: Option<Pin<Box<Sleep>>>,
    line: Line,
    stall: Option<Pin<Box<Sleep>>>,
}

impl<IO> GuardedIo<IO> {
    /// Guards a fresh connection.
    pub fn new(io: IO) -> Self {
        Self {
            io,
            opening: Some(Box::pin(sleep(HANDSHAKE_TIMEOUT))),
            line: Line::Text,
            stall: None,
        }
    }

    /// The connection without its guard.
    pub fn into_inner(self) -> IO {
        self.io
    }

    /// Passes on the outcome of a write, or an error if writes have made no progress for too long.
    fn watch_write<T>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            self.stall = None;
            return outcome;
        }
        let stall = self
            .stall
            .get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
        ready!(stall.as_mut().poll(cx));
        Poll::Ready(Err(timed_out("the peer stopped reading")))
    }
}

/// Where in a line of headers the bytes so far end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line {
    Text,
    Start,
    /// After a carriage return at the start.
    Return,
}

impl Line {
    /// Processes further bytes. Returns whether they contained an empty line, which ends the headers. HTTP/2's preface contains
    /// one too.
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

fn timed_out(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, why)
}

impl<IO: AsyncRead + Unpin> AsyncRead for GuardedIo<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let outcome = Pin::new(&mut self.io).poll_read(cx, buf);
        let Some(opening) = &mut self.opening else {
            return outcome;
        };
        if outcome.is_pending() {
            ready!(opening.as_mut().poll(cx));
            return Poll::Ready(Err(timed_out("no request came")));
        }
        if self.line.ends_headers(&buf.filled()[before..]) {
            self.opening = None;
        }
        outcome
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for GuardedIo<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.io).poll_write(cx, buf);
        self.watch_write(cx, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.watch_write(cx, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.io).poll_flush(cx);
        self.watch_write(cx, outcome)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::Line;

    #[test]
    fn headers_end_with_an_empty_line_however_they_are_cut() {
        let whole = b"GET / HTTP/1.1\r\nhost: x\r\nx: \r\r\n\r\n";
        for cut in 0..whole.len() {
            let mut line = Line::Text;
            assert!(!line.ends_headers(&whole[..cut]), "cut at {cut}");
            assert!(line.ends_headers(&whole[cut..]), "cut at {cut}");
        }
        assert!(Line::Text.ends_headers(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"));
        assert!(Line::Text.ends_headers(b"GET / HTTP/1.1\n\n"));
    }
}
