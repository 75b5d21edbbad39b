//! Runs a program that prints credentials: a credential helper of Docker, or a credential provider
//! plugin of the kubelet.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

/// How long a program may run. The kubelet has the same timeout for its plugins.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The limit of each of standard output and standard error.
const OUTPUT_BYTES: u64 = 1 << 20;
/// How much of a failed program's output is logged.
const LOGGED_CHARS: usize = 500;

/// The messages of these errors end up in events, which a pod's owner can read. So they never quote
/// the program's output.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the program is not installed, or not in the agent's PATH")]
    Missing,
    #[error("the program cannot be run: {0}")]
    Io(io::ErrorKind),
    #[error("the program did not finish within {}s", TIMEOUT.as_secs())]
    Timeout,
    #[error("the program printed more than {OUTPUT_BYTES} bytes")]
    TooMuchOutput,
    #[error("the program failed with {0} (see the agent's log for its output)")]
    Failed(ExitStatus),
    #[error("the program's response is invalid: {0}")]
    InvalidResponse(&'static str),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Missing,
            kind => Self::Io(kind),
        }
    }
}

pub struct Output {
    status: ExitStatus,
    pub stdout: Vec<u8>,
    stderr: Vec<u8>,
}

impl Output {
    /// The response of a program that has succeeded.
    pub fn json<T: DeserializeOwned>(&self, program: &str) -> Result<T, Error> {
        if self.status.success() {
            let invalid = |_| Error::InvalidResponse("the output is not the expected JSON object");
            return serde_json::from_slice(&self.stdout).map_err(invalid);
        }
        // Docker's helpers print their errors to standard output. JSON there may be a response with
        // credentials.
        let stdout = self.stdout.trim_ascii();
        let stdout = if stdout.contains(&b'{') { &[] } else { stdout };
        let text = [stdout, self.stderr.trim_ascii()].join(&b' ');
        let text = String::from_utf8_lossy(text.trim_ascii());
        let output: String = text.chars().take(LOGGED_CHARS).collect();
        tracing::warn!(program, status = %self.status, output, "failed to get registry credentials");
        Err(Error::Failed(self.status))
    }
}

/// Kills a program and its children if it times out, or if the pull is cancelled.
struct KillGroupOnDrop(Option<Pid>);

impl Drop for KillGroupOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // This fails only if all processes of the group have ended.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

pub async fn run(mut command: Command, input: &[u8]) -> Result<Output, Error> {
    let sets_home = command.as_std().get_envs().any(|(name, _)| name == "HOME");
    if !sets_home {
        // systemd sets no HOME for a system service, and the clouds' tools look for their settings
        // there.
        command.env("HOME", super::home());
    }
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()?;
    let mut group = KillGroupOnDrop(child.id().map(|id| Pid::from_raw(id.cast_signed())));
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            // A program may answer without reading its input.
            let _ = stdin.write_all(input).await;
        }
        Ok(())
    };
    let finish = async {
        let ((), stdout, stderr) = tokio::try_join!(write, read(stdout), read(stderr))?;
        Ok::<_, Error>(Output { status: child.wait().await?, stdout, stderr })
    };
    let output = tokio::time::timeout(TIMEOUT, finish).await.map_err(|_| Error::Timeout)??;
    // Processes that a finished program has left running, such as gpg-agent, must not be killed.
    group.0 = None;
    Ok(output)
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_BYTES + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > OUTPUT_BYTES {
        return Err(Error::TooMuchOutput);
    }
    Ok(bytes)
}

/// Writes a shell script that tests use as a helper or a plugin.
#[cfg(test)]
pub fn write_script(path: &std::path::Path, body: &str) {
    use std::os::unix::fs::PermissionsExt as _;
    let script = format!("#!/bin/sh\nPATH=/usr/bin:/bin\n{body}\n");
    std::fs::write(path, script).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn shell(script: &str) -> Result<serde_json::Value, Error> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        run(command, b"[1]").await?.json("sh")
    }

    #[tokio::test]
    async fn errors_name_the_cause_without_quoting_the_output() {
        assert_eq!(shell("cat").await, Ok(serde_json::json!([1])));
        assert_eq!(shell("yes").await, Err(Error::TooMuchOutput));
        for (script, cause) in [
            ("echo canary; echo canary >&2; exit 3", "exit status: 3"),
            ("echo canary", "not the expected JSON"),
        ] {
            let message = shell(script).await.unwrap_err().to_string();
            assert!(message.contains(cause), "{message}");
            assert!(!message.contains("canary"), "{message}");
        }
        let missing = run(Command::new("/nonexistent"), b"").await;
        assert_eq!(missing.err(), Some(Error::Missing));
    }

    #[tokio::test]
    async fn hanging_program_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("fifo");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let script = format!("sleep 3600 >{} & wait", fifo.display());
        let mut running = Box::pin(shell(&script));
        // Opening the FIFO returns when the child has started, and reading it returns when the
        // child has ended.
        let mut output = tokio::select! {
            opened = tokio::fs::File::open(&fifo) => opened.unwrap(),
            ended = &mut running => panic!("{ended:?}"),
        };
        tokio::time::pause();
        assert_eq!(running.await, Err(Error::Timeout));
        output.read_to_end(&mut Vec::new()).await.unwrap();
    }
}
