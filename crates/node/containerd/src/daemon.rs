//! Starts containerd so that it outlives the agent, and keeps it running.
//!
//! ```text
//!  a containerd runs? ──with these programs and this config──▶ adopt it ─┐
//!        │ no     └──with others──▶ stop it ─┐                           ▼
//!        └───────────────────────────────────┴─▶ start one ─▶ wait for its end ─▶ again
//! ```
//!
//! A damaged store is replaced before a start. Changed drop-in files are only accepted once
//! containerd has run a sandbox with them; otherwise the previous ones stay in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use kontiki_base::backoff::Backoff;
use kontiki_base::random::{Random as _, SystemRandom};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use toml::Table;

use crate::error::{Error, cannot};
use crate::host::Host;
use crate::log::Log;
use crate::paths::{self, Paths};
use crate::process::{self, Process};
use crate::spawn::spawn;
use crate::{
    Containerd, Settings, archive, authorities, config, leaks, programs, standard_socket, store,
};

const CONFIG_FLAG: &str = "--config";
/// A containerd that does not answer for this long is killed. One that starts first reconnects to
/// the shims of all pods.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RESTART: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// A process that has run for this long resets the restart backoff.
const STABLE_PERIOD: Duration = Duration::from_secs(10);
/// How often containerd is checked, its log is rotated, and leaks and unused programs are removed.
const HOUSEKEEPING_PERIOD: Duration = Duration::from_secs(20);
/// The store is replaced when this many processes in a row have crashed on its contents.
const MAX_STORE_CRASHES: u32 = 2;
/// Damage this soon after a replacement points to a failing disk, which a new store does not fix.
const MIN_REBUILD_INTERVAL: Duration = Duration::from_secs(3600);
/// The environment variables that containerd inherits from the agent, in upper or lower case. All
/// others are dropped, because they would reach shims and runc. With `NOTIFY_SOCKET`, for example,
/// runc would wait for each container to report readiness.
const INHERITED_VARIABLES: [&str; 6] = [
    "DBUS_SYSTEM_BUS_ADDRESS",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];
/// containerd also inherits all variables with this prefix.
const OWN_VARIABLES: &str = "CONTAINERD_";

/// The calls by which a [`Daemon`] checks that its containerd works.
pub trait Client {
    type Error: Display;

    /// Succeeds if containerd has loaded its state and answers.
    fn ping(&self) -> impl Future<Output = Result<(), Self::Error>>;
    /// Starts a sandbox and removes it.
    fn check_sandbox(&self) -> impl Future<Output = Result<(), Self::Error>>;
}

/// Warnings for the node's administrator. Maps the reason of an Event to the latest message.
pub type Warnings = BTreeMap<&'static str, String>;

/// A containerd that is ready to be started.
#[derive(Debug)]
pub struct Daemon {
    containerd: Containerd,
    programs: PathBuf,
    settings: Settings,
    drop_ins: Table,
    drop_in_state: DropInState,
    environment: BTreeMap<String, OsString>,
    authorities: BTreeSet<String>,
    log: Log,
    n_store_crashes: u32,
    rebuilt_at: Option<Instant>,
    warnings: watch::Sender<Warnings>,
}

#[derive(Debug)]
enum DropInState {
    /// containerd has worked with the current drop-in files, or there are no earlier ones to go
    /// back to.
    Accepted,
    Changed {
        previous: Table,
    },
    /// The current drop-in files failed with this error, so the previous ones are in use.
    Rejected(Error),
}

