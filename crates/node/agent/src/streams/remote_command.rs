//! Runs commands in containers (exec), and connects to the main process of a container (attach).
//!
//! ```text
//! server ─▶ 0 standard input ─▶ queue ─▶ process     process ─▶ 1 standard output, 2 standard error ─▶ server
//!           4 sizes ─▶ latest size ─▶ terminal       exit code ─▶ 3 Status, then the end of the tunnel
//! ```
//! If a process does not read its input, the queue fills up and the tunnel takes no more input.
//! Output continues. When the client disconnects, the process still gets what the client has sent.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::limits::TUNNEL_CHUNKS;
use kontiki_base::status::Reason;
use kontiki_pod_options::exec::Request;
use kontiki_proto::node::tunnel_response::Message;
use kontiki_proto::node::{AttachRequest, ChannelData, ExecRequest};
use kontiki_runtime::{AttachSpec, ExecSpec, Input, Output, Resize, Session, Size};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use super::outbound::Outbound;
use super::{Failure, INPUT_TIMEOUT, Inbound, StreamServer, containers, input, options};

const STDIN: u32 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u32 = 4;
/// Used instead of `INPUT_TIMEOUT` for a process with a terminal, because such a process never sees
/// the end of its input.
const TERMINAL_INPUT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn exec(
    server: &StreamServer,
    request: ExecRequest,
    inbound: &mut Inbound,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let container = containers::running(server, &request.pod_uid, &request.container).await?;
    let (user, argv) = match Request::parse(&request.command) {
        None => (None, &request.command[..]),
        Some(Request::RunAs { user, command }) => (Some(user), command),
        Some(Request::Signal(signal)) => {
            options::signal(server, &request.pod_uid, &container, signal).await?;
            if outbound.ready().await.is_ok() {
                send_status(outbound, &success()).await;
            }
            return Ok(());
        }
    };
    let spec = ExecSpec {
        argv: argv.to_vec(),
        stdin: request.stdin,
        stdout: request.stdout,
        // A terminal merges standard error into standard output.
        stderr: request.stderr && !request.tty,
        tty: request.tty,
    };
    let Session { streams, resize, exit_code } = match user {
        Some(user) => {
            let named = (request.container.as_str(), &container);
            options::exec_as(server, &request.pod_uid, named, user, &spec).await?
        }
        None => server.runtime.exec_session(&container.id, &spec).await?,
    };
    if outbound.ready().await.is_err() {
        return Ok(());
    }
    let terminal = spec.tty.then_some(resize);
    let input = spec.stdin.then_some(streams.input);
    let output = streams.output;
    let copied = copy_streams(terminal, inbound, outbound, input, output);
    let status = match copied.await {
        Ok(()) => match exit_code.await {
            Ok(0) => success(),
            Ok(code) => exited(&spec.argv, code),
            Err(error) => failed(&error.to_string()),
        },
        Err(Stop::TunnelClosed) => return Ok(()),
        Err(Stop::Engine(error)) => failed(&error.to_string()),
    };
    send_status(outbound, &status).await;
    Ok(())
}

pub(super) async fn attach(
    server: &StreamServer,
    request: &AttachRequest,
    inbound: &mut Inbound,
    outbound: &Outbound,
) -> Result<(), Failure> {
    let pod_uid = &request.pod_uid;
    let name = &request.container;
    // Whether a container has a terminal is decided when it is created.
    let tty = server.cache.has_tty(pod_uid, name);
    let spec = AttachSpec {
        stdin: request.stdin,
        stdout: request.stdout,
        stderr: request.stderr && !tty,
        tty,
    };
    let Session { streams, resize, .. } = if options::awaits_attach(server, pod_uid, name) {
        let container = containers::newest(server, pod_uid, name).await?;
        options::attach_from_start(server, &container, &spec).await?
    } else {
        let container = containers::running(server, pod_uid, name).await?;
        server.runtime.attach(&container.id, &spec).await?
    };
    if outbound.ready().await.is_err() {
        return Ok(());
    }
    let terminal = tty.then_some(resize);
    let input = spec.stdin.then_some(streams.input);
    let output = streams.output;
    let copied = copy_streams(terminal, inbound, outbound, input, output);
    let status = match copied.await {
        Ok(()) => success(),
        Err(Stop::TunnelClosed) => return Ok(()),
        Err(Stop::Engine(error)) => internal(&format!("error attaching to container: {error}")),
    };
    send_status(outbound, &status).await;
    Ok(())
}

enum Stop {
    TunnelClosed,
    Engine(kontiki_runtime::Error),
}

async fn copy_streams(
    terminal: Option<Resize>,
    inbound: &mut Inbound,
    outbound: &Outbound,
    input: Option<Input>,
    mut output: BoxStream<'static, kontiki_runtime::Result<Output>>,
) -> Result<(), Stop> {
    let (stdin, queue) = mpsc::channel(TUNNEL_CHUNKS);
    let (size, sizes) = watch::channel(Size::default());
    let grace = if terminal.is_some() { TERMINAL_INPUT_TIMEOUT } else { INPUT_TIMEOUT };
    let stdin = input.is_some().then_some(stdin);
    let reading = async {
        let has_input = take(inbound, stdin, size).await;
        outbound.end(Err(Failure::interrupted())).await;
        // Keep the session open while the command may still be reading its input, because
        // containerd kills a command when its session is closed. Only the end of the output shows
        // that the command is done.
        if has_input {
            tokio::time::sleep(grace).await;
        }
    };
    let writing = async {
        input::write(queue, input).await;
        std::future::pending().await
    };
    let outbound_task = async {
        while let Some(chunk) = output.next().await {
            // If the client has disconnected, discard the output, so that the process does not
            // block and keeps reading its input.
            let _ = match chunk.map_err(Stop::Engine)? {
                Output::Stdout(bytes) => outbound.data(STDOUT, bytes).await,
                Output::Stderr(bytes) => outbound.data(STDERR, bytes).await,
            };
        }
        Ok(())
    };
    // `biased` polls the reading side first, so that everything that has arrived is written at
    // once.
    let inbound_task = async {
        tokio::select! {
            biased;
            () = reading => {}
            () = writing => {}
        }
    };
    tokio::select! {
        passed = outbound_task => passed,
        () = inbound_task => Err(Stop::TunnelClosed),
        () = follow_sizes(terminal, sizes) => Err(Stop::TunnelClosed),
    }
}

