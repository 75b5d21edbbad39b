//! Commands in containers of either cluster, over Kubernetes' WebSocket protocols.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_client::json::text;
use kontiki_compose::exec::websocket::{self, Message};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::api::Api;
use crate::object::escape;

/// The channels of the protocol. The first byte of a message names one.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const CLOSE: u8 = 255;
/// The longest time in which a transfer may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The beginning of a command's error output that a message repeats.
const MAX_ERROR_BYTES: usize = 1024;
const STALLED: &str = "the command has stalled";

pub struct Process {
    output: Output,
    input: Input,
}

/// The sending half of a connection, which standard input shares with the replies to pings.
#[derive(Clone)]
struct Input(Rc<Mutex<Box<dyn AsyncWrite + Unpin>>>);

struct Output {
    reader: Box<dyn AsyncRead + Unpin>,
    replies: Input,
    errors: Vec<u8>,
}

impl Process {
    pub async fn start(
        api: &Api,
        namespace: &str,
        pod: &str,
        container: &str,
        command: &[&str],
        has_input: bool,
    ) -> Result<Self> {
        let [namespace, pod, container] = [namespace, pod, container].map(escape);
        let mut path = format!(
            "/api/v1/namespaces/{namespace}/pods/{pod}/exec?container={container}&stdin={has_input}&stdout=true&stderr=true"
        );
        for word in command {
            path += &format!("&command={}", escape(word));
        }
        // Only version 5 can end the input, but clusters before 1.30 lack it.
        let protocol = if has_input { "v5.channel.k8s.io" } else { "v4.channel.k8s.io" };
        let connect = websocket::connect(api.client(), &path, protocol);
        Ok(Self::new(timeout(STALL_TIMEOUT, connect).await.context(STALLED)??))
    }

    fn new(connection: impl AsyncRead + AsyncWrite + 'static) -> Self {
        let (reader, writer) = tokio::io::split(connection);
        let writer: Box<dyn AsyncWrite + Unpin> = Box::new(writer);
        let input = Input(Rc::new(Mutex::new(writer)));
        let output =
            Output { reader: Box::new(reader), replies: input.clone(), errors: Vec::new() };
        Self { output, input }
    }

    /// Waits for the command, and returns whether it printed anything.
    pub async fn wait(mut self) -> Result<bool> {
        timeout(STALL_TIMEOUT, self.output.drain()).await.context(STALLED)?
    }
}

impl Input {
    async fn send(&self, message: &Message) -> Result<()> {
        let mut writer = self.0.lock().await;
        websocket::write(&mut *writer, message).await
    }
}

impl Output {
    /// The next piece of standard output, or `None` if the command has succeeded.
    async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        const LOST: &str = "the connection ended before the command did";
        loop {
            let data = match websocket::read(&mut self.reader).await.context(LOST)? {
                Message::Data(data) => data,
                Message::Close => bail!(LOST),
                Message::Ping(data) => {
                    // A proxy may close a connection that does not reply. If the reply fails, the
                    // command's status may still be waiting to be read.
                    let _ = self.replies.send(&Message::Pong(data)).await;
                    continue;
                }
                Message::Pong(_) => continue,
            };
            match data.split_first() {
                Some((&STDOUT, output)) if !output.is_empty() => return Ok(Some(output.to_vec())),
                Some((&STDERR, output)) => {
                    let room = MAX_ERROR_BYTES - self.errors.len();
                    self.errors.extend(output.iter().take(room));
                }
                Some((&STATUS, status)) if !status.is_empty() => {
                    let status: Value = serde_json::from_slice(status)
                        .context("the command's status is not JSON")?;
                    let errors = String::from_utf8_lossy(&self.errors);
                    let cause =
                        if errors.is_empty() { text(&status["message"]) } else { errors.trim() };
                    ensure!(status["status"] == "Success", "{cause}");
                    return Ok(None);
                }
                _ => {}
            }
        }
    }

    async fn drain(&mut self) -> Result<bool> {
        let mut has_output = false;
        while self.next().await?.is_some() {
            has_output = true;
        }
        Ok(has_output)
    }
}

/// Passes the output of `from` to `to`. Returns the result of `from` with the number of bytes,
/// unless `to` ended first, and the result of `to`.
pub async fn pipe(mut from: Process, to: Process) -> (Option<Result<u64>>, Result<()>) {
    let Process { mut output, input } = to;
    let mut ended = std::pin::pin!(output.drain());
    let read = tokio::select! {
        read = forward(&mut from.output, &input) => read,
        ended = &mut ended => return (None, ended.map(drop)),
    };
    if matches!(read, Some(Err(_))) {
        return (read, Ok(()));
    }
    let ended = timeout(STALL_TIMEOUT, ended).await.context(STALLED);
    (read, ended.and_then(|result| result.map(drop)))
}

/// Returns `None` if the input cannot be written. The status of its command then says why.
async fn forward(from: &mut Output, to: &Input) -> Option<Result<u64>> {
    let mut bytes = 0;
    loop {
        let piece = match timeout(STALL_TIMEOUT, from.next()).await.context(STALLED) {
            Ok(Ok(piece)) => piece,
            Ok(Err(error)) | Err(error) => return Some(Err(error)),
        };
        let message = match &piece {
            Some(data) => [&[STDIN][..], data.as_slice()].concat(),
            None => vec![CLOSE, STDIN],
        };
        timeout(STALL_TIMEOUT, to.send(&Message::Data(message))).await.ok()?.ok()?;
        match piece {
            Some(data) => bytes += data.len() as u64,
            None => return Some(Ok(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    /// Sends a ping, and lets the command succeed only after the reply.
    async fn succeed_after_pong(server: &mut DuplexStream) {
        server.write_all(b"\x89\x01p").await.unwrap();
        let mut pong = [0_u8; 7];
        server.read_exact(&mut pong).await.unwrap();
        assert_eq!([pong[0], pong[1], pong[2] ^ pong[6]], [0x8A, 0x81, b'p']);
        server.write_all(b"\x82\x15\x03{\"status\":\"Success\"}").await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn both_ends_of_a_copy_answer_pings() {
        let ((from, mut source), (to, mut target)) = (duplex(64), duplex(64));
        let servers = async {
            source.write_all(b"\x82\x03\x01ab").await.unwrap();
            // The frames with the data and with the end of the input.
            target.read_exact(&mut [0_u8; 9]).await.unwrap();
            succeed_after_pong(&mut source).await;
            target.read_exact(&mut [0_u8; 8]).await.unwrap();
            succeed_after_pong(&mut target).await;
        };
        let ((read, written), ()) =
            tokio::join!(pipe(Process::new(from), Process::new(to)), servers);
        assert_eq!(read.unwrap().unwrap(), 2);
        written.unwrap();
    }
}
