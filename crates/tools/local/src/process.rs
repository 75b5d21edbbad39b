//! The processes of a local cluster: they are started in the background, found again by their pid
//! files, and stopped by their ids.

use std::fs::{self, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_base::retry::Policy;
use kontiki_io::files;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::signal::unix::SignalKind;

use super::layout::Layout;

/// The beginning of the process name in `/proc/PID/stat`. A downloaded binary may have a longer
/// name, such as `kontiki-0.1.0`.
const PROGRAM: &str = "kontiki";

/// Environment variable that tells a server or agent to leave its parent's session.
pub const DETACHED: &str = "KONTIKI_DETACHED";
/// Environment variable for `--now` of a cleanup. A binary of an older version ignores it, whereas
/// it would refuse the flag.
pub const KILL_PODS: &str = "KONTIKI_KILL_PODS";
/// The time that a process has to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The process that connects this machine with nodes in containers.
pub const RELAY: &str = "relay";

/// A process of the cluster, by name.
#[derive(Debug, Clone)]
pub struct Process {
    /// Such as `server-1` or `node-1`.
    pub name: String,
    pid_file: PathBuf,
    config: PathBuf,
    log: PathBuf,
}

impl Process {
    /// The process called `name`, running or not.
    pub fn new(layout: &Layout, name: &str) -> Self {
        Self {
            name: name.into(),
            pid_file: layout.run().join(format!("{name}.pid")),
            config: if name == RELAY { layout.settings() } else { layout.config(name) },
            log: layout.logs().join(format!("{name}.log")),
        }
    }

    /// All processes that have a pid file, agents first.
    pub fn all(layout: &Layout) -> Vec<Self> {
        let mut names: Vec<String> = fs::read_dir(layout.run())
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".pid")?.to_owned()))
            .collect();
        names.sort();
        names.iter().map(|name| Self::new(layout, name)).collect()
    }

    /// Writes the missing pid files of processes whose `kontiki up` was killed before it could.
    pub fn adopt_orphans(layout: &Layout) -> Result<()> {
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
        for entry in processes {
            let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let command = String::from_utf8_lossy(&command);
            let words: Vec<&str> = command.split('\0').collect();
            let (name, config) = match &words[..] {
                [_, "server" | "agent", "--config", config, ..]
                | [_, "local", "node", "--config", config, ..] => {
                    let name = Path::new(config).file_stem().unwrap_or_default();
                    (name.to_string_lossy(), Path::new(config))
                }
                [_, "local", RELAY, "--config", config, ..] => (RELAY.into(), Path::new(config)),
                _ => continue,
            };
            let process = Self::new(layout, &name);
            let pid = entry.file_name().to_string_lossy().into_owned();
            // In a container, the same path is a different file.
            let is_in_container = file_identity(&pid, "root")
                .is_some_and(|root| Some(root) != file_identity("self", "root"));
            if process.config == config && !is_in_container && process.pid().is_none() {
                files::create_private_dir(&layout.run())?;
                process.write_pid_file(&pid)?;
            }
        }
        Ok(())
    }

    pub fn is_server(&self) -> bool {
        self.name.starts_with("server-")
    }

    pub fn is_node(&self) -> bool {
        self.name.starts_with("node-")
    }

    /// Whether `path` is another path to the process's config file, such as one with `..` or a
    /// symbolic link.
    fn is_config(&self, path: &str) -> bool {
        let path = Path::new(path);
        path.is_absolute()
            && path.file_name() == self.config.file_name()
            && matches!((path.canonicalize(), self.config.canonicalize()), (Ok(a), Ok(b)) if a == b)
    }

    fn write_pid_file(&self, pid: &str) -> Result<()> {
        files::write_private(&self.pid_file, format!("{pid}\n").as_bytes())
    }

    /// The pid, if the process is running and the pid has not been reused by another program. A
    /// process has no command line while it starts or exits, but may hold its ports, so it counts
    /// as running until its last thread is gone.
    pub fn pid(&self) -> Option<Pid> {
        let pid: i32 = fs::read_to_string(&self.pid_file).ok()?.trim().parse().ok()?;
        let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let config = self.config.to_string_lossy();
        let command = String::from_utf8_lossy(&command);
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (name, rest) = stat.rsplit_once(") ")?;
        let is_ours = if command.is_empty() {
            name.contains(&format!("({PROGRAM}"))
        } else {
            command.contains(&*config) || command.split('\0').any(|word| self.is_config(word))
        };
        let n_threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        let has_ended = rest.starts_with('Z') && n_threads <= 1;
        (is_ours && !has_ended).then(|| Pid::from_raw(pid))
    }

    /// Whether the process runs a different binary than this command, for example after a rebuild.
    /// A binary that `kontiki upgrade` has put into the data directory does not count, because a
    /// restart would keep it.
    pub fn runs_other_binary(&self) -> bool {
        let Some(pid) = self.pid() else {
            return false;
        };
        let path = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        let upgrades = Path::new(&self.name).join("upgrade");
        let is_upgraded = path.parent().is_some_and(|it| it.ends_with(upgrades));
        let binary = file_identity(&pid.to_string(), "exe");
        !is_upgraded && binary.is_some() && binary != file_identity("self", "exe")
    }

    /// Whether the process runs, and its config has changed since it was started.
    pub fn has_outdated_config(&self) -> bool {
        let modified = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
        // The relay reads the settings, which each start writes again.
        self.name != RELAY
            && self.pid().is_some()
            && modified(&self.config) > modified(&self.pid_file)
    }

    /// Starts the process unless it is running. Returns whether it was started.
    pub fn ensure(&self, subcommand: &str) -> Result<bool> {
        if self.pid().is_some() {
            return Ok(false);
        }
        self.start(subcommand).map(|()| true)
    }

    /// Starts `kontiki SUBCOMMAND --config FILE`, its output going to the log.
    fn start(&self, subcommand: &str) -> Result<()> {
        for folder in [&self.pid_file, &self.log] {
            files::create_private_dir(folder.parent().unwrap_or(Path::new("/")))?;
        }
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .with_context(|| format!("cannot write {}", self.log.display()))?;
        let child = Command::new(std::env::current_exe()?)
            .args(subcommand.split(' '))
            .arg("--config")
            .arg(&self.config)
            .env(DETACHED, "1")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {}", self.name))?;
        self.write_pid_file(&child.id().to_string())
    }

    /// Fails with the last line of its log if it is no longer running.
    pub fn check_running(&self) -> Result<()> {
        if self.pid().is_some() {
            return Ok(());
        }
        let name = &self.name;
        let line = self.last_line();
        let log = self.log.display();
        bail!("{name} exited: {line} (full log: {log})")
    }

    fn last_line(&self) -> String {
        const TAIL_BYTES: u64 = 4096;
        let tail = || -> std::io::Result<String> {
            let mut file = fs::File::open(&self.log)?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).trim_end().to_owned())
        };
        tail().unwrap_or_default().lines().last().unwrap_or("no log output").to_owned()
    }

    /// Sends a signal, unless the process has ended.
    fn signal(&self, pid: Pid, signal: Signal) -> Result<()> {
        if kill(pid, signal) == Err(Errno::EPERM) {
            let name = &self.name;
            bail!(
                "{name} (process {pid}) belongs to another user. Run this command as the user who \
                 started the cluster."
            );
        }
        Ok(())
    }

    /// Asks an agent to stop its pods, and waits until it has exited. The pods' grace periods limit
    /// that wait. An agent that is still starting, or of an older version, exits at once.
    pub async fn halt(&self) -> Result<()> {
        if let Some(pid) = self.pid() {
            self.signal(pid, Signal::SIGUSR1)?;
            // A process that was paused would never see the signal.
            self.signal(pid, Signal::SIGCONT)?;
            while !self.wait_for_exit(STOP_TIMEOUT).await {}
        }
        let _ = fs::remove_file(&self.pid_file);
        Ok(())
    }

    /// Sends SIGTERM, and SIGKILL if the process is still running after `STOP_TIMEOUT`.
    pub async fn stop(&self) -> Result<()> {
        let name = &self.name;
        if let Some(pid) = self.pid() {
            self.signal(pid, Signal::SIGTERM)?;
            if !self.wait_for_exit(STOP_TIMEOUT).await {
                let _ = kill(pid, Signal::SIGKILL);
                if !self.wait_for_exit(STOP_TIMEOUT).await {
                    bail!("{name} (process {pid}) is still running after SIGKILL");
                }
            }
        }
        let _ = fs::remove_file(&self.pid_file);
        Ok(())
    }

    async fn wait_for_exit(&self, timeout: Duration) -> bool {
        let mut attempts = Policy::within(timeout, POLL_INTERVAL).start();
        while attempts.next().await {
            if self.pid().is_none() {
                return true;
            }
            reap();
        }
        false
    }
}

