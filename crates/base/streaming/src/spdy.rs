//! SPDY/3.1, as far as Kubernetes uses it (through `moby/spdystream`). A client opens any number of
//! streams over one connection. Each stream has headers and two directions, which are closed
//! separately.
//!
//! That library does not implement the protocol's flow control: it never sends window updates, so a
//! peer that waited for them would stop after 64 KiB. Like upstream, ignore windows, and stop
//! reading from the whole connection while a queue is full.
//!
//! Deliberately absent: the purpose of the streams (`remote_command`, `port_forward`, `client`).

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
