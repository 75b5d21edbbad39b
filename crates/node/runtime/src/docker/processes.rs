//! Runs commands in containers and attaches to containers, through Docker's exec and attach.

use bollard::models::ExecConfig;
use bollard::query_parameters::{ResizeContainerTTYOptions, ResizeExecOptions};
use kontiki_base::task::{TaskKind, spawn};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tokio::runtime::Handle;

use super::{CALL_TIMEOUT, Docker, hijack};
use crate::{AttachSpec, ExecSpec, Result, Size, Streams};

/// Docker detaches from a terminal when it reads a sequence of keys, by default two that shells use. Kubernetes has no such
/// feature, so this sequence is chosen such that nobody types it.
const DETACH_KEYS: &str = "ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^,ctrl-^";

/// A command whose caller waits for its result. Docker would let it continue without the caller, for example after the timeout
/// of a probe, so dropping this kills it.
pub(super) struct KillOnDrop {
    client: bollard::Docker,
    exec: String,
    pub(super) has_ended: bool,
}

impl KillOnDrop {
    pub(super) fn new(client: bollard::Docker, exec: String) -> Self {
        Self {
            client,
            exec,
            has_ended: false,
        }
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Without an executor the agent itself is ending.
        if self.has_ended || Handle::try_current().is_err() {
            return;
        }
        let (client, exec) = (self.client.clone(), std::mem::take(&mut self.exec));
        drop(spawn(TaskKind::Command, async move {
            let found = client.inspect_exec(&exec).await.unwrap_or_default();
            let pid = found.pid.filter(|_| found.running == Some(true));
            // Never signal a pid below 2: that would hit init, a process group or all processes.
            let pid = pid.and_then(|pid| i32::try_from(pid).ok());
            if let Some(pid) = pid.filter(|pid| *pid > 1)
                && let Err(error) = kill(Pid::from_raw(pid), Signal::SIGKILL)
            {
                tracing::debug!(%error, pid, "failed to kill an abandoned command");
            }
        }));
    }
}

impl Docker {
    pub(super) async fn exec_create_inner(&self, id: &str, spec: &ExecSpec) -> Result<String> {
        let config = ExecConfig {
            attach_stdin: Some(spec.stdin),
            attach_stdout: Some(spec.stdout),
            attach_stderr: Some(spec.stderr),
            tty: Some(spec.tty),
            detach_keys: Some(DETACH_KEYS.into()),
            cmd: Some(spec.argv.clone()),
            ..ExecConfig::default()
        };
        let client = self.client(CALL_TIMEOUT).await?;
        let created = client.create_exec(id, config).await?;
        Ok(created.id)
    }

    pub(super) async fn exec_start_inner(&self, exec: &str, tty: bool) -> Result<Streams> {
        let body = json!({"Detach": false, "Tty": tty}).to_string();
        let path = format!("/exec/{exec}/start");
        hijack::open(&self.socket, &path, body, tty).await
    }

    pub(super) async fn exec_resize_inner(&self, exec: &str, size: Size) -> Result<()> {
        let options = ResizeExecOptions {
            w: size.width.into(),
            h: size.height.into(),
        };
        let client = self.client(CALL_TIMEOUT).await?;
        Ok(client.resize_exec(exec, options).await?)
    }

    pub(super) async fn exec_code_inner(&self, exec: &str) -> Result<Option<i32>> {
        let client = self.client(CALL_TIMEOUT).await?;
        let found = client.inspect_exec(exec).await?;
        let code = found.exit_code.filter(|_| found.running != Some(true));
        Ok(code.map(|code| code as i32))
    }

    pub(super) async fn attach_inner(&self, id: &str, spec: AttachSpec) -> Result<Streams> {
        let path = format!(
            "/containers/{id}/attach?stream=1&stdin={}&stdout={}&stderr={}&detachKeys={DETACH_KEYS}",
            u8::from(spec.stdin),
            u8::from(spec.stdout),
            u8::from(spec.stderr),
        );
        hijack::open(&self.socket, &path, String::new(), spec.tty).await
    }

    pub(super) async fn resize_inner(&self, id: &str, size: Size) -> Result<()> {
        let options = ResizeContainerTTYOptions {
            w: size.width.into(),
            h: size.height.into(),
        };
        let client = self.client(CALL_TIMEOUT).await?;
        let resized = client.resize_container_tty(id, options).await;
        Ok(resized?)
    }
}
