//! The check of a pod's port: `GET pods/[https:]NAME:PORT/proxy?kontiki.io/check=MODE`.
//!
//! The path has no trailing slash, so a server that does not know the parameter answers with a
//! redirect, and sends nothing to the pod.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The query parameter, whose value is [`CONNECT`] or [`HEAD`].
pub const PARAMETER: &str = "kontiki.io/check";
/// Opens a connection and closes it. With the scheme `https`, this includes the TLS handshake.
pub const CONNECT: &str = "connect";
/// Also sends `HEAD /`.
pub const HEAD: &str = "head";
/// How long the pod has to answer.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// The path at which an agent lists the listening sockets of a pod. The pod's UID is appended.
pub const LISTENERS_PATH: &str = "/listeners/";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortCheck {
    #[serde(flatten)]
    pub outcome: Outcome,
    /// The pod's listening TCP sockets. Only set after a refusal, and if the node reports them.
    pub listeners: Option<Vec<SocketAddr>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "camelCase")]
pub enum Outcome {
    Connected,
    /// The pod has answered `HEAD /` with this status.
    Answered {
        status: u16,
    },
    Refused,
    TimedOut,
    /// The pod has accepted the connection, but does not speak the protocol.
    ProtocolError {
        message: String,
    },
    /// The check did not reach the pod, so it says nothing about the port.
    Unreachable {
        message: String,
    },
}