#[derive(Debug, Clone, Copy)]
enum Placement {
    /// containerd runs in the agent's cgroup.
    Inherited,
    /// containerd runs in its own systemd scope.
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
            name.starts_with(OWN_VARIABLES)
                || INHERITED_VARIABLES.iter().any(|it| name.eq_ignore_ascii_case(it))
        };
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| is_inherited(name))
            .chain([("PATH".to_owned(), search_path)])
            .collect();
        let wanted = config::drop_ins(paths, host, settings);
        // Earlier releases did not record the accepted drop-ins. If their containerd is running,
        // its config is known to work, so use that as the fallback.
        let previous = config::read_drop_in(&paths.accepted_drop_ins()).ok().or_else(|| {
            let has_files = !wanted.as_ref().is_ok_and(Table::is_empty);
            if has_files && running(paths).is_some() {
                config::read_drop_in(&paths.config()).ok()
            } else {
                None
            }
        });
        let (drop_ins, drop_in_state) = match (wanted, previous) {
            (Ok(wanted), Some(previous)) if wanted != previous => {
                (wanted, DropInState::Changed { previous })
            }
            (Err(error), Some(previous)) => (previous, DropInState::Rejected(error)),
            (wanted, _) => (wanted?, DropInState::Accepted),
        };
        Ok(Self {
            log: Log::new(paths.log()),
            authorities: authorities::hashes(&environment),
            settings: settings.clone(),
            containerd,
            programs,
            drop_ins,
            drop_in_state,
            environment,
            n_store_crashes: 0,
            rebuilt_at: None,
            warnings: watch::Sender::default(),
        })
    }

    pub fn warnings(&self) -> watch::Receiver<Warnings> {
        self.warnings.subscribe()
    }

    /// Starts or adopts a containerd with this daemon's programs, and returns when it serves. Falls
    /// back to the last working drop-in files if the new ones fail.
    pub async fn start(&mut self, client: &impl Client) -> Result<(), Error> {
        let mut result = self.ensure_serving(client).await.map(drop);
        if let DropInState::Changed { previous } = &self.drop_in_state {
            if result.is_ok() {
                result = client.check_sandbox().await.map_err(|it| Error::Sandbox(it.to_string()));
            }
            if let Err(error) = result {
                self.drop_ins = previous.clone();
                self.drop_in_state = DropInState::Rejected(error);
                result = self.ensure_serving(client).await.map(drop);
            }
        }
        result?;
        // A node with a full disk must still start.
        if let Err(error) = self.record_drop_ins() {
            tracing::warn!(%error, "failed to record the config of containerd");
        }
        Ok(())
    }

    /// Saves the accepted drop-in files for later runs of the agent, and reports files or keys that
    /// have no effect.
    fn record_drop_ins(&self) -> Result<(), Error> {
        let paths = &self.containerd.paths;
        let dir = self.settings.drop_in_dir.display();
        if let DropInState::Rejected(error) = &self.drop_in_state {
            return self.report_config(format!(
                "containerd keeps its previous config, because the files in {dir} do not work: {error}"
            ));
        }
        let path = paths.accepted_drop_ins();
        let text = self.drop_ins.to_string();
        if !fs::read_to_string(&path).is_ok_and(|saved| saved == text) {
            paths::write(&path, &text)?;
        }
        // The file is absent if the agent that started containerd was killed meanwhile.
        let keys = fs::read_to_string(paths.ignored_keys()).unwrap_or_default();
        if keys.is_empty() || self.drop_ins.is_empty() {
            return paths::remove(&paths.config_problem());
        }
        self.report_config(format!("containerd ignores unknown keys in {dir}: {keys}"))
    }

    fn report_config(&self, message: String) -> Result<(), Error> {
        self.warn("InvalidRuntimeConfig", message.clone());
        paths::write(&self.containerd.paths.config_problem(), &message)
    }

    fn warn(&self, reason: &'static str, message: String) {
        tracing::warn!("{message}");
        self.warnings.send_modify(|all| drop(all.insert(reason, message)));
    }

    /// Like [`Self::start`], but accepts any running containerd of the node. Commands that run
    /// beside the agent use this. Their environment differs from the agent's, so with
    /// [`Self::start`] the two would keep replacing each other's containerd.
    pub async fn start_unless_running(&mut self, client: &impl Client) -> Result<(), Error> {
        match running(&self.containerd.paths) {
            Some(process) => self.wait_until_serving(&process, client).await,
            None => self.start(client).await,
        }
    }

    /// Restarts containerd whenever it exits. Dropping the future leaves containerd running.
    pub async fn supervise(&mut self, client: &impl Client) -> Infallible {
        let mut backoff = RESTART;
        loop {
            match self.ensure_serving(client).await {
                Ok(process) => {
                    let started = Instant::now();
                    let result = tokio::select! {
                        () = process.exited() => Ok(()),
                        result = self.maintain(&process, client) => result,
                    };
                    let log = self.containerd.log();
                    let error = result.err().map(tracing::field::display);
                    tracing::warn!(
                        error,
                        log = %log.display(),
                        "containerd has exited and will be restarted"
                    );
                    if started.elapsed() >= STABLE_PERIOD {
                        backoff.reset();
                    }
                }
                Err(error) => tracing::error!(%error, "failed to start containerd"),
            }
            sleep(backoff.next_delay(&SystemRandom)).await;
        }
    }

    /// Does periodic housekeeping while containerd runs. If containerd needs a restart, this stops
    /// it and returns.
    async fn maintain(&self, process: &Process, client: &impl Client) -> Result<(), Error> {
        let paths = &self.containerd.paths;
        loop {
            if store::restore_reserve(paths) && paths.full_disk_marker().exists() {
                tracing::info!(
                    "restarting containerd, because it started on a full disk and may have failed \
                     to load containers"
                );
                return process.terminate().await;
            }
            leaks::remove_confirmed(&self.containerd).await;
            sleep(HOUSEKEEPING_PERIOD).await;
            self.wait_until_serving(process, client).await?;
            self.tidy_up();
        }
    }

    /// Adopts or starts containerd. A failed start is repeated often enough for a damaged store to
    /// be detected and replaced.
    async fn ensure_serving(&mut self, client: &impl Client) -> Result<Process, Error> {
        for n_failures in 0..2 * MAX_STORE_CRASHES {
            match self.adopt_or_launch(client).await {
                Err(Error::Start { .. }) if n_failures < MAX_STORE_CRASHES => {}
                // Allow extra attempts on a damaged store. Sometimes an unrelated goroutine crashes
                // first, which resets `n_store_crashes`.
                Err(Error::Start { .. }) if self.log.latest().shows_damaged_store() => {}
                result => return result,
            }
        }
        self.adopt_or_launch(client).await
    }

    async fn adopt_or_launch(&mut self, client: &impl Client) -> Result<Process, Error> {
        let Containerd { paths, host } = &self.containerd.clone();
        let config = config::build(paths, host, &self.settings, &self.drop_ins);
        if config::uses_overlayfs(&config) {
            store::check_file_system(paths)?;
        }
        let config = config.to_string();
        let fingerprint =
            self.fingerprint(&config).map_err(cannot("write", &paths.fingerprint()))?;
        let is_current = fs::read_to_string(paths.fingerprint()).is_ok_and(|it| it == fingerprint);
        let process = match running(paths) {
            Some(process)
                if is_current && self.wait_until_serving(&process, client).await.is_ok() =>
            {
                process
            }
            _ => {
                if let Some(process) = running(paths) {
                    tracing::info!(
                        "restarting containerd, because its programs, config or CA certificates \
                         have changed"
                    );
                    process.terminate().await?;
                }
                self.rebuild_damaged_store().await?;
                paths.create_run()?;
                paths::write(&paths.config(), &config)?;
                paths::write(&paths.base_spec(), &self.settings.base_runtime_spec)?;
                paths::write(&paths.fingerprint(), &fingerprint)?;
                paths::remove(&paths.full_disk_marker())?;
                self.handle_full_disk()?;
                let process = self.launch(client).await?;
                paths::write(&paths.ignored_keys(), &self.log.latest().ignored_keys().join(", "))?;
                process
            }
        };
        // The disk may have filled up during the start.
        self.handle_full_disk()?;
        programs::select(paths, &self.programs)?;
        paths::link(&paths.socket_link(), &paths.socket())?;
        if self.settings.uses_standard_paths(host)
            && let Err(error) = standard_socket::claim(paths, host)
        {
            tracing::warn!(%error, "add-ons will not find containerd at its standard path");
        }
        Ok(process)
    }

    fn handle_full_disk(&self) -> Result<(), Error> {
        let paths = &self.containerd.paths;
        if store::is_full(paths) {
            paths::write(&paths.full_disk_marker(), "")?;
            store::release_reserve(paths)?;
        }
        Ok(())
    }

    async fn rebuild_damaged_store(&mut self) -> Result<(), Error> {
        let paths = &self.containerd.paths;
        let output = self.log.latest();
        self.n_store_crashes =
            if output.shows_damaged_store() { self.n_store_crashes + 1 } else { 0 };
        let crash =
            (self.n_store_crashes >= MAX_STORE_CRASHES).then(|| output.exit_reason().to_owned());
        let Some(reason) = store::find_damage(paths).or(crash) else {
            return Ok(());
        };
        if self.rebuilt_at.is_some_and(|at| at.elapsed() < MIN_REBUILD_INTERVAL) {
            return Err(Error::DamagedAgain { path: paths.root(), reason });
        }
        // The new store will not know the running containers, so their pods would run twice.
        self.containerd.clean_up().await?;
        let old = store::set_aside(paths)?;
        self.n_store_crashes = 0;
        self.rebuilt_at = Some(Instant::now());
        let message = format!(
            "containerd's store was damaged ({reason}), and has been replaced by an empty one. \
             Repeat `kontiki image load` for images that are in no registry. Then delete {}.",
            old.display()
        );
        self.warn("RuntimeStoreRebuilt", message);
        Ok(())
    }

    fn fingerprint(&self, config: &str) -> io::Result<String> {
        // The environment's `PATH` contains the directory of the programs, so they are covered too.
        let all = (config, &self.settings.base_runtime_spec, &self.environment, &self.authorities);
        archive::sha256(format!("{all:?}").as_bytes())
    }

    async fn launch(&self, client: &impl Client) -> Result<Process, Error> {
        if !self.containerd.host.has_systemd {
            return self.launch_in(Placement::Inherited, client).await;
        }
        let error = match self.launch_in(Placement::Scope, client).await {
            Ok(process) => return Ok(process),
            Err(error) => error,
        };
        // Try without systemd-run. If containerd itself is at fault, this fails too.
        let process = self.launch_in(Placement::Inherited, client).await?;
        tracing::warn!(
            %error,
            "systemd-run failed, so systemd will stop containerd and its shims when it stops the \
             agent"
        );
        Ok(process)
    }

    async fn launch_in(
        &self,
        placement: Placement,
        client: &impl Client,
    ) -> Result<Process, Error> {
        let Containerd { paths, host } = &self.containerd;
        let mut command = match placement {
            Placement::Scope => scope_command(host)?,
            Placement::Inherited => Vec::new(),
        };
        let program = self.programs.join(programs::CONTAINERD);
        command.extend([program.into(), CONFIG_FLAG.into(), paths.config().into()]);
        let log = self.log.open_for_new_process().map_err(cannot("write", &paths.log()))?;
        let process = spawn(&command, &self.environment, &log)
            .map_err(cannot("run", Path::new(&command[0])))?;
        paths::write(&paths.pid(), &process.id().to_string())?;
        self.wait_until_serving(&process, client).await?;
        Ok(process)
    }

    /// Waits until containerd answers. If it exits or does not answer in time, this makes sure that
    /// the process has ended, and returns an error.
    async fn wait_until_serving(
        &self,
        process: &Process,
        client: &impl Client,
    ) -> Result<(), Error> {
        let mut last_error = String::new();
        let answered = timeout(ANSWER_TIMEOUT, async {
            while let Err(error) = client.ping().await {
                last_error = format!(" ({error})");
                sleep(POLL_INTERVAL).await;
            }
        });
        let reason = tokio::select! {
            () = process.exited() => self.log.latest().exit_reason().to_owned(),
            answered = answered => match answered {
                Ok(()) => return Ok(()),
                Err(_) => {
                    let seconds = ANSWER_TIMEOUT.as_secs();
                    format!("containerd has not answered for {seconds} s{last_error}")
                }
            },
        };
        process.kill().await?;
        Err(Error::Start { reason, log: self.containerd.log() })
    }

    pub(crate) fn tidy_up(&self) {
        self.log.rotate();
        if let Err(error) = programs::remove_unused(&self.containerd.paths, &self.programs) {
            tracing::warn!(%error, "failed to remove an old version of containerd");
        }
    }
}

