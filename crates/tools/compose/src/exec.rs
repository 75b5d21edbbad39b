//! Runs commands in containers and attaches to containers, with this process's input and output.

mod terminal;

use std::io::{self, Read as _, Write as _};

use anyhow::{Context, Result, bail};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::api::ApiClient;
use kontiki_client::exec::{self, Input, Output, Protocol};
use kontiki_client::typed;
use kontiki_pod_options::exec::Request;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use self::terminal::RawTerminal;
use crate::cluster::{Cluster, Replica};

pub(crate) const INPUT_BYTES: usize = 32 << 10;
/// How much of a command's output [`capture`] keeps.
const MAX_CAPTURED_BYTES: usize = 4 << 10;

#[derive(Default)]
pub struct Options {
    pub command: Vec<String>,
    /// Variables as `NAME=value`.
    pub env: Vec<String>,
    pub workdir: Option<String>,
    /// `USER[:GROUP]`, instead of the container's.
    pub user: Option<String>,
    /// Selects one of the service's containers.
    pub index: Option<usize>,
    /// Whether the command gets this process's input.
    pub stdin: bool,
    pub tty: bool,
}

impl Options {
    /// The command to send. The API has no options for a working directory or for variables, so
    /// `sh` and `env` in the container set them.
    fn words(&self) -> Vec<String> {
        let mut words: Vec<&str> = Vec::new();
        if let Some(folder) = &self.workdir {
            words.extend(["/bin/sh", "-c", r#"cd -- "$0" && exec "$@""#, folder]);
        }
        if !self.env.is_empty() {
            words.extend(["env", "--"]);
        }
        words.extend(self.env.iter().chain(&self.command).map(String::as_str));
        let command: Vec<String> = words.into_iter().map(str::to_owned).collect();
        match &self.user {
            Some(user) => Request::RunAs { user, command: &command }.to_words(),
            None => command,
        }
    }
}

/// Runs the command with this process's input and output, and returns its exit code.
pub async fn run(
    cluster: &Cluster,
    api: &ApiClient,
    service: &str,
    options: &Options,
) -> Result<i32> {
    let replicas = cluster.replicas(&[service.to_owned()]).await?;
    let mut running = replicas.iter().filter(|it| it.status().and_then(typed::running).is_some());
    let Some(replica) = running.find(|it| options.index.is_none_or(|index| it.index == index))
    else {
        let which = options.index.map(|index| format!(" {index}")).unwrap_or_default();
        bail!("service {service} has no running container{which}. See `kontiki compose ps --all`.");
    };
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        code = run_in(api, replica, options) => code,
        // Returning restores the terminal.
        _ = terminated.recv() => Ok(128 + SignalKind::terminate().as_raw_value()),
    }
}

/// Like [`run`], in a given container.
pub(crate) async fn run_in(api: &ApiClient, replica: &Replica, options: &Options) -> Result<i32> {
    let path = replica.path("exec");
    let Options { stdin, tty, .. } = options;
    let connection = Connection::open(api, &path, &options.words(), *stdin, *tty).await?;
    connection.interact(*stdin, *tty).await
}

/// Runs a command with the given input. Returns its exit code and the start of its output.
pub(crate) async fn capture(
    api: &ApiClient,
    path: &str,
    command: &[String],
    input: &[u8],
) -> Result<(i32, String)> {
    let has_input = !input.is_empty();
    let connection = Connection::open(api, path, command, has_input, false).await?;
    let (sender, outgoing) = mpsc::channel(1);
    let feeding = async {
        let chunks = input.chunks(INPUT_BYTES).map(|chunk| Input::Stdin(chunk.to_vec()));
        for message in chunks.chain(has_input.then_some(Input::CloseStdin)) {
            if sender.send(message).await.is_err() {
                break;
            }
        }
        std::future::pending().await
    };
    let mut captured: Vec<u8> = Vec::new();
    let keep = |_: Channel, output: &[u8]| -> io::Result<()> {
        captured.extend(output.iter().take(MAX_CAPTURED_BYTES - captured.len()));
        Ok(())
    };
    let code = tokio::select! {
        code = connection.exchange(sender.clone(), outgoing, false, keep) => code?,
        never = feeding => never,
    };
    Ok((code, String::from_utf8_lossy(&captured).into_owned()))
}

#[derive(Clone, Copy)]
enum Channel {
    Stdout,
    Stderr,
}

/// The streams of a command, or of a container's main process.
pub(crate) struct Connection(exec::Stream);

impl Connection {
    /// `path` is the `exec` subresource of a container, or its `attach` subresource, which takes no
    /// command.
    pub async fn open(
        api: &ApiClient,
        path: &str,
        command: &[String],
        stdin: bool,
        tty: bool,
    ) -> Result<Self> {
        let options = exec::Options { protocol: Protocol::V5, stdin, tty };
        Ok(Self(exec::connect(api, path, command, options).await?))
    }

