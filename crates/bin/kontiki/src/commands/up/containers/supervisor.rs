//! Runs `kontiki up` as the main process of a container that uses the release's image.
//!
//! The replicas and the relay are processes in that container. Nodes and pods are separate
//! containers, which Docker does not stop together with it. This process therefore stops them.

use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_base::retry::Policy;
use kontiki_io::files;
use kontiki_local::clusters::{self, State};
use kontiki_local::containers::own;
use kontiki_local::layout::Layout;
use kontiki_local::process;
use kontiki_local::settings::{ContainerSettings, Settings, loopback};
use kontiki_local::{configs, kubeconfigs};
use kontiki_local_engine::docker;
use nix::unistd::{getpid, getppid};
use tokio::time::sleep;

use crate::commands::down;

/// How long `docker stop` waits if the container has no `--stop-timeout`.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The part of the stop timeout that is kept for removing containers and stopping the replicas.
const CLEANUP_TIME: Duration = Duration::from_secs(7);
const ENGINE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long commands wait for the main process to start the cluster.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Supervisor {
    engine: ContainerSettings,
    /// How long pods may take to stop.
    grace: Duration,
    _lock: File,
}

impl Supervisor {
    /// `None` unless this is the main process of the release's image, and the cluster has nodes.
    pub async fn claim(layout: &Layout, nodes: Option<&ContainerSettings>) -> Result<Option<Self>> {
        let Some(nodes) = nodes else {
            return Ok(None);
        };
        if !own::is_in_release_image() || !is_main_process() {
            return Ok(None);
        }
        let engine = docker::connect(&nodes.docker_host, nodes.docker_cert_dir.as_deref()).await?;
        let container = own::find(&engine).await?;
        // Without the cluster's files, nothing could remove its nodes after a `docker rm --force`.
        ensure!(
            container.as_ref().is_none_or(|it| own::engine_path(&it.mounts, layout.dir()).is_ok()),
            "the cluster needs a volume for {}. Add `-v kontiki:/root` to `docker run`.",
            layout.dir().display()
        );
        let lock = lock_volume()?;
        // Remove the old pid files. Those processes ended with the previous container, and new
        // processes will soon reuse their IDs.
        if layout.run().exists() {
            std::fs::remove_dir_all(layout.run()).context("cannot remove the old pid files")?;
        }
        let stop_timeout = container.and_then(|it| it.stop_timeout).unwrap_or(DEFAULT_STOP_TIMEOUT);
        let grace = stop_timeout.saturating_sub(CLEANUP_TIME);
        Ok(Some(Self { engine: nodes.clone(), grace, _lock: lock }))
    }

    /// Keeps the container running until `end` completes, and then stops the cluster.
    ///
    /// It also keeps running after `kontiki delete`, because a restart policy would otherwise
    /// create a new cluster at once.
    pub async fn run(
        self,
        layout: &Layout,
        settings: &Settings,
        end: impl Future<Output = ()>,
    ) -> Result<()> {
        if let Some(problem) = kubeconfigs::deliver(layout).problem {
            eprintln!("note: {problem:#}");
        }
        let _started = UnixDatagram::bind_addr(&started_address()?)?;
        let api = loopback(settings.port);
        let (http, https) = configs::ingress_ports(layout, settings);
        println!("The API is at https://{api}, and Ingresses use the ports {http} and {https}.");
        println!("\n  docker exec CONTAINER kontiki kubeconfig{}", clusters::flag(layout));
        tokio::select! {
            () = end => {}
            () = self.wait_for_stale_socket() => {
                down::stop_all(layout, |_| true).await?;
                bail!("the Docker Engine has closed its socket. Start this container again.");
            }
        }
        println!("\nStopping {}.", clusters::describe(layout));
        down::stop(layout, false, self.grace).await
    }

    /// An engine with `live-restore` leaves this container running when it restarts, but creates a
    /// new socket. Only a restart of the container mounts that socket.
    async fn wait_for_stale_socket(&self) {
        loop {
            sleep(ENGINE_CHECK_INTERVAL).await;
            // The first process of a container inherits all orphans.
            process::reap();
            let error = docker::check(&self.engine.docker_host).await.err();
            let cause = error.as_ref().and_then(|it| it.downcast_ref::<std::io::Error>());
            if cause.is_some_and(|it| it.kind() == ErrorKind::ConnectionRefused) {
                return;
            }
        }
    }
}

/// Whether the container ends with this process. With `docker run --init`, the first process is
/// Docker's.
fn is_main_process() -> bool {
    let has_init = || std::fs::read("/proc/1/comm").is_ok_and(|name| name == b"docker-init\n");
    getpid().as_raw() == 1 || (getppid().as_raw() == 1 && has_init())
}

/// The main process keeps this file locked, and has written its PID namespace into it.
fn lock_path() -> PathBuf {
    files::default_data_dir().with_file_name(".kontiki-container")
}

fn pid_namespace() -> Result<String> {
    Ok(std::fs::read_link("/proc/self/ns/pid")?.to_string_lossy().into_owned())
}

/// The socket that the main process holds once it has started the cluster. Unlike a file, it cannot
/// outlive the process.
fn started_address() -> Result<SocketAddr> {
    Ok(SocketAddr::from_abstract_name(format!("kontiki-started-{}", pid_namespace()?))?)
}

const IN_USE: &str = "another container runs a cluster in this volume. Run the command in that \
                      container with `docker exec`, or stop that container first.";

fn lock_volume() -> Result<File> {
    let path = lock_path();
    let opened = File::options().create(true).append(true).open(&path);
    let mut file = opened.with_context(|| format!("cannot write {}", path.display()))?;
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        bail!(IN_USE);
    }
    file.set_len(0)?;
    file.write_all(pid_namespace()?.as_bytes())?;
    Ok(file)
}

/// Fails if another container runs a cluster in this container's volume. Its processes are not
/// visible here, so the cluster would seem to be stopped.
pub fn check_volume_is_free() -> Result<()> {
    let path = lock_path();
    if own::is_in_release_image()
        && let Ok(file) = File::open(&path)
        && let Err(TryLockError::WouldBlock) = file.try_lock_shared()
    {
        ensure!(std::fs::read_to_string(&path)? == pid_namespace()?, IN_USE);
    }
    Ok(())
}

/// In a container whose main process starts a cluster, waits until it has done so. `docker run
/// --detach` returns before that.
pub async fn wait_for_main_process(layout: &Layout) -> Result<()> {
    let command = std::fs::read_to_string("/proc/1/cmdline").unwrap_or_default();
    let starts_cluster = command.split('\0').any(|word| matches!(word, "up" | "start"));
    if !own::is_in_release_image() || !starts_cluster {
        return Ok(());
    }
    // `up` takes the lock before it starts the first process, and holds it until all are ready.
    let is_up = || {
        let settings = kontiki_config::load::<Settings>(&layout.settings());
        settings.is_ok_and(|it| State::of(layout, &it) != State::Stopped) && layout.lock().is_ok()
    };
    // The user may have stopped or deleted the cluster since the main process has started it.
    let probe = UnixDatagram::unbound()?;
    let started = started_address()?;
    let mut attempts = Policy::within(START_TIMEOUT, START_POLL_INTERVAL).start();
    while attempts.next().await {
        if probe.connect_addr(&started).is_ok() || is_up() {
            return Ok(());
        }
    }
    bail!(
        "{} has not started within {} s. `docker logs` shows why.",
        clusters::describe(layout),
        START_TIMEOUT.as_secs()
    )
}
