//! Runs the commands of probes and hooks through containerd's own API.
//!
//! CRI's `ExecSync` does not reveal the command's process, so the children of an abandoned command
//! could not be killed. It also waits for as long as any background process keeps the output open.

use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;

use super::connection::Connection;
use super::native_messages::{
    Any, DELETE_PROCESS, EXEC_PROCESS, ExecProcessRequest, KILL_PROCESS, KillRequest, ProcessId,
    START_PROCESS, StartResponse, WAIT_PROCESS, WaitResponse,
};
use super::{CALL_TIMEOUT, Cri, WAIT_TIMEOUT, file_error, oci};
use crate::process_tree::{KillOrder, ProcessTree};
use crate::{Error, ExecResult, Result};

const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";
/// How long the result waits for the end of the output after the command has ended, as on Docker.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_BYTES: usize = 16 * 1024;

type Caller = oneshot::Sender<Result<ExecResult>>;

impl Cri {
    pub(super) async fn exec_inner(
        &self,
        id: &str,
        argv: &[String],
        order: KillOrder,
    ) -> Result<ExecResult> {
        let mut spec = oci::spec(&self.connection, id).await?.0["process"].take();
        spec["args"] = argv.into();
        spec["terminal"] = false.into();
        let exec_id = SystemRandom.uuid();
        let command = Command {
            connection: self.connection.clone(),
            container_pid: self.pid(id).await?,
            output: Output::create(self.config.state_dir.join("exec"), &exec_id)?,
            process: ProcessId { container_id: id.into(), exec_id },
            order,
        };
        let (caller, result) = oneshot::channel();
        // The task outlives a caller that gives up, in order to kill the command.
        drop(spawn(TaskKind::Command, command.run(spec.to_string(), caller)));
        result
            .await
            .unwrap_or_else(|_| Err(Error::Unreachable("the agent is shutting down".into())))
    }
}

struct Command {
    connection: Connection,
    process: ProcessId,
    container_pid: u32,
    output: Output,
    order: KillOrder,
}

impl Command {
    async fn run(mut self, spec: String, mut caller: Caller) {
        let code = match self.start(spec).await {
            Ok(pid) => self.wait(pid, &mut caller).await,
            Err(error) => Err(error),
        };
        let Self { connection, process, mut output, .. } = self;
        // The shim responds when it has copied all of the output.
        let mut deleted =
            Box::pin(connection.unary::<_, ()>(DELETE_PROCESS, process, CALL_TIMEOUT));
        let in_time = output.read_during(tokio::time::timeout(OUTPUT_TIMEOUT, &mut deleted)).await;
        let _ = caller.send(code.map(|code| ExecResult { code, output: output.text() }));
        if in_time.is_err() {
            // A failure leaves a small record in the shim, until the container ends.
            let _ = output.read_during(deleted).await;
        }
    }

    async fn start(&self, spec: String) -> Result<u32> {
        let path = self.output.path.display().to_string();
        let request = ExecProcessRequest {
            container_id: self.process.container_id.clone(),
            exec_id: self.process.exec_id.clone(),
            stdout: path.clone(),
            stderr: path,
            spec: Some(Any { type_url: PROCESS_TYPE.into(), value: spec.into() }),
        };
        match self.connection.unary(EXEC_PROCESS, request, CALL_TIMEOUT).await {
            Ok(()) => {}
            Err(Error::NotFound(_)) => {
                let id = &self.process.container_id;
                return Err(Error::Conflict(format!("the container {id} is not running")));
            }
            Err(error) => return Err(error),
        }
        let started =
            self.connection.unary(START_PROCESS, self.process.clone(), CALL_TIMEOUT).await;
        // Both ends are open now, and an agent that is killed would leave the file behind.
        let _ = std::fs::remove_file(&self.output.path);
        started.map(|StartResponse { pid }| pid)
    }

    /// The exit code. The command is killed if the caller or containerd goes away first.
    async fn wait(&mut self, pid: u32, caller: &mut Caller) -> Result<i32> {
        let ended = self.connection.unary(WAIT_PROCESS, self.process.clone(), WAIT_TIMEOUT);
        let result = tokio::select! {
            result = self.output.read_during(ended) => result,
            () = caller.closed() => Err(Error::Refused("the command was abandoned".into())),
        };
        if result.is_err() {
            self.kill(pid).await;
        }
        result.map(|WaitResponse { exit_status }| exit_status.cast_signed())
    }

    async fn kill(&self, pid: u32) {
        let ProcessId { container_id, exec_id } = self.process.clone();
        // A runtime with virtual machines reports the same process for the container and for all
        // of its commands.
        if let Ok(leader @ 2..) = i32::try_from(pid)
            && pid != self.container_pid
        {
            let tree = ProcessTree { leader, cgroup: container_id.clone() };
            let order = self.order;
            let _ = tokio::task::spawn_blocking(move || tree.kill(order)).await;
        }
        // This fails if the command has already ended. Only an ended one can be deleted.
        let request = KillRequest { container_id, exec_id, signal: Signal::SIGKILL as u32 };
        let _ = self.connection.unary::<_, ()>(KILL_PROCESS, request, CALL_TIMEOUT).await;
        let _ =
            self.connection.unary::<_, ()>(WAIT_PROCESS, self.process.clone(), CALL_TIMEOUT).await;
    }
}

/// The named pipe into which the shim copies both output streams, and the first bytes from it.
struct Output {
    path: PathBuf,
    pipe: pipe::Receiver,
    kept: Vec<u8>,
}

impl Output {
    fn create(dir: PathBuf, name: &str) -> Result<Self> {
        let path = dir.join(name);
        let pipe = std::fs::create_dir_all(dir)
            .and_then(|()| Ok(nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?))
            // With a writer of our own, reads wait instead of finding the end before the start.
            .and_then(|()| pipe::OpenOptions::new().read_write(true).open_receiver(&path))
            .map_err(|error| file_error(&path, &error))?;
        Ok(Self { path, pipe, kept: Vec::new() })
    }

    /// Awaits `work`, and meanwhile keeps the pipe from filling up.
    async fn read_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let mut buffer = Vec::with_capacity(READ_BYTES);
        loop {
            buffer.clear();
            tokio::select! {
                result = &mut work => return result,
                Ok(1..) = self.pipe.read_buf(&mut buffer) => {
                    let room = ExecResult::MAX_OUTPUT_BYTES - self.kept.len();
                    self.kept.extend_from_slice(&buffer[..buffer.len().min(room)]);
                }
            }
        }
    }

    fn text(&self) -> String {
        // A direct read also finds the bytes that tokio has not been notified of yet.
        let mut rest = vec![0; ExecResult::MAX_OUTPUT_BYTES - self.kept.len()];
        let n_bytes = nix::unistd::read(self.pipe.as_fd(), &mut rest).unwrap_or(0);
        String::from_utf8_lossy(&[&self.kept, &rest[..n_bytes]].concat()).into_owned()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}
