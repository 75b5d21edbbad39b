//! Starts containerd so that it outlives the agent, and keeps it running.
//!
//! ```text
//!  a containerd runs? ──with these programs and this config──▶ adopt it ─┐
//!        │ no     └──with others──▶ stop it ─┐                           ▼
//!        └───────────────────────────────────┴─▶ start one ─▶ wait for its end ─▶ again
//! ```

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use kontiki_base::backoff::Backoff;
use kontiki_base::random::{Random as _, SystemRandom};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Error, cannot};
use crate::paths::{self, Paths};
use crate::process::Process;
use crate::{Containerd, Settings, archive, config, programs, standard_socket};

const CONFIG_FLAG: &str = "--config";
/// How long containerd may take until it listens. It first reconnects to the shims of all pods.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RESTART: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// A process that has run for this long ends a row of failures.
const STABLE_PERIOD: Duration = Duration::from_secs(10);
/// How often the log is rotated if it is due, and unused programs are removed.
const HOUSEKEEPING_PERIOD: Duration = Duration::from_secs(60);
const MAX_LOG_BYTES: u64 = 10 << 20;
/// How much of the end of the log is searched for the reason of a failure.
const TAIL_BYTES: u64 = 2048;
/// The prefixes of the agent's environment variables that containerd gets too. Others, such as
/// `NOTIFY_SOCKET`, are meant for the agent alone.
const INHERITED_VARIABLES: [&str; 8] = [
    "CONTAINERD_",
    "DBUS_SYSTEM_BUS_ADDRESS",
    "HOME",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "SSL_CERT_",
    "TMPDIR",
];

/// A containerd that is ready to be started.
#[derive(Debug)]
pub struct Daemon {
    containerd: Containerd,
    programs: PathBuf,
    config: String,
    base_spec: String,
    environment: BTreeMap<String, OsString>,
    uses_standard_paths: bool,
}

#[derive(Debug, Clone, Copy)]
enum Placement {
    /// The agent's cgroup.
    Inherited,
    /// A scope of systemd.
    Scope,
}

