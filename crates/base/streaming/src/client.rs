//! The client side of exec, attach and port-forward over SPDY/3.1, which is what kubelets and the
//! streaming servers of container runtimes speak. Their WebSocket protocols cannot close standard
//! input.
//!
//! [`upgrade`] makes the HTTP request. [`remote_command`] and [`port_forward`] then turn the
//! connection into a [`Tunnel`]. Dropping the tunnel's `to_node` ends the input, and dropping
//! `from_node` closes the connection.

mod connection;
mod handshake;
#[cfg(test)]
mod tests;

use kontiki_base::tunnel::{Tunnel, channel};
use tokio::io::{AsyncRead, AsyncWrite};

use connection::{Protocol, Stream};
pub use handshake::{Upgraded, upgrade};

/// The subprotocol of [`remote_command`].
pub const REMOTE_COMMAND: &str = "v4.channel.k8s.io";
/// The subprotocol of [`port_forward`].
pub const PORT_FORWARD: &str = "portforward.k8s.io";

/// The streams of a process. They must be those of the request, because the server starts the
/// process only when all of them are open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Channels {
    pub stdin: bool,
    pub stdout: bool,
    /// Has no effect with `tty`, because a terminal has only one output.
    pub stderr: bool,
    pub tty: bool,
}

/// Runs exec or attach on an upgraded connection.
///
/// The tunnel takes `STDIN` frames, and `RESIZE` frames that each hold `{"Width":W,"Height":H}`.
/// It yields `STDOUT` and `STDERR` frames. Its last item is either one `ERROR` frame with the
/// server's `v1.Status`, or an error if the connection ended without one.
pub fn remote_command(
    io: impl AsyncRead + AsyncWrite + Send + 'static,
    channels: Channels,
) -> Tunnel {
    let Channels { stdin, stdout, stderr, tty } = channels;
    let streams = [
        (true, "error", None, Some(channel::ERROR)),
        (stdin, "stdin", Some(channel::STDIN), None),
        (stdout, "stdout", None, Some(channel::STDOUT)),
        (stderr && !tty, "stderr", None, Some(channel::STDERR)),
        (tty, "resize", Some(channel::RESIZE), None),
    ]
    .into_iter()
    .filter(|(is_wanted, ..)| *is_wanted)
    .map(|(_, kind, input, output)| Stream {
        headers: vec![("streamtype", kind.to_owned())],
        input,
        output,
    });
    connection::start(io, Protocol::RemoteCommand, streams.collect())
}

/// Makes one connection to a port of a pod on an upgraded connection. The bytes of both directions
/// use channel 0. If the server cannot reach the port, the tunnel ends with the server's message.
pub fn port_forward(io: impl AsyncRead + AsyncWrite + Send + 'static, port: u16) -> Tunnel {
    let stream = |kind: &str, input, output| Stream {
        headers: vec![
            ("streamtype", kind.to_owned()),
            ("port", port.to_string()),
            ("requestid", "0".to_owned()),
        ],
        input,
        output: Some(output),
    };
    let streams = vec![stream("error", None, channel::ERROR), stream("data", Some(0), 0)];
    connection::start(io, Protocol::PortForward, streams)
}
