//! One connection to a machine, through the system's `ssh`.
//!
//! A single connection carries the whole installation, so the user logs in only once. The remote
//! command is constant text. Everything else, including tokens, goes through standard input:
//!
//! ```text
//! bootstrap.sh ─▶ sudo's password, if needed ─▶ the binary, if needed ─▶ requests
//! ```

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_io::files;
use kontiki_local_engine::own_container::is_in_release_image;
use serde::de::DeserializeOwned;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::binaries::Source;
use super::destination::Destination;
use super::password;
use crate::install::protocol::{AdminRequest, MARKER, READY, Reply, Request};

const BOOTSTRAP: &str = include_str!("bootstrap.sh");
/// These options override the user's configuration. None of them concerns host keys or
/// authentication.
const OPTIONS: [&str; 5] = [
    "ConnectTimeout=30",
    "ServerAliveInterval=15",
    // The following settings are meant for interactive sessions, and would break this one.
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
    "RequestTTY=no",
];
/// Precedes the user's configuration in the release's image, where that is mounted read-only and
/// may have been written for the ssh of macOS.
const IMAGE_PREAMBLE: &str = "IgnoreUnknown UseKeychain\nControlPath none\n";
const IMAGE_CONFIG: &str = "/root/.ssh/config";

/// How long a machine may be silent, beyond the time that it waits for a service. This also covers
/// ssh's questions to the user.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long ssh has to exit after the end of its input.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LINE_BYTES: u64 = 16 << 20;
/// The number of lines that login scripts may print.
const MAX_FOREIGN_LINES: usize = 10_000;
const CHUNK_BYTES: u64 = 256 << 10;
/// ssh exits with this code if it fails itself.
const SSH_FAILED: i32 = 255;

pub struct Ssh {
    /// The configuration file, unless ssh reads its default files.
    config: Option<PathBuf>,
    /// Removes `config` when it is dropped, if that is a copy.
    _copy: Option<NamedTempFile>,
    /// How long a machine waits for a service.
    pub service_timeout: Duration,
}

impl Ssh {
    /// `config` is the file of `--ssh-config`.
    pub fn new(config: Option<&Path>, service_timeout: Duration) -> Result<Self> {
        let mut copy = None;
        // In the image, ssh gets a copy of the configuration. It would refuse the mounted file,
        // which does not belong to root. And unlike options, a file also applies to jump hosts.
        if is_in_release_image()
            && let Some(config) = config.or(Some(Path::new(IMAGE_CONFIG)).filter(|it| it.exists()))
        {
            let text = format!("{IMAGE_PREAMBLE}{}", files::read(config)?);
            let file = NamedTempFile::new().and_then(|it| fs::write(&it, text).map(|()| it));
            copy = Some(file.context("cannot copy the configuration of ssh")?);
        }
        let config = copy.as_ref().map(NamedTempFile::path).or(config).map(Path::to_owned);
        Ok(Self { config, _copy: copy, service_timeout })
    }

    fn command(&self) -> Command {
        let mut command = Command::new("ssh");
        command.args(OPTIONS.iter().flat_map(|option| ["-o", option]));
        if let Some(config) = &self.config {
            command.arg("-F").arg(config);
        }
        command.kill_on_drop(true);
        command
    }

    /// The host name or address that the user's configuration gives for a destination.
    pub async fn host_name(&self, destination: &Destination) -> Option<String> {
        let mut command = self.command();
        command.args(["-G", "--", &destination.to_argument()]);
        let output = timeout(EXIT_TIMEOUT, command.output()).await.ok()?.ok()?;
        let settings = String::from_utf8_lossy(&output.stdout);
        settings.lines().find_map(|line| line.strip_prefix("hostname ")).map(str::to_owned)
    }

    /// Starts ssh. Its questions go directly to the terminal, and its messages are printed.
    pub fn start(&self, destination: &Destination) -> Result<Session> {
        let mut command = self.command();
        // Every login shell, including csh and fish, reads these quotes in the same way.
        let remote = format!("sh -c 'script=$(head -c {}); eval \"$script\"'", BOOTSTRAP.len());
        command.args(["--", &destination.to_argument(), &remote]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child =
            command.spawn().context("cannot run ssh. Install OpenSSH's client. Cause")?;
        let mut stderr = BufReader::new(child.stderr.take().expect("standard error is piped"));
        let label = destination.to_string();
        let messages = spawn(TaskKind::Command, async move {
            while let Some(line) = read_line(&mut stderr).await {
                eprintln!("{label}: {line}");
            }
        });
        Ok(Session {
            destination: destination.clone(),
            stdin: child.stdin.take(),
            stdout: BufReader::new(child.stdout.take().expect("standard output is piped")),
            child,
            messages: Some(messages),
            silence_timeout: SILENCE_TIMEOUT + self.service_timeout,
        })
    }
}

pub struct Session {
    pub destination: Destination,
    child: Child,
    /// `None` once the session is closed.
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
    /// The task that prints ssh's standard error.
    messages: Option<JoinHandle<()>>,
    silence_timeout: Duration,
}

impl Session {
    /// Logs in and becomes root. Returns the machine's architecture, as `uname -m` prints it.
    pub async fn log_in(&mut self) -> Result<String> {
        self.write(BOOTSTRAP.as_bytes()).await?;
        let mut status = self.read_status().await?;
        if status == "password" {
            let line = password::ask(&self.destination)? + "\n";
            // The script tries the password, and then asks for it again to run sudo.
            for _ in 0..2 {
                self.write(line.as_bytes()).await?;
                status = self.read_status().await?;
            }
        }
        let architecture = status.strip_prefix("architecture ");
        Ok(architecture.with_context(|| format!("unexpected response {status:?}"))?.to_owned())
    }

