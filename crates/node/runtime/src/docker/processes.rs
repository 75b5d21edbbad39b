//! Runs commands in containers and attaches to containers, through Docker's exec and attach.

use std::time::Duration;

use bollard::exec::StartExecResults;
use bollard::models::{ExecConfig, ExecInspectResponse};
use bollard::query_parameters::{ResizeContainerTTYOptions, ResizeExecOptions};
use futures::{FutureExt as _, TryStreamExt as _};
use kontiki_base::retry::Policy;
use kontiki_base::task::{TaskKind, spawn};
use tokio::runtime::Handle;

use super::{CALL_TIMEOUT, Docker, STREAM_TIMEOUT, convert, hijack};
use crate::process_tree::{KillOrder, ProcessTree};
use crate::streams::read_ahead;
use crate::{AttachSpec, Error, ExecResult, ExecSpec, Resize, Result, Session, Size};

/// The pause between checks whether a command has started or ended.
const EXEC_POLL: Duration = Duration::from_millis(100);
/// How many times to check whether an abandoned command has started, so that it can be killed. A
/// busy engine can take longer to start a command than a probe's timeout.
const START_POLLS: u32 = 300;
/// The first and the longest interval for polling a command's exit code after its streams have
/// ended.
const FIRST_EXIT_POLL: Duration = Duration::from_millis(5);
const MAX_EXIT_POLL: Duration = Duration::from_secs(1);
/// The timeout for asking for the PID of a process. The engine does not answer while it waits for
/// the last output of that process.
const PID_TIMEOUT: Duration = Duration::from_secs(1);

/// Docker detaches from a terminal when it reads a sequence of keys, by default two that shells
/// use. Kubernetes has no such feature, so this sequence is chosen such that nobody types it.
const DETACH_KEYS: &str = "ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^";

/// Kills a command when dropped, unless the command has ended. Docker would otherwise let it run on
/// after the caller has given up, for example after the timeout of a probe.
struct KillOnDrop {
    client: bollard::Docker,
    exec: String,
    order: KillOrder,
    has_ended: bool,
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Without an executor the agent itself is ending.
        if self.has_ended || Handle::try_current().is_err() {
            return;
        }
        let client = self.client.clone();
        let exec = std::mem::take(&mut self.exec);
        let order = self.order;
        drop(spawn(TaskKind::Command, async move {
            match process_tree(&client, &exec).await {
                Ok(Some(tree)) => drop(tokio::task::spawn_blocking(move || tree.kill(order))),
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "failed to find an abandoned command"),
            }
        }));
    }
}

/// The processes of a command, once it has started. `None` if it never does, or if they are not
/// processes of this machine.
async fn process_tree(client: &bollard::Docker, exec: &str) -> Result<Option<ProcessTree>> {
    let mut attempts = Policy::attempts(START_POLLS).with_delay(EXEC_POLL).start();
    while attempts.next().await {
        let found = client.inspect_exec(exec).await?;
        if let (Some(leader), Some(id)) = (pid(&found), &found.container_id) {
            let container = convert::container(client.inspect_container(id, None).await?);
            // A runtime with virtual machines reports the same process for the container and for
            // all of its commands.
            let is_own = container.pid != leader.unsigned_abs() && !container.id.is_empty();
            let cgroup = container.id;
            return Ok(is_own.then_some(ProcessTree { leader, cgroup }));
        }
        if found.exit_code.is_some() {
            break;
        }
    }
    Ok(None)
}

fn pid(found: &ExecInspectResponse) -> Option<i32> {
    i32::try_from(found.pid?).ok().filter(|pid| *pid > 1)
}

/// Builds the result of a command. The engine reports a command that could not be started like an
/// ordinary failure, with the engine's message as the output. That case becomes an error.
fn exec_result(ended: &ExecInspectResponse, output: String) -> Result<ExecResult> {
    if pid(ended).is_none() && output.starts_with("OCI runtime exec failed") {
        return Err(Error::Refused(output.trim_end().to_owned()));
    }
    let code = ended.exit_code.unwrap_or(-1) as i32;
    Ok(ExecResult { code, output })
}