/// Resolves on the signal of [`Process::halt`]. After this call, that signal no longer terminates
/// the process.
pub fn halt_signal() -> Result<impl Future<Output = ()> + Send + 'static> {
    let mut signal = tokio::signal::unix::signal(SignalKind::user_defined1())?;
    Ok(async move {
        signal.recv().await;
    })
}

/// Device and inode of `/proc/PROCESS/NAME`.
fn file_identity(process: &str, name: &str) -> Option<(u64, u64)> {
    let file = fs::metadata(format!("/proc/{process}/{name}")).ok()?;
    Some((file.dev(), file.ino()))
}

/// Reaps exited children, so that they do not linger as zombies.
pub fn reap() {
    use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
    while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
        if status == WaitStatus::StillAlive {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_without_pid_file_is_adopted_and_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        // A shell that runs a script named `server` has the command line of a replica.
        fs::write(dir.path().join("server"), "echo; read -r line").unwrap();
        let mut child = Command::new("sh")
            .current_dir(dir.path())
            .args(["server", "--config"])
            .arg(layout.config("server-1"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // `spawn` can return before the kernel has set the command line, so wait for the script's
        // first output.
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let process = Process::new(&layout, "server-1");
        assert_eq!(process.pid(), None);
        Process::adopt_orphans(&layout).unwrap();
        assert_eq!(process.pid(), Some(Pid::from_raw(child.id() as i32)));
        // The same directory by another path.
        fs::create_dir(layout.configs()).unwrap();
        fs::write(layout.config("server-1"), "").unwrap();
        let detour = Layout::new(&layout.configs().join(".."));
        assert_eq!(Process::new(&detour, "server-1").pid(), process.pid());
        process.stop().await.unwrap();
        assert!(process.pid().is_none() && Process::all(&layout).is_empty());
        let _ = child.wait();
    }
}
