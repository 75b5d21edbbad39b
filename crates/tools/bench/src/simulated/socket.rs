//! The TCP connection of a simulated node. rustls reads 4 KiB at a time, which would be several
//! system calls for each round of the feed, and a `BufReader` would keep a buffer for each of
//! thousands of nodes.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The largest size that the allocator caches for each thread, so that one node after another uses
/// the same memory.
const READ_BYTES: usize = 32 << 10;

/// Reads ahead, into a buffer that only exists while it has unread bytes.
pub struct ReadAhead<S> {
    stream: S,
    unread: BytesMut,
}

/// Connects to the host and port of a URI.
pub async fn connect(uri: Uri) -> io::Result<TokioIo<ReadAhead<TcpStream>>> {
    let server = uri.authority().map_or("", |it| it.as_str());
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(ReadAhead { stream, unread: BytesMut::new() }))
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let mut buffer = BytesMut::with_capacity(READ_BYTES);
            ready!(pin!(self.stream.read_buf(&mut buffer)).poll(context))?;
            self.unread = buffer;
        }
        let n_bytes = self.unread.len().min(out.remaining());
        out.put_slice(&self.unread[..n_bytes]);
        self.unread.advance(n_bytes);
        if self.unread.is_empty() {
            self.unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn small_reads_share_a_buffer_that_is_freed_when_it_is_empty() {
        let mut reader = ReadAhead { stream: &b"abcde"[..], unread: BytesMut::new() };
        let mut out = [0; 3];
        assert_eq!(reader.read(&mut out).await.unwrap(), 3);
        assert_eq!((&out, reader.stream.len()), (b"abc", 0));
        assert_eq!(reader.read(&mut out).await.unwrap(), 2);
        assert_eq!((&out, reader.unread.capacity()), (b"dec", 0));
        assert_eq!(reader.read(&mut out).await.unwrap(), 0);
    }
}