impl Daemon {
    pub(crate) fn new(
        containerd: Containerd,
        programs: PathBuf,
        settings: &Settings,
    ) -> Result<Self, Error> {
        let Containerd { paths, host } = &containerd;
        let bin = programs.join("bin");
        let search_path = std::env::join_paths([&bin].into_iter().chain(&host.search_path))
            .map_err(|error| cannot("use", &bin)(io::Error::other(error)))?;
        let is_inherited = |name: &str| {
            INHERITED_VARIABLES.iter().any(|it| name.to_ascii_uppercase().starts_with(it))
        };
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| is_inherited(name))
            .chain([("PATH".to_owned(), search_path)])
            .collect();
        Ok(Self {
            config: config::build(paths, host, settings)?.to_string(),
            base_spec: settings.base_runtime_spec.clone(),
            uses_standard_paths: settings.uses_standard_paths(host),
            containerd,
            programs,
            environment,
        })
    }

    /// Returns when a containerd with these programs and this config listens.
    pub async fn start(&self) -> Result<(), Error> {
        self.ensure_running().await.map(drop)
    }

    /// Returns when any containerd of the node listens. This is for commands beside the agent:
    /// their environment differs, so with [`Self::start`] each would replace the other's process.
    pub async fn start_unless_running(&self) -> Result<(), Error> {
        match running(&self.containerd.paths) {
            Some(process) => self.wait_until_listening(process, 0).await.map(drop),
            None => self.start().await,
        }
    }

    /// Starts containerd again whenever it ends. If the future is dropped, it keeps running.
    pub async fn supervise(&self) -> Infallible {
        let mut backoff = RESTART;
        loop {
            match self.ensure_running().await {
                Ok(process) => {
                    let started = Instant::now();
                    while timeout(HOUSEKEEPING_PERIOD, process.exited()).await.is_err() {
                        self.tidy_up();
                    }
                    let log = self.containerd.log();
                    tracing::warn!(log = %log.display(), "containerd has exited; starting it again");
                    if started.elapsed() >= STABLE_PERIOD {
                        backoff.reset();
                    }
                }
                Err(error) => tracing::error!(%error, "failed to start containerd"),
            }
            sleep(backoff.next_delay(&SystemRandom)).await;
        }
    }

    async fn ensure_running(&self) -> Result<Process, Error> {
        let Containerd { paths, host } = &self.containerd;
        let fingerprint = self.fingerprint().map_err(cannot("write", &paths.fingerprint()))?;
        let is_current = fs::read_to_string(paths.fingerprint()).is_ok_and(|it| it == fingerprint);
        let process = match running(paths) {
            Some(process) if is_current => self.wait_until_listening(process, 0).await?,
            found => {
                if let Some(process) = found {
                    tracing::info!("replacing containerd, whose programs or config have changed");
                    process.terminate().await?;
                }
                paths.create_run()?;
                paths::write(&paths.config(), &self.config)?;
                paths::write(&paths.base_spec(), &self.base_spec)?;
                paths::write(&paths.fingerprint(), &fingerprint)?;
                self.launch().await?
            }
        };
        programs::select(paths, &self.programs)?;
        paths::link(&paths.socket_link(), &paths.socket())?;
        if self.uses_standard_paths
            && let Err(error) = standard_socket::claim(paths, host)
        {
            tracing::warn!(%error, "add-ons will not find containerd at its standard path");
        }
        Ok(process)
    }

    fn fingerprint(&self) -> io::Result<String> {
        // The `PATH` names the programs.
        let all = format!("{:?}", (&self.config, &self.base_spec, &self.environment));
        archive::sha256(all.as_bytes())
    }

    async fn launch(&self) -> Result<Process, Error> {
        if !self.containerd.host.has_systemd {
            return self.launch_in(Placement::Inherited).await;
        }
        let error = match self.launch_in(Placement::Scope).await {
            Ok(process) => return Ok(process),
            Err(error) => error,
        };
        // If containerd itself is at fault, it fails again.
        let process = self.launch_in(Placement::Inherited).await?;
        tracing::warn!(%error, "systemd-run failed, so systemd will end all shims with the agent");
        Ok(process)
    }

    async fn launch_in(&self, placement: Placement) -> Result<Process, Error> {
        let paths = &self.containerd.paths;
        let (program, log) = (self.programs.join(programs::CONTAINERD), paths.log());
        self.rotate_log();
        let output = File::options().append(true).create(true).mode(0o600).open(&log);
        let output = output.map_err(cannot("write", &log))?;
        let log_offset = output.metadata().map_err(cannot("read", &log))?.len();
        let mut command = match placement {
            Placement::Scope => in_scope(&program),
            Placement::Inherited => Command::new(&program),
        };
        command
            .arg(CONFIG_FLAG)
            .arg(paths.config())
            .env_clear()
            .envs(&self.environment)
            .current_dir("/")
            // The terminal's Ctrl-C is for the agent alone.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(output);
        let mut child = command.spawn().map_err(cannot("run", Path::new(command.get_program())))?;
        let process = paths::write(&paths.pid(), &child.id().to_string())
            .and_then(|()| {
                Process::open(child.id().cast_signed()).map_err(cannot("watch", &program))
            })
            .inspect_err(|_| drop(child.kill().and_then(|()| child.wait())))?;
        self.wait_until_listening(process, log_offset).await
    }

    async fn wait_until_listening(
        &self,
        process: Process,
        log_offset: u64,
    ) -> Result<Process, Error> {
        let (socket, deadline) = (self.containerd.socket(), Instant::now() + START_TIMEOUT);
        while UnixStream::connect(&socket).await.is_err() {
            if timeout(POLL_INTERVAL, process.exited()).await.is_ok() {
                return Err(self.start_error(log_offset));
            }
            if Instant::now() >= deadline {
                process.kill().await?;
                let reason = format!("it does not listen after {} s", START_TIMEOUT.as_secs());
                return Err(Error::Start { reason, log: self.containerd.log() });
            }
        }
        Ok(process)
    }

    /// The error for a process that has exited, with the last line that it has logged.
    fn start_error(&self, log_offset: u64) -> Error {
        let log = self.containerd.log();
        let last_line = || {
            let (mut file, mut tail) = (File::open(&log).ok()?, Vec::new());
            let start = file.metadata().ok()?.len().saturating_sub(TAIL_BYTES).max(log_offset);
            file.seek(SeekFrom::Start(start)).ok()?;
            file.take(TAIL_BYTES).read_to_end(&mut tail).ok()?;
            Some(String::from_utf8_lossy(&tail).trim().lines().last()?.to_owned())
        };
        let reason = last_line().unwrap_or_else(|| "it has exited without a message".to_owned());
        Error::Start { reason, log }
    }

    pub(crate) fn tidy_up(&self) {
        self.rotate_log();
        if let Err(error) = programs::remove_unused(&self.containerd.paths, &self.programs) {
            tracing::warn!(%error, "failed to remove an old version of containerd");
        }
    }

    /// Copies and truncates the log, because containerd cannot reopen it.
    fn rotate_log(&self) {
        let log = self.containerd.log();
        if log.metadata().is_ok_and(|it| it.len() > MAX_LOG_BYTES) {
            // On a full disk, the old lines are lost.
            let _ = fs::copy(&log, log.with_added_extension("1"));
            if let Err(error) = File::create(&log) {
                tracing::warn!(%error, "failed to rotate the log of containerd");
            }
        }
    }
}

/// `systemd-run` moves itself to a new scope, and then executes the program. The scope lasts until
/// the last shim that this containerd has started ends, so each start needs another name.
fn in_scope(program: &Path) -> Command {
    let mut command = Command::new("systemd-run");
    command
        .args(["--scope", "--quiet", "--collect", "--no-ask-password"])
        .arg(format!("--unit=kontiki-containerd-{:016x}", SystemRandom.bits()))
        .arg("--description=Kontiki container runtime")
        // With its default dependencies, the scope would be stopped at the start of a shutdown,
        // while the agent still terminates pods.
        .arg("--property=DefaultDependencies=no")
        .args(["--property=Delegate=yes", "--property=KillMode=process"])
        .arg("--property=TasksMax=infinity")
        .arg("--")
        .arg(program);
    command
}

fn running(paths: &Paths) -> Option<Process> {
    let pid = fs::read_to_string(paths.pid()).ok()?.trim().parse().ok()?;
    Process::with_flag(pid, CONFIG_FLAG, &paths.config())
}

pub(crate) async fn stop(paths: &Paths) -> Result<(), Error> {
    match running(paths) {
        Some(process) => process.terminate().await,
        None => Ok(()),
    }
}
