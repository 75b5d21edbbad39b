//! Commands in containers of either cluster, over Kubernetes' WebSocket protocols.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_client::json::text;
use kontiki_compose::exec::websocket::{self, Message};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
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
    input: Box<dyn AsyncWrite + Unpin>,
}

struct Output {
    reader: Box<dyn AsyncRead + Unpin>,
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
        let (reader, writer) =
            tokio::io::split(timeout(STALL_TIMEOUT, connect).await.context(STALLED)??);
        Ok(Self {
            output: Output { reader: Box::new(reader), errors: Vec::new() },
            input: Box::new(writer),
        })
    }

    /// Waits for the command, and returns whether it printed anything.
    pub async fn wait(mut self) -> Result<bool> {
        timeout(STALL_TIMEOUT, self.output.drain()).await.context(STALLED)?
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
                _ => continue,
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
    let Process { mut output, mut input } = to;
    let mut ended = std::pin::pin!(output.drain());
    let read = tokio::select! {
        read = forward(&mut from.output, &mut input) => read,
        ended = &mut ended => return (None, ended.map(drop)),
    };
    if matches!(read, Some(Err(_))) {
        return (read, Ok(()));
    }
    let ended = timeout(STALL_TIMEOUT, ended).await.context(STALLED);
    (read, ended.and_then(|result| result.map(drop)))
}

/// Returns `None` if the input cannot be written. The status of its command then says why.
async fn forward(from: &mut Output, to: &mut (impl AsyncWrite + Unpin)) -> Option<Result<u64>> {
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
        timeout(STALL_TIMEOUT, websocket::write(to, &Message::Data(message))).await.ok()?.ok()?;
        match piece {
            Some(data) => bytes += data.len() as u64,
            None => return Some(Ok(bytes)),
        }
    }
}
