//! Signals and waits for a process that need not be our child. The process is held by a pidfd, so a
//! signal can never reach another process that has reused the PID.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions};
use tokio::net::unix::pipe::Receiver;
use tokio::time::timeout;

use crate::error::Error;
use crate::paths;

/// How long a process gets to end after each of SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct Process {
    pid: Pid,
    /// The pidfd. It is wrapped in a pipe receiver only to wait until it is readable, because
    /// `AsyncFd` would need unsafe code.
    fd: Receiver,
}

impl Process {
    pub fn open(pid: i32) -> io::Result<Self> {
        let pid = Pid::from_raw(pid.max(0)).ok_or(io::ErrorKind::InvalidInput)?;
        let fd = rustix::process::pidfd_open(pid, PidfdFlags::empty())?;
        Ok(Self { pid, fd: Receiver::from_owned_fd_unchecked(fd)? })
    }

    /// Opens the process with this PID, if its command line has `flag` with `value`.
    pub fn with_flag(pid: i32, flag: &str, value: &Path) -> Option<Self> {
        let has_flag = || flag_value(&command_line(pid), flag).is_some_and(|it| it == value);
        if !has_flag() {
            return None;
        }
        let process = Self::open(pid).ok()?;
        // The second check shows that the id was not reused before it was opened.
        has_flag().then_some(process)
    }

    pub fn id(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// Waits until the process has ended. Reaps the process if it is our child, which includes
    /// children from before the agent's last `exec`.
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
        timeout(STOP_TIMEOUT, self.exited()).await.map_err(|_| Error::Unkillable(self.id()))
    }
}

/// The PIDs of the processes with this name. The kernel keeps only 15 bytes of a name. Processes of
/// other users and in containers are left out, because anybody can choose any name.
pub(crate) fn named(name: &str) -> Vec<i32> {
    let own_uid = nix::unistd::geteuid().as_raw();
    let own_namespace = fs::read_link("/proc/self/ns/pid").ok();
    let matching = |dir: &PathBuf| {
        let pid = dir.file_name()?.to_str()?.parse().ok()?;
        let is_match = fs::read(dir.join("comm")).ok()?.trim_ascii_end() == name.as_bytes()
            && dir.metadata().ok()?.uid() == own_uid
            && fs::read_link(dir.join("ns/pid")).ok() == own_namespace;
        is_match.then_some(pid)
    };
    paths::list(Path::new("/proc")).iter().filter_map(matching).collect()
}

/// The arguments of a process. Empty if the process has ended.
pub(crate) fn command_line(pid: i32) -> Vec<OsString> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words = line.split(|it| *it == 0).filter(|word| !word.is_empty());
    words.map(|word| OsStr::from_bytes(word).to_owned()).collect()
}

pub(crate) fn flag_value<'a>(words: &'a [OsString], flag: &str) -> Option<&'a Path> {
    words.windows(2).find(|pair| pair[0] == flag).map(|pair| Path::new(&pair[1]))
}

/// The PIDs of all processes that have children. This reads the parent of every process, because
/// not every kernel has `/proc/PID/task/TID/children`.
pub(crate) fn parents() -> io::Result<BTreeSet<i32>> {
    // The format is `pid (name) state parent ...`, and the name can contain any bytes.
    let parent = |stat: &[u8]| -> Option<i32> {
        let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        fields.split_whitespace().nth(1)?.parse().ok()
    };
    let mut parents = BTreeSet::new();
    for entry in fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse::<i32>() else {
            continue;
        };
        match fs::read(format!("/proc/{pid}/stat")) {
            Err(it) if matches!(Errno::from_io_error(&it), Some(Errno::NOENT | Errno::SRCH)) => {}
            stat => parents.extend(parent(&stat?)),
        }
    }
    Ok(parents)
}
