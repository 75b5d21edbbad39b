//! A process that need not be a child of this one. It is held by a pidfd, so no signal can reach
//! another process that has got its id.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions};
use tokio::net::unix::pipe::Receiver;
use tokio::time::timeout;

use crate::error::Error;

/// How long a process gets to end after each of SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct Process {
    pid: Pid,
    /// Only used to wait until the pidfd is readable, which `AsyncFd` needs unsafe code for.
    fd: Receiver,
}

impl Process {
    pub fn open(pid: i32) -> io::Result<Self> {
        let pid = Pid::from_raw(pid.max(0)).ok_or(io::ErrorKind::InvalidInput)?;
        let fd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Self { pid, fd: Receiver::from_owned_fd_unchecked(fd)? })
    }

    /// The process with this id, if it runs with a flag that has this value.
    pub fn with_flag(pid: i32, flag: &str, value: &Path) -> Option<Self> {
        let has_flag = || {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let words: Vec<&OsStr> = line.split(|it| *it == 0).map(OsStr::from_bytes).collect();
            words.windows(2).any(|pair| pair[0] == flag && pair[1] == value)
        };
        // The second check shows that the id was not reused before it was opened.
        has_flag().then(|| Self::open(pid).ok()).flatten().filter(|_| has_flag())
    }

    /// Returns when the process has ended. A child is reaped, also one from before an `exec`.
    pub async fn exited(&self) {
        // This only fails while the runtime shuts down.
        let _ = self.fd.readable().await;
        let _ = rustix::process::waitpid(Some(self.pid), WaitOptions::NOHANG);
    }

    pub async fn terminate(&self) -> Result<(), Error> {
        match self.end_with(Signal::TERM).await {
            Ok(()) => Ok(()),
            Err(_) => self.kill().await,
        }
    }

    pub async fn kill(&self) -> Result<(), Error> {
        self.end_with(Signal::KILL).await
    }

    async fn end_with(&self, signal: Signal) -> Result<(), Error> {
        // This fails for a process that has ended.
        let _ = rustix::process::pidfd_send_signal(&self.fd, signal);
        let pid = self.pid.as_raw_nonzero().get();
        timeout(STOP_TIMEOUT, self.exited()).await.map_err(|_| Error::Unkillable(pid))
    }
}
