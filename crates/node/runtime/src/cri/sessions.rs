//! Interactive exec and attach. CRI returns a URL of containerd's streaming server, to which we
//! speak SPDY, because the WebSocket protocols of that server cannot close standard input.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::{FutureExt as _, StreamExt as _};
use http::Uri;
use kontiki_base::limits::TUNNEL_CHUNK_BYTES;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::{Frame, Tunnel, channel};
use kontiki_streaming::client::{self, Channels, REMOTE_COMMAND};
use kontiki_streaming::remote_command::exit_code;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};

use super::messages::{ATTACH, AttachRequest, EXEC, ExecRequest, StreamResponse};
use super::{CALL_TIMEOUT, Cri};
use crate::streams::read_ahead;
use crate::{AttachSpec, Error, ExecSpec, Input, Output, Resize, Result, Session, Size, Streams};

/// Interval between checks whether containerd has closed a connection. It must be well below the
/// few minutes after which the kernel discards the unsent data of a closed socket.
const CLOSE_POLL: Duration = Duration::from_secs(20);

/// How long an attach session delays its input if the container prints nothing. containerd starts
/// to copy the input before it attaches the output, and does not report when the output is
/// attached. Without the delay, the container's response to the first input could be lost.
const ATTACH_DELAY: Duration = Duration::from_millis(500);

/// The two ends of a connection to the streaming server.
struct Addresses {
    client: SocketAddr,
    server: SocketAddr,
}

impl Cri {
    pub(super) async fn exec_session_inner(&self, id: &str, spec: &ExecSpec) -> Result<Session> {
        let ExecSpec { stdin, stdout, stderr, tty, .. } = *spec;
        let wanted = Channels { stdin, stdout, stderr, tty };
        let Channels { stdout, stderr, .. } = requested(wanted);
        let container_id = id.into();
        let cmd = spec.argv.clone();
        let request = ExecRequest { container_id, cmd, tty, stdin, stdout, stderr };
        let StreamResponse { url } = self.unary(EXEC, request, CALL_TIMEOUT).await?;
        let (tunnel, addresses) = connect(&url, requested(wanted)).await?;
        // CRI does not reveal the command's process.
        Ok(session(tunnel, wanted, Duration::ZERO, closed_by_server(addresses)))
    }

    pub(super) async fn attach_inner(&self, id: &str, spec: &AttachSpec) -> Result<Session> {
        let AttachSpec { stdin, stdout, stderr, tty } = *spec;
        let wanted = Channels { stdin, stdout, stderr, tty };
        let Channels { stdout, stderr, .. } = requested(wanted);
        let request = AttachRequest { container_id: id.into(), stdin, tty, stdout, stderr };
        let StreamResponse { url } = self.unary(ATTACH, request, CALL_TIMEOUT).await?;
        let pid = self.pid(id).await?;
        let (tunnel, _) = connect(&url, requested(wanted)).await?;
        Ok(session(tunnel, wanted, ATTACH_DELAY, read_ahead::process_exit(pid)))
    }
}

/// Adjusts the channels to what containerd accepts. It refuses a request without any stream, and a
/// request for standard error with a terminal.
fn requested(wanted: Channels) -> Channels {
    let stderr = wanted.stderr && !wanted.tty;
    Channels { stdout: wanted.stdout || !stderr, stderr, ..wanted }
}

async fn connect(url: &str, channels: Channels) -> Result<(Tunnel, Addresses)> {
    let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("http"));
    let Some((server, path)) = uri.as_ref().and_then(|it| Some((it.authority()?, it.path())))
    else {
        return Err(Error::Refused(
            "containerd's streaming server does not use plain HTTP. Set enable_tls_streaming = \
             false in containerd's configuration."
                .into(),
        ));
    };
    let connecting = async {
        let stream =
            tokio::time::timeout(CALL_TIMEOUT, TcpStream::connect(server.as_str())).await??;
        stream.set_nodelay(true)?;
        let addresses = Addresses { client: stream.local_addr()?, server: stream.peer_addr()? };
        std::io::Result::Ok((stream, addresses))
    };
    let (stream, addresses) = connecting
        .await
        .map_err(|error| Error::Unreachable(format!("streaming server {server}: {error}")))?;
    let upgraded = client::upgrade(stream, server.as_str(), path, REMOTE_COMMAND)
        .await
        .map_err(|status| Error::Refused(status.message))?;
    Ok((client::remote_command(upgraded, channels), addresses))
}

