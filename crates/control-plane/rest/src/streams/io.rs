//! The connection of a request that has switched protocols.

use std::io::IoSlice;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kontiki_apiserver::revocation::TrackedIo;
use kontiki_base::guarded_io::GuardedIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::gathered::Gathered;

/// A connection that no longer speaks HTTP.
pub enum Io {
    /// A client's connection, without the time-out for stalled writes: a user may pause the output of a terminal for an hour.
    Tls(Box<TlsStream<TrackedIo<TcpStream>>>),
    /// Other connections, in tests.
    Other(TokioIo<Upgraded>),
}

impl Io {
    /// The connection, and the bytes that were already read from it.
    pub fn new(upgraded: Upgraded) -> (Self, bytes::Bytes) {
        type Served = TokioIo<GuardedIo<Gathered<TlsStream<TrackedIo<TcpStream>>>>>;
        match hyper_util::server::conn::auto::upgrade::downcast::<Served>(upgraded) {
            Ok(parts) => {
                let io = parts.io.into_inner().into_inner().into_inner();
                (Self::Tls(Box::new(io)), parts.read_buf)
            }
            Err(upgraded) => (Self::Other(TokioIo::new(upgraded)), bytes::Bytes::new()),
        }
    }
}

impl AsyncRead for Io {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Tls(io) => Pin::new(io).poll_read(cx, buf),
            Self::Other(io) => Pin::new(io).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Io {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        match self.get_mut() {
            Self::Tls(io) => Pin::new(io).poll_write(cx, bytes),
            Self::Other(io) => Pin::new(io).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        match self.get_mut() {
            Self::Tls(io) => Pin::new(io).poll_write_vectored(cx, parts),
            Self::Other(io) => Pin::new(io).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tls(io) => io.is_write_vectored(),
            Self::Other(io) => io.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Tls(io) => Pin::new(io).poll_flush(cx),
            Self::Other(io) => Pin::new(io).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        match self.get_mut() {
            Self::Tls(io) => Pin::new(io).poll_shutdown(cx),
            Self::Other(io) => Pin::new(io).poll_shutdown(cx),
        }
    }
}
