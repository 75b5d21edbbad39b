//! exec and attach: the streams of a process, over WebSocket channels or SPDY streams.
//!
//! Errors have their own channel. They are a `v1.Status` since v4 of the protocol, and plain text
//! before. Since v5, which only exists for WebSockets, clients can close standard input.

pub mod over_spdy;
pub mod over_websocket;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use kontiki_base::status::Status;

/// How long a client may take to open its streams (upstream's `DefaultStreamCreationTimeout`).
const STREAM_CREATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The requested streams, and the features of the negotiated protocol version.
#[derive(Debug, Clone, Copy)]
pub struct Dialect {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
    /// Data is encoded as base64, in text messages.
    pub is_base64: bool,
    /// The client can close a channel.
    pub has_close: bool,
    /// Errors are plain text.
    pub has_text_errors: bool,
    /// There is a stream for the size of the terminal.
    pub has_resize: bool,
}

/// Encodes the exit status for the client's protocol version. Returns `None` on success if that
/// version only reports errors.
fn encode_exit_status(dialect: Dialect, status: Bytes) -> Option<Bytes> {
    if !dialect.has_text_errors {
        return Some(status);
    }
    let status: serde_json::Value = serde_json::from_slice(&status)
        .inspect_err(
            |error| tracing::warn!(%error, "failed to parse the exit status from an agent"),
        )
        .ok()?;
    if status["status"] == "Success" {
        return None;
    }
    let message = status["message"].as_str().unwrap_or_default();
    Some(Bytes::from(message.to_owned()))
}

/// Encodes a tunnel failure like an error from the agent.
fn encode_tunnel_error(status: &Status) -> Bytes {
    let mut json = status.to_json();
    json["message"] = format!("Internal error occurred: {}", status.message).into();
    Bytes::from(json.to_string())
}

/// The container runtime's message for a command that ended without an exit code.
#[derive(Debug)]
pub struct CommandFailure(pub String);

/// Extracts the exit code from the `v1.Status` that is sent when a command ends.
pub fn exit_code(status: &[u8]) -> Result<i32, CommandFailure> {
    let unknown = || CommandFailure(String::from_utf8_lossy(status).into_owned());
    let status: serde_json::Value = serde_json::from_slice(status).map_err(|_| unknown())?;
    if status["status"] == "Success" {
        return Ok(0);
    }
    let mut causes = status["details"]["causes"].as_array().into_iter().flatten();
    let code = causes.find(|it| it["reason"] == "ExitCode").and_then(|it| it["message"].as_str());
    code.and_then(|code| code.parse().ok()).ok_or_else(|| {
        status["message"].as_str().map_or_else(unknown, |message| CommandFailure(message.into()))
    })
}
