//! The open connections that were authenticated with a client certificate, so that they can be
//! closed when it becomes invalid.
//!
//! Checking each request is not enough: a watch, a node's session or a terminal is one request that
//! may last for days.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::authn::{ClientCert, PeerCert};

/// The tracked connections of a process. Clones share them. Their number is limited by the
/// listener.
#[derive(Debug, Clone, Default)]
pub struct OpenConnections(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    entries: HashMap<u64, Arc<Entry>>,
}

#[derive(Debug)]
struct Entry {
    cert: PeerCert,
    is_closed: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl OpenConnections {
    /// Closes the connections whose certificate matches.
    pub fn close_if(&self, is_invalid: impl Fn(&ClientCert) -> bool) {
        // Copied, because the predicate may verify signatures, and new connections need the lock.
        let entries: Vec<_> = self.0.lock().entries.values().cloned().collect();
        for entry in entries.iter().filter(|entry| is_invalid(&entry.cert.0)) {
            if !entry.is_closed.swap(true, Ordering::AcqRel) {
                let user = entry.cert.0.name();
                tracing::info!(user, "closing a connection: its certificate is no longer valid");
                entry.reader.wake();
                entry.writer.wake();
            }
        }
    }
}

/// A connection whose reads and writes fail once [`OpenConnections::close_if`] has selected it.
pub struct TrackedIo<IO> {
    io: IO,
    registration: Option<Registration>,
}

struct Registration {
    connections: OpenConnections,
    id: u64,
    entry: Arc<Entry>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.connections.0.lock().entries.remove(&self.id);
    }
}

impl<IO> TrackedIo<IO> {
    /// Wraps a connection whose certificate is not known yet.
    pub fn new(io: IO) -> Self {
        Self { io, registration: None }
    }

    /// Tracks the connection until it is dropped. Call this before its first request is
    /// authenticated, so that a concurrent revocation either rejects the request or closes the
    /// connection.
    pub fn track(&mut self, connections: &OpenConnections, cert: PeerCert) {
        let entry = Arc::new(Entry {
            cert,
            is_closed: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let mut table = connections.0.lock();
        let id = table.next_id;
        table.next_id += 1;
        table.entries.insert(id, Arc::clone(&entry));
        drop(table);
        self.registration = Some(Registration { connections: connections.clone(), id, entry });
    }

    fn check(&self, cx: &Context<'_>, waker: fn(&Entry) -> &AtomicWaker) -> io::Result<()> {
        let Some(Registration { entry, .. }) = &self.registration else {
            return Ok(());
        };
        waker(entry).register(cx.waker());
        if entry.is_closed.load(Ordering::Acquire) {
            let message = "the client certificate is no longer valid";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, message));
        }
        Ok(())
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for TrackedIo<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx, |entry| &entry.reader)?;
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for TrackedIo<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(cx, |entry| &entry.writer)?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx, |entry| &entry.writer)?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