/// Completes when the server has closed its socket. This reads the kernel's table of sockets,
/// because our own socket only shows the close after all data has been read.
async fn closed_by_server(Addresses { client, server }: Addresses) {
    const ESTABLISHED: &str = "01";
    let [local, remote] = [server, client].map(|it| format!(":{:04X}", it.port()));
    let is_open = |row: &str| {
        let fields: Vec<&str> = row.split_whitespace().take(4).collect();
        matches!(fields[..], [_, from, to, ESTABLISHED] if from.ends_with(&local) && to.ends_with(&remote))
    };
    let path =
        if server.is_ipv4() { "/proc/thread-self/net/tcp" } else { "/proc/thread-self/net/tcp6" };
    loop {
        tokio::time::sleep(CLOSE_POLL).await;
        if !tokio::fs::read_to_string(path).await.is_ok_and(|table| table.lines().any(is_open)) {
            return;
        }
    }
}

/// Wraps a tunnel in a session. Input is held back until the first output arrives, or for at most
/// `input_delay`.
fn session(
    Tunnel { to_node, from_node }: Tunnel,
    wanted: Channels,
    input_delay: Duration,
    process_ended: impl Future<Output = ()> + Send + 'static,
) -> Session {
    let has_output = Arc::new(Notify::new());
    let input: Input = if wanted.stdin {
        let (writer, reader) = tokio::io::duplex(TUNNEL_CHUNK_BYTES);
        let has_output = has_output.clone();
        let to_server = to_node.clone();
        drop(spawn(TaskKind::Request, async move {
            let _ = tokio::time::timeout(input_delay, has_output.notified()).await;
            send_input(reader, to_server).await;
        }));
        Box::new(writer)
    } else {
        Box::new(tokio::io::sink())
    };
    let (ended, code) = oneshot::channel();
    let mut ended = Some(ended);
    let wants_stdout = wanted.stdout || wanted.tty && wanted.stderr;
    let output = from_node.filter_map(move |frame| {
        if frame.as_ref().is_ok_and(|frame| !frame.data.is_empty()) {
            has_output.notify_one();
        }
        std::future::ready(match frame {
            Err(status) => Some(Err(Error::Unreachable(status.message))),
            Ok(Frame { channel: channel::ERROR, data, .. }) => {
                if let Some(ended) = ended.take() {
                    // The caller may have dropped the future for the exit code.
                    let _ =
                        ended.send(exit_code(&data).map_err(|failure| Error::Refused(failure.0)));
                }
                None
            }
            Ok(Frame { data, .. }) if data.is_empty() => None,
            Ok(Frame { channel: channel::STDERR, data, .. }) => Some(Ok(Output::Stderr(data))),
            Ok(Frame { data, .. }) => wants_stdout.then_some(Ok(Output::Stdout(data))),
        })
    });
    let lost = |_| Err(Error::Unreachable("the stream ended without an exit code".into()));
    Session {
        streams: Streams { input, output: read_ahead::after(process_ended, output.boxed()) },
        resize: resize(to_node),
        exit_code: code.map(move |code| code.unwrap_or_else(lost)).boxed(),
    }
}

async fn send_input(mut reader: DuplexStream, to_server: mpsc::Sender<Frame>) {
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(TUNNEL_CHUNK_BYTES);
        let frame = match reader.read_buf(&mut buffer).await {
            Ok(1..) => Frame::data(channel::STDIN, buffer.split()),
            _ => Frame::end(channel::STDIN),
        };
        let is_end = frame.is_end;
        if to_server.send(frame).await.is_err() || is_end {
            return;
        }
    }
}

fn resize(to_server: mpsc::Sender<Frame>) -> Resize {
    Box::new(move |Size { width, height }| {
        let to_server = to_server.clone();
        let size = json!({"Width": width, "Height": height}).to_string();
        async move {
            let sent = to_server.send(Frame::data(channel::RESIZE, size)).await;
            sent.map_err(|_| Error::Conflict("the session has ended".into()))
        }
        .boxed()
    })
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::io::AsyncWriteExt as _;
    use tokio::time::Instant;

    use super::*;

    /// The time on the paused clock at which the server gets an attachment's input.
    async fn input_arrives_after(output: Option<&'static str>) -> Duration {
        let (to_node, mut received) = mpsc::channel(1);
        let frames = output.map(|text| Ok(Frame::data(channel::STDOUT, text)));
        let from_node = stream::iter(frames).chain(stream::pending()).boxed();
        let wanted = Channels { stdin: true, stdout: true, ..Channels::default() };
        let start = Instant::now();
        let Streams { mut input, mut output } =
            session(Tunnel { to_node, from_node }, wanted, ATTACH_DELAY, std::future::pending())
                .streams;
        drop(spawn(TaskKind::Request, async move { while output.next().await.is_some() {} }));
        input.write_all(b"abc").await.unwrap();
        assert_eq!(received.recv().await, Some(Frame::data(channel::STDIN, "abc")));
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn input_of_an_attachment_waits_until_its_output_is_attached() {
        assert_eq!(input_arrives_after(None).await, ATTACH_DELAY);
        assert!(input_arrives_after(Some("$ ")).await < ATTACH_DELAY);
    }
}