async fn wait_for_exit(client: bollard::Docker, exec: String) -> Result<i32> {
    let mut wait = FIRST_EXIT_POLL;
    loop {
        let found = client.inspect_exec(&exec).await?;
        if found.running != Some(true)
            && let Some(code) = found.exit_code
        {
            return Ok(code as i32);
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(MAX_EXIT_POLL);
    }
}

/// Completes when a command's process has ended, or if the engine does not name it.
async fn command_exit(client: bollard::Docker, exec: String) {
    while let Ok(Ok(found)) = tokio::time::timeout(PID_TIMEOUT, client.inspect_exec(&exec)).await
        && found.exit_code.is_none()
    {
        match pid(&found) {
            Some(pid) => return read_ahead::process_exit(pid.unsigned_abs()).await,
            None => tokio::time::sleep(EXEC_POLL).await,
        }
    }
}

/// Like [`command_exit`], for a container's main process.
async fn container_exit(client: bollard::Docker, id: String) {
    let found = tokio::time::timeout(PID_TIMEOUT, client.inspect_container(&id, None)).await;
    if let Ok(Ok(found)) = found {
        read_ahead::process_exit(convert::container(found).pid).await;
    }
}

impl Docker {
    pub(super) async fn exec_inner(
        &self,
        id: &str,
        argv: &[String],
        order: KillOrder,
    ) -> Result<ExecResult> {
        let client = self.client(STREAM_TIMEOUT).await?;
        let config = ExecConfig {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(argv.to_vec()),
            ..ExecConfig::default()
        };
        let exec = client.create_exec(id, config).await?.id;
        let mut guard = KillOnDrop {
            client: client.clone().with_timeout(CALL_TIMEOUT),
            exec: exec.clone(),
            order,
            has_ended: false,
        };
        let mut buffer = Vec::new();
        if let StartExecResults::Attached { mut output, .. } =
            client.start_exec(&exec, None).await?
        {
            while let Some(chunk) = output.try_next().await? {
                let max_bytes = ExecResult::MAX_OUTPUT_BYTES - buffer.len();
                let bytes = chunk.into_bytes();
                buffer.extend_from_slice(&bytes[..bytes.len().min(max_bytes)]);
            }
        }
        // The output can end before the command does.
        let mut found = guard.client.inspect_exec(&exec).await?;
        while found.running == Some(true) {
            tokio::time::sleep(EXEC_POLL).await;
            found = guard.client.inspect_exec(&exec).await?;
        }
        guard.has_ended = true;
        exec_result(&found, String::from_utf8_lossy(&buffer).into_owned())
    }

    pub(super) async fn exec_session_inner(
        &self,
        id: &str,
        user: Option<&str>,
        spec: &ExecSpec,
    ) -> Result<Session> {
        let config = ExecConfig {
            attach_stdin: Some(spec.stdin),
            attach_stdout: Some(spec.stdout),
            attach_stderr: Some(spec.stderr),
            tty: Some(spec.tty),
            detach_keys: Some(DETACH_KEYS.into()),
            cmd: Some(spec.argv.clone()),
            user: user.map(str::to_owned),
            ..ExecConfig::default()
        };
        let client = self.client(CALL_TIMEOUT).await?;
        let exec = client.create_exec(id, config).await?.id;
        let mut streams = self.start_exec(&exec, spec.tty).await?;
        streams.output =
            read_ahead::after(command_exit(client.clone(), exec.clone()), streams.output);
        let exit_code = wait_for_exit(client.clone(), exec.clone()).boxed();
        let resize: Resize = Box::new(move |Size { width, height }| {
            let client = client.clone();
            let exec = exec.clone();
            let options = ResizeExecOptions { w: width.into(), h: height.into() };
            async move { Ok(client.resize_exec(&exec, options).await?) }.boxed()
        });
        Ok(Session { streams, resize, exit_code })
    }

    pub(super) async fn attach_inner(&self, id: &str, spec: AttachSpec) -> Result<Session> {
        let path = format!(
            "/containers/{id}/attach?stream=1&stdin={}&stdout={}&stderr={}&detachKeys={DETACH_KEYS}",
            u8::from(spec.stdin),
            u8::from(spec.stdout),
            u8::from(spec.stderr),
        );
        let client = self.client(CALL_TIMEOUT).await?;
        let id = id.to_owned();
        let mut streams = hijack::open(&self.socket, &path, String::new(), spec.tty).await?;
        streams.output =
            read_ahead::after(container_exit(client.clone(), id.clone()), streams.output);
        let resize: Resize = Box::new(move |Size { width, height }| {
            let client = client.clone();
            let id = id.clone();
            let options = ResizeContainerTTYOptions { w: width.into(), h: height.into() };
            async move { Ok(client.resize_container_tty(&id, options).await?) }.boxed()
        });
        Ok(Session { streams, resize, exit_code: std::future::ready(Ok(0)).boxed() })
    }
}
