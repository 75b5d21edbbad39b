//! The server side of WebSockets (RFC 6455), without extensions.
//!
//! Messages are not collected: the reader returns their parts as they arrive, so that messages of any size only need a small buffer.
//! Deliberately absent: the meaning of messages (`channels`).

mod carry;
pub mod channels;
mod incoming;
mod read;
mod write;

pub use carry::carry;
pub use incoming::Incoming;
pub use read::{Event, Piece, Reader};
use tokio::time::timeout;
pub use write::Writer;

use super::LINGER;

/// Codes of a close (RFC 6455, 7.4.1).
pub mod code {
    /// The connection has served its purpose.
    pub const NORMAL: u16 = 1000;
    /// The peer does not speak the protocol.
    pub const PROTOCOL: u16 = 1002;
}

const CONTINUATION: u8 = 0x0;
const TEXT: u8 = 0x1;
const BINARY: u8 = 0x2;
const CLOSE: u8 = 0x8;
const PING: u8 = 0x9;
const PONG: u8 = 0xA;

/// Messages that the reading side asks the writing side to send.
#[derive(Debug)]
pub enum Answer {
    /// The answer to a ping.
    Pong(bytes::Bytes),
    /// The last message, with its code.
    Close(u16),
}

/// Runs both directions of a connection. When one has ended, the other gets a little time to finish.
pub async fn both_ways(inwards: impl Future<Output = ()>, outwards: impl Future<Output = ()>) {
    tokio::pin!(inwards, outwards);
    let _ = tokio::select! {
        () = &mut inwards => timeout(LINGER, outwards).await,
        () = &mut outwards => timeout(LINGER, inwards).await,
    };
}

/// Why a connection ends early.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The peer does not speak the protocol.
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    /// The connection broke.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}