    /// Starts the binary on the machine. It is copied unless the machine has it already.
    pub async fn run_binary(&mut self, source: &Source) -> Result<()> {
        let size_bytes = source.binary.size_bytes;
        self.write(format!("{} {size_bytes}\n", source.binary.digest).as_bytes()).await?;
        let mut status = self.read_status().await?;
        if status == "send" {
            for offset in (0..size_bytes).step_by(CHUNK_BYTES as usize) {
                let mut chunk = vec![0; (size_bytes - offset).min(CHUNK_BYTES) as usize];
                source
                    .content
                    .read_exact_at(&mut chunk, offset)
                    .context("cannot read the binary")?;
                self.write(&chunk).await?;
            }
            status = self.read_status().await?;
        }
        ensure!(status == READY, "unexpected response {status:?}");
        Ok(())
    }

    /// Sends a request, prints the output that it causes, and returns its result.
    pub async fn call<T: DeserializeOwned>(&mut self, request: Request) -> Result<T> {
        self.write(format!("{}\n", json!(request)).as_bytes()).await?;
        loop {
            // The parser's errors may quote a credential.
            let reply = serde_json::from_str(&self.read().await?).ok();
            match reply.context("the machine's reply is malformed")? {
                Reply::Output(line) if line.trim().is_empty() => {}
                Reply::Output(line) => println!("    {}", line.trim()),
                Reply::Warning(line) => eprintln!("{}: {line}", self.destination),
                Reply::Done(value) => {
                    let result = serde_json::from_value(value).ok();
                    return result.context("the machine's result is malformed");
                }
                Reply::Failed(message) => bail!(message),
            }
        }
    }

    pub async fn admin<T: DeserializeOwned>(&mut self, request: AdminRequest) -> Result<T> {
        self.call(Request::Admin(request)).await
    }

    /// Ends the session, so that the machine removes its temporary copy of the binary. Returns the
    /// exit code of ssh.
    pub async fn close(&mut self) -> Option<i32> {
        self.stdin = None;
        let status = timeout(EXIT_TIMEOUT, self.child.wait()).await;
        if let Some(messages) = self.messages.take() {
            // A master process of ssh may keep standard error open.
            let _ = timeout(EXIT_TIMEOUT, messages).await;
        }
        status.ok()?.ok()?.code()
    }

    /// Reads the next line that the bootstrap script prints.
    async fn read_status(&mut self) -> Result<String> {
        for _ in 0..MAX_FOREIGN_LINES {
            let line = self.read().await?;
            let Some((_, status)) = line.split_once(MARKER) else { continue };
            if let Some(reason) = status.strip_prefix("refused ") {
                self.close().await;
                bail!("{reason}");
            }
            return Ok(status.to_owned());
        }
        bail!("the login prints more than {MAX_FOREIGN_LINES} lines. Check the login scripts.")
    }

    async fn read(&mut self) -> Result<String> {
        match timeout(self.silence_timeout, read_line(&mut self.stdout)).await {
            Ok(Some(line)) => Ok(line),
            Ok(None) => Err(self.explain_end().await),
            Err(_) => Err(self.give_up()),
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let stdin = self.stdin.as_mut().context("the connection has ended")?;
        match timeout(self.silence_timeout, stdin.write_all(bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(self.explain_end().await),
            Err(_) => Err(self.give_up()),
        }
    }

    /// Closes the input, because a late reply would be taken for that of the next request.
    fn give_up(&mut self) -> anyhow::Error {
        self.stdin = None;
        anyhow!("the machine has not responded for {} s", self.silence_timeout.as_secs())
    }

    async fn explain_end(&mut self) -> anyhow::Error {
        if self.close().await == Some(SSH_FAILED) {
            let argument = self.destination.to_argument();
            anyhow!("ssh has failed, and its message is above. Check that `ssh {argument}` works.")
        } else {
            anyhow!("the session has ended unexpectedly. Any messages of the machine are above.")
        }
    }
}

/// Returns `None` at the end of the input. A line that is too long is returned in pieces.
async fn read_line(input: &mut (impl AsyncBufRead + Unpin)) -> Option<String> {
    let mut line = Vec::new();
    let n_bytes = input.take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await.ok()?;
    (n_bytes > 0).then(|| String::from_utf8_lossy(&line).trim_end().to_owned())
}
