//! Starts a traffic process that is independent of the agent. The process shares nothing with the
//! agent that would end it when the agent ends, or that would make other programs wait for it.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kontiki_base::random::{Random as _, SystemRandom};
use nix::unistd::Pid;

/// The running binary, even if its file has been replaced or deleted.
const RUNNING: &str = "/proc/self/exe";
/// A log file of the process's own is emptied at a start if it is larger than this.
const MAX_LOG_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Launcher {
    /// Runs this binary with arguments that make it call [`crate::detach`] and [`crate::serve`].
    Process(Vec<String>),
    /// Runs a thread in place of a process. This is for a node in a container, whose processes all
    /// end with the agent, and whose binary cannot be started in the engine's file system.
    Thread,
}

/// The cgroup of a new process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    Inherited,
    /// A scope of systemd.
    Scope,
}

impl Launcher {
    /// Changes when a new process would differ from the last one.
    pub(super) fn fingerprint(&self) -> io::Result<String> {
        let binary = fs::metadata(RUNNING)?;
        let (device, inode) = identity(&binary);
        Ok(format!("{device}:{inode}:{}:{} {self:?}", binary.len(), binary.mtime()))
    }

    /// Whether the agent is a service of systemd, which ends all processes in a service's cgroup
    /// when the main one exits. `KillMode` could prevent that, but upgrades do not replace units.
    pub(super) fn needs_scope(&self) -> bool {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        *self != Self::Thread
            && read("/proc/1/comm").trim() == "systemd"
            && is_in_service(&read("/proc/self/cgroup"))
    }

    /// Returns the id of the new process, unless it is a thread.
    pub(super) fn launch(
        &self,
        listener: UnixListener,
        placement: Placement,
        log: &Path,
    ) -> io::Result<Option<Pid>> {
        let Self::Process(arguments) = self else {
            return spawn_thread(listener).map(|()| None);
        };
        let mut command = match placement {
            Placement::Scope => in_scope(),
            Placement::Inherited => {
                let mut command = Command::new(RUNNING);
                command.arg0("kontiki");
                command
            }
        };
        command
            .args(arguments)
            .current_dir("/")
            .stdin(OwnedFd::from(listener))
            .stdout(Stdio::null())
            .stderr(log_output(log).map_or_else(|_| Stdio::null(), Stdio::from))
            .spawn()
            .map(|child| Some(Pid::from_raw(child.id().cast_signed())))
    }
}

fn spawn_thread(listener: UnixListener) -> io::Result<()> {
    let serve = move || -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(crate::serve(listener, Box::pin(std::future::pending::<()>())))
    };
    let thread = std::thread::Builder::new().name("kontiki-traffic".into()).spawn(move || {
        if let Err(error) = serve() {
            tracing::error!(%error, "failed to serve DNS and the proxy");
        }
    });
    thread.map(drop)
}

/// Whether the text of `/proc/PID/cgroup` names a service in the hierarchy that systemd manages.
fn is_in_service(cgroups: &str) -> bool {
    cgroups
        .lines()
        .filter(|line| line.starts_with("0::") || line.contains(":name=systemd:"))
        .any(|line| line.ends_with(".service"))
}

/// `systemd-run` moves itself to a new scope, and then executes this binary.
fn in_scope() -> Command {
    let mut command = Command::new("systemd-run");
    command
        .args(["--scope", "--quiet", "--collect", "--no-ask-password"])
        .arg(format!("--unit=kontiki-traffic-{:016x}", SystemRandom.bits()))
        .arg("--description=Kontiki DNS and proxy")
        // With its default dependencies, the scope would be stopped at the start of a shutdown,
        // while the pods that the agent terminates still need DNS.
        .arg("--property=DefaultDependencies=no")
        .arg("--")
        .arg(own_binary());
    command
}

/// A path by which another program can start the running binary.
fn own_binary() -> PathBuf {
    let of = |path: &Path| fs::metadata(path).ok().map(|file| identity(&file));
    let intact = std::env::current_exe().ok().filter(|path| of(path) == of(Path::new(RUNNING)));
    intact.unwrap_or_else(|| format!("/proc/{}/exe", std::process::id()).into())
}

/// The agent's standard error if that is a file or the journal, and otherwise the file at `path`.
/// The reader of a pipe would wait for the process, and a terminal would get its lines for ever.
fn log_output(path: &Path) -> io::Result<File> {
    let own = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let found = own.metadata()?;
    let (device, inode) = identity(&found);
    let journal = std::env::var("JOURNAL_STREAM");
    if found.is_file() || journal.is_ok_and(|it| it == format!("{device}:{inode}")) {
        return Ok(own);
    }
    let file = File::options().append(true).create(true).mode(0o600).open(path)?;
    if file.metadata()?.len() > MAX_LOG_BYTES {
        file.set_len(0)?;
    }
    Ok(file)
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_recognized_in_both_versions_of_cgroups() {
        let unit = "/system.slice/system-kontiki.slice/kontiki@agent.service";
        assert!(is_in_service(&format!("0::{unit}\n")));
        assert!(is_in_service(&format!("4:memory:/\n1:name=systemd:{unit}\n")));
        assert!(!is_in_service("0::/user.slice/user-0.slice/session-3.scope\n"));
        assert!(!is_in_service("4:memory:/system.slice/ssh.service\n0::/user.slice/a.scope\n"));
    }
}