/// Receives the server's messages until the server closes the stream, which means that the client
/// has disconnected. Returns whether there was input for the process.
async fn take(
    inbound: &mut Inbound,
    mut stdin: Option<mpsc::Sender<Bytes>>,
    size: watch::Sender<Size>,
) -> bool {
    let mut has_input = false;
    while let Some(Ok(message)) = inbound.next().await {
        let (channel, data, is_end) = match message.message {
            Some(Message::Data(data)) => (STDIN, data, false),
            Some(Message::Channel(ChannelData { channel, data, end })) => (channel, data, end),
            Some(Message::End(_)) => (STDIN, Bytes::new(), true),
            None => continue,
        };
        if channel == RESIZE {
            if let Some(new) = read_size(&data) {
                size.send_replace(new);
            }
            continue;
        }
        if channel != STDIN {
            continue;
        }
        has_input |= stdin.is_some() && !data.is_empty();
        if let Some(sender) = &stdin
            && !data.is_empty()
            && sender.send(data).await.is_err()
        {
            // The process has closed its input, so discard the rest.
            stdin = None;
        }
        if is_end {
            stdin = None;
        }
    }
    has_input
}

/// Parses upstream's `TerminalSize`. Zeros mean that the client does not know its size.
fn read_size(data: &[u8]) -> Option<Size> {
    #[derive(Deserialize)]
    struct Sent {
        #[serde(rename = "Width", alias = "width", default)]
        width: u16,
        #[serde(rename = "Height", alias = "height", default)]
        height: u16,
    }
    let Sent { width, height } = serde_json::from_slice(data).ok()?;
    (width > 0 && height > 0).then_some(Size { width, height })
}

/// Sets the terminal's size whenever the client's changes. Never returns.
async fn follow_sizes(terminal: Option<Resize>, mut sizes: watch::Receiver<Size>) {
    while sizes.changed().await.is_ok() {
        let size = *sizes.borrow_and_update();
        if let Some(resize) = &terminal
            && let Err(error) = resize(size).await
        {
            tracing::debug!(%error, "failed to resize a terminal");
        }
    }
    std::future::pending().await
}

async fn send_status(outbound: &Outbound, status: &Value) {
    // If this fails, the client has disconnected and needs no status.
    let _ = outbound.data(ERROR, Bytes::from(status.to_string())).await;
}

fn success() -> Value {
    json!({"metadata": {}, "status": "Success"})
}

fn exited(argv: &[String], code: i32) -> Value {
    let argv = argv.join(" ");
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!(
            "command terminated with non-zero exit code: error executing command [{argv}], exit code {code}"
        ),
        "reason": "NonZeroExitCode",
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}

fn failed(reason: &str) -> Value {
    internal(&format!("error executing command in container: {reason}"))
}

/// Upstream's `NewInternalError`.
fn internal(reason: &str) -> Value {
    json!({
        "metadata": {},
        "status": "Failure",
        "message": format!("Internal error occurred: {reason}"),
        "reason": Reason::InternalError.as_str(),
        "details": {"causes": [{"message": reason}]},
        "code": Reason::InternalError.http_code(),
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_process_gets_the_input_of_a_client_that_has_gone() {
        let (input, mut stdin) = tokio::io::duplex(4);
        let (stdout, output) = mpsc::channel(1);
        let process = async move {
            let mut received = Vec::new();
            while stdin.read_buf(&mut received).await.unwrap() > 0 {
                tokio::time::sleep(Duration::from_secs(10)).await;
                stdout.send(Ok(Output::Stdout("ok".into()))).await.expect("the session is open");
            }
            assert_eq!(received, b"input".repeat(20));
        };
        let mut inbound = Inbound::repeating("input", 20);
        let closed = Outbound::new(mpsc::channel(1).0);
        let output = tokio_stream::wrappers::ReceiverStream::new(output).boxed();
        let copying = copy_streams(None, &mut inbound, &closed, Some(Box::new(input)), output);
        assert!(tokio::join!(copying, process).0.is_ok());
    }

    #[test]
    fn terminal_size_is_parsed_and_invalid_sizes_are_ignored() {
        let size = |text: &str| read_size(text.as_bytes()).map(|it| (it.width, it.height));
        assert_eq!(size("{\"Width\":80,\"Height\":24}\n"), Some((80, 24)));
        assert_eq!(size("{\"width\":80,\"height\":24}"), Some((80, 24)));
        for nonsense in
            ["", "{}", "{\"Width\":0,\"Height\":0}", "{\"Width\":70000,\"Height\":1}", "[]"]
        {
            assert_eq!(size(nonsense), None, "{nonsense}");
        }
    }

    #[test]
    fn exit_code_is_reported_as_a_status_cause() {
        let status = exited(&["sh".into(), "-c".into(), "exit 3".into()], 3);
        assert_eq!(status["reason"], "NonZeroExitCode");
        assert_eq!(status["details"]["causes"][0], json!({"reason": "ExitCode", "message": "3"}));
    }
}