    /// Connects the streams to those of this process, and returns the exit code.
    pub async fn interact(self, stdin: bool, tty: bool) -> Result<i32> {
        let _raw = (stdin && tty).then(RawTerminal::enter).transpose()?;
        let (sender, outgoing) = mpsc::channel(1);
        if stdin {
            read_input(sender.clone());
        }
        self.exchange(sender, outgoing, tty, print_output).await
    }

    /// Sends the messages of `outgoing` to the command, and passes its standard output to `write`.
    /// `sender` must be the sending half of `outgoing`. Returns the exit code and the start of
    /// standard error.
    pub async fn stream(
        self,
        sender: mpsc::Sender<Input>,
        outgoing: mpsc::Receiver<Input>,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(i32, String)> {
        let mut errors: Vec<u8> = Vec::new();
        let split = |channel: Channel, output: &[u8]| match channel {
            Channel::Stdout => write(output),
            Channel::Stderr => {
                errors.extend(output.iter().take(MAX_CAPTURED_BYTES - errors.len()));
                Ok(())
            }
        };
        let code = self.exchange(sender, outgoing, false, split).await?;
        Ok((code, String::from_utf8_lossy(&errors).into_owned()))
    }

    async fn exchange(
        self,
        sender: mpsc::Sender<Input>,
        outgoing: mpsc::Receiver<Input>,
        tty: bool,
        write: impl FnMut(Channel, &[u8]) -> io::Result<()>,
    ) -> Result<i32> {
        let (reader, writer) = tokio::io::split(self.0);
        let sending = async {
            // If the process has ended, writes fail before its status has been read.
            let _ = send(writer, outgoing, tty).await;
            std::future::pending().await
        };
        tokio::select! {
            code = receive(reader, sender, write) => code,
            never = sending => never,
        }
    }
}

/// Prints the command's output without escaping it, as `docker exec` does.
fn print_output(channel: Channel, output: &[u8]) -> io::Result<()> {
    match channel {
        Channel::Stdout => io::stdout().write_all(output).and_then(|()| io::stdout().flush()),
        Channel::Stderr => io::stderr().write_all(output),
    }
}

/// Reads standard input on a thread that nothing waits for, because a read cannot be cancelled.
fn read_input(sender: mpsc::Sender<Input>) {
    std::thread::spawn(move || {
        let mut buffer = vec![0; INPUT_BYTES];
        while let Ok(length @ 1..) = io::stdin().read(&mut buffer) {
            let message = Input::Stdin(buffer[..length].to_vec());
            if sender.blocking_send(message).is_err() {
                return;
            }
        }
        let _ = sender.blocking_send(Input::CloseStdin);
    });
}

async fn send(
    mut writer: impl AsyncWrite + Unpin,
    mut outgoing: mpsc::Receiver<Input>,
    tty: bool,
) -> Result<()> {
    let mut resized = signal(SignalKind::window_change())?;
    let size = || terminal::size().map(Input::Resize);
    let mut next = tty.then(size).flatten();
    loop {
        if let Some(message) = next {
            exec::send(&mut writer, message).await?;
        }
        next = tokio::select! {
            message = outgoing.recv() => Some(message.context("the input has ended")?),
            _ = resized.recv(), if tty => size(),
        };
    }
}

async fn receive(
    mut reader: impl AsyncRead + Unpin,
    sender: mpsc::Sender<Input>,
    mut write: impl FnMut(Channel, &[u8]) -> io::Result<()>,
) -> Result<i32> {
    loop {
        let written = match exec::receive(&mut reader).await? {
            Output::Stdout(output) => write(Channel::Stdout, &output),
            Output::Stderr(output) => write(Channel::Stderr, &output),
            Output::Ping(data) => {
                // If the queue is full, the pong is dropped: the queued messages show that the
                // client is alive.
                let _ = sender.try_send(Input::Pong(data));
                continue;
            }
            Output::Ended(status) => return exit_code(&status),
        };
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(128 + SignalKind::pipe().as_raw_value());
            }
            written => written?,
        }
    }
}

fn exit_code(status: &Status) -> Result<i32> {
    if status.status.or_empty() == "Success" {
        return Ok(0);
    }
    let mut causes = status.details.iter().flat_map(|it| it.causes.or_empty());
    let cause = causes.find(|it| it.reason.or_empty() == "ExitCode");
    let code = cause.and_then(|it| it.message.or_empty().parse::<i32>().ok());
    code.with_context(|| status.message.or_empty().to_owned())
}
