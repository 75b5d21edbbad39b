//! A tunnel: the stream between a replica and an agent that carries exec, attach, port-forward and
//! proxied connections.

use bytes::Bytes;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

use crate::status::Status;

/// Channels of a remote command, numbered as Kubernetes' protocols number them.
pub mod channel {
    /// Also the only channel of a plain byte stream.
    pub const STDIN: u8 = 0;
    pub const STDOUT: u8 = 1;
    pub const STDERR: u8 = 2;
    /// The exit status, as a `v1.Status` in JSON.
    pub const ERROR: u8 = 3;
    /// Terminal size changes.
    pub const RESIZE: u8 = 4;
}

/// A chunk of data on one channel. A plain byte stream only uses channel 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Frame {
    pub channel: u8,
    /// At most `limits::TUNNEL_CHUNK_BYTES`.
    pub data: Bytes,
    /// Whether this is the last frame on its channel.
    pub is_end: bool,
}

impl Frame {
    pub fn data(channel: u8, data: impl Into<Bytes>) -> Self {
        Self { channel, data: data.into(), is_end: false }
    }

    pub fn end(channel: u8) -> Self {
        Self { channel, data: Bytes::new(), is_end: true }
    }
}

/// An open stream to an agent. Dropping both halves cancels the agent's work for it.
pub struct Tunnel {
    /// Sending waits while the agent is not ready for more.
    pub to_node: mpsc::Sender<Frame>,
    /// Ends when the agent is done, with an error if it failed.
    pub from_node: BoxStream<'static, Result<Frame, Status>>,
}
