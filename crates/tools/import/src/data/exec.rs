//! Runs commands in containers of either cluster, and pipes one command's output into another.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::exec::{self, Input, Output, Protocol};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::api::Api;
use crate::object::escape;

/// The longest time in which a transfer may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// The maximum length of a command's error output in a message.
const MAX_ERROR_BYTES: usize = 1024;
const STALLED: &str = "the command has stalled";

pub struct Process {
    output: Receiver,
    input: Sender,
}

/// The sending half of a connection. It is shared, because both standard input and the replies to
/// pings use it.
#[derive(Clone)]
struct Sender(Rc<Mutex<Box<dyn AsyncWrite + Unpin>>>);

struct Receiver {
    reader: Box<dyn AsyncRead + Unpin>,
    replies: Sender,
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
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/exec?container={container}");
        // Only version 5 of the protocol can close standard input, but clusters before Kubernetes
        // 1.30 lack it. Use it only when there is input.
        let protocol = if has_input { Protocol::V5 } else { Protocol::V4 };
        let options = exec::Options { protocol, stdin: has_input, tty: false };
        let connect = exec::connect(api.client(), &path, command, options);
        Ok(Self::new(timeout(STALL_TIMEOUT, connect).await.context(STALLED)??))
    }

    fn new(connection: impl AsyncRead + AsyncWrite + 'static) -> Self {
        let (reader, writer) = tokio::io::split(connection);
        let writer: Box<dyn AsyncWrite + Unpin> = Box::new(writer);
        let input = Sender(Rc::new(Mutex::new(writer)));
        let output =
            Receiver { reader: Box::new(reader), replies: input.clone(), errors: Vec::new() };
        Self { output, input }
    }

    /// Waits for the command, and returns whether it printed anything.
    pub async fn wait(mut self) -> Result<bool> {
        timeout(STALL_TIMEOUT, self.output.drain()).await.context(STALLED)?
    }
}

impl Sender {
    async fn send(&self, message: Input) -> Result<()> {
        let mut writer = self.0.lock().await;
        exec::send(&mut *writer, message).await
    }
}

impl Receiver {
    /// The next piece of standard output, or `None` if the command has succeeded.
    async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            match exec::receive(&mut self.reader).await? {
                Output::Stdout(output) => return Ok(Some(output)),
                Output::Stderr(output) => {
                    let room = MAX_ERROR_BYTES - self.errors.len();
                    self.errors.extend(output.iter().take(room));
                }
                Output::Ping(data) => {
                    // Ignore a failed reply, because the command's status may still be waiting to
                    // be read.
                    let _ = self.replies.send(Input::Pong(data)).await;
                }
                Output::Ended(status) => {
                    let errors = String::from_utf8_lossy(&self.errors);
                    let cause =
                        if errors.is_empty() { status.message.or_empty() } else { errors.trim() };
                    ensure!(status.status.or_empty() == "Success", "{cause}");
                    return Ok(None);
                }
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

/// The side on which a [`pipe`] has failed.
#[derive(Debug)]
pub enum PipeError {
    Source(anyhow::Error),
    Destination(anyhow::Error),
    /// The destination has succeeded, but has not read all of its input.
    Unread,
}

/// Passes the output of `from` to `to`, and returns the number of bytes.
pub async fn pipe(mut from: Process, to: Process) -> Result<u64, PipeError> {
    feed(async || from.output.next().await, to).await
}

/// Like [`pipe`], but the input comes from calls of `next`.
pub async fn feed(
    next: impl AsyncFnMut() -> Result<Option<Vec<u8>>>,
    to: Process,
) -> Result<u64, PipeError> {
    let Process { mut output, input } = to;
    let mut ended = std::pin::pin!(output.drain());
    let n_bytes = tokio::select! {
        forwarded = forward(next, &input) => forwarded.map_err(PipeError::Source)?,
        ended = &mut ended => return Err(ended.map_or_else(PipeError::Destination, |_| PipeError::Unread)),
    };
    let ended = timeout(STALL_TIMEOUT, ended).await.context(STALLED).flatten();
    ended.map_err(PipeError::Destination)?;
    n_bytes.ok_or(PipeError::Unread)
}

/// Sends the input to `to`, and returns the number of bytes. Fails if `next` fails. Returns `None`
/// if a write fails, because the status of the receiving command then has the better explanation.
async fn forward(
    mut next: impl AsyncFnMut() -> Result<Option<Vec<u8>>>,
    to: &Sender,
) -> Result<Option<u64>> {
    let send =
        async |input: Input| matches!(timeout(STALL_TIMEOUT, to.send(input)).await, Ok(Ok(())));
    let mut n_bytes = 0;
    while let Some(data) = timeout(STALL_TIMEOUT, next()).await.context(STALLED)?? {
        n_bytes += data.len() as u64;
        if !send(Input::Stdin(data)).await {
            return Ok(None);
        }
    }
    Ok(send(Input::CloseStdin).await.then_some(n_bytes))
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
        let (from, mut source) = duplex(64);
        let (to, mut target) = duplex(64);
        let servers = async {
            source.write_all(b"\x82\x03\x01ab").await.unwrap();
            // The frames with the data and with the end of the input.
            target.read_exact(&mut [0_u8; 9]).await.unwrap();
            succeed_after_pong(&mut source).await;
            target.read_exact(&mut [0_u8; 8]).await.unwrap();
            succeed_after_pong(&mut target).await;
        };
        let (copied, ()) = tokio::join!(pipe(Process::new(from), Process::new(to)), servers);
        assert_eq!(copied.unwrap(), 2);
    }
}
