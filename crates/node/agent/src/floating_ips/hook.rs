//! Runs the program in `floating-ip-hook` once, with a timeout.
//!
//! The program's output only goes to the agent's log, because it may contain the provider's
//! credentials.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::{Child, Command};
use tokio::time::timeout;

pub const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot run {}: {source}", program.display())]
    Run { program: PathBuf, source: io::Error },
    #[error("{} ended with {status}", program.display())]
    Failed { program: PathBuf, status: ExitStatus },
    #[error("{} did not end within {} s", program.display(), TIMEOUT.as_secs())]
    TimedOut { program: PathBuf },
}

/// A child process that leads a process group. Dropping this kills the whole group if the child
/// still runs, because a script usually makes its request in another process, such as curl.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `id` returns `None` once the child has been reaped, so this never signals a process that
        // has reused the id.
        if let Some(id) = self.0.id() {
            let _ = killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL);
        }
    }
}

pub async fn run(program: PathBuf, address: IpAddr, node: String) -> Result<(), Error> {
    let running = async {
        let mut command = Command::new(&program);
        command.args([address.to_string(), node]).stdin(Stdio::null()).process_group(0);
        let mut group = ProcessGroup(command.spawn()?);
        group.0.wait().await
    };
    let outcome: Result<io::Result<ExitStatus>, _> = timeout(TIMEOUT, running).await;
    match outcome {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(Error::Failed { program, status }),
        Ok(Err(source)) => Err(Error::Run { program, source }),
        Err(_) => Err(Error::TimedOut { program }),
    }
}