/// The command prefix that runs a program in a new systemd scope. `systemd-run` moves itself to the
/// scope, and then executes the program. The scope lasts until the last shim of this containerd has
/// ended, so each start needs a new unit name.
fn scope_command(host: &Host) -> Result<Vec<OsString>, Error> {
    let missing = || cannot("run", Path::new("systemd-run"))(io::ErrorKind::NotFound.into());
    let program = host.find_program("systemd-run").ok_or_else(missing)?;
    let unit = format!("--unit=kontiki-containerd-{:016x}", SystemRandom.bits());
    let arguments = [
        "--scope",
        "--quiet",
        "--collect",
        "--no-ask-password",
        &unit,
        "--description=Kontiki container runtime",
        // With its default dependencies, the scope would be stopped at the start of a shutdown,
        // while the agent still terminates pods.
        "--property=DefaultDependencies=no",
        "--property=Delegate=yes",
        "--property=KillMode=process",
        "--property=TasksMax=infinity",
        "--",
    ];
    Ok([program.into()].into_iter().chain(arguments.map(OsString::from)).collect())
}

fn running(paths: &Paths) -> Option<Process> {
    let config = paths.config();
    let open = |pid| Process::with_flag(pid, CONFIG_FLAG, &config);
    let recorded = fs::read_to_string(paths.pid()).ok().and_then(|it| it.trim().parse().ok());
    recorded.and_then(open).or_else(|| {
        // Search for the process, because an agent may have been killed before it recorded the PID.
        // The config must be the last argument, which excludes subcommands such as `config dump`.
        let is_daemon =
            |pid: &i32| process::command_line(*pid).last().is_some_and(|it| *it == config);
        let found = process::named("containerd").into_iter().filter(is_daemon).find_map(open)?;
        if let Err(error) = paths::write(&paths.pid(), &found.id().to_string()) {
            tracing::warn!(%error, "failed to record the process of containerd");
        }
        Some(found)
    })
}

pub(crate) async fn stop(paths: &Paths) -> Result<(), Error> {
    match running(paths) {
        Some(process) => process.terminate().await,
        None => Ok(()),
    }
}
