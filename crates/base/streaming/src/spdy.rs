//! The server side of SPDY/3.1, as far as Kubernetes' clients use it (client-go through
//! `moby/spdystream`). A client opens any number of streams over one connection. Each stream has
//! headers and two directions, which are closed separately.
//!
//! The clients do not implement the protocol's flow control: they never send window updates, so a
//! server that waited for them would stop after 64 KiB. Like upstream, ignore windows, and stop
//! reading from the whole connection while a queue is full.
//!
//! Deliberately absent: the purpose of the streams (`remote_command`, `port_forward`).

mod dictionary;
mod frame;
mod headers;
mod read;
#[cfg(test)]
pub mod testing;
mod write;

pub use read::{Event, Reader};
pub use write::{Disconnected, Sender, channel};

/// Streams that a client opens have odd IDs.
pub type StreamId = u32;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Status codes of RST_STREAM.
pub mod reset {
    pub const REFUSED_STREAM: u32 = 3;
}
