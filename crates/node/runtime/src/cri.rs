//! The runtime client for containerd 1.7 and 2.x. It uses CRI, and containerd's own API where CRI
//! has no suitable call.
//!
//! CRI silently ignores fields that it does not know. A setting that depends on containerd's
//! version or configuration is therefore checked first, and refused if it would have no effect.
//!
//! Data that CRI does not report back is kept in an annotation (see `records`), so this client has
//! no state except caches.

mod config_messages;
mod connection;
mod containers;
mod create;
mod events;
mod exec;
mod features;
mod images;
mod inspect;
mod lists;
mod logs;
mod messages;
mod mounts;
mod native_messages;
mod oci;
mod orphans;
mod records;
mod sandboxes;
mod seccomp;
mod security;
mod sessions;
mod usage;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::OnceCell;

use self::connection::Connection;
use self::create::ImageDefaults;
pub use self::oci::base_runtime_spec;
use self::records::{Cache, ContainerRecord};
use self::sandboxes::Sandbox;
use crate::defaults::Defaults;
use crate::images::store::ImageStore;
use crate::process_tree::KillOrder;
use crate::registries::Registries;
use crate::{
    Archive, AttachSpec, Capabilities, Container, ContainerResources, ContainerSpec, Credentials,
    Disk, Error, Event, ExecResult, ExecSpec, Fill, Image, Info, LogOptions, Result, Runtime,
    SandboxNetwork, SandboxSpec, Session, Stats, Summary, ulimits,
};

/// The time-out of ordinary calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The time-out of calls that wait for the end of a process.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Debug, Clone)]
pub struct CriConfig {
    pub socket: PathBuf,
    /// A directory for the client's own files. containerd must see it at the same path.
    pub state_dir: PathBuf,
    /// The directory of the pods' logs, usually `/var/log/pods`.
    pub log_dir: PathBuf,
    /// `cgroupfs` or `systemd`; `None` to ask containerd.
    pub cgroup_driver: Option<String>,
    /// The limit of open files of containers: `None` for the default, 0 for containerd's own.
    pub open_files: Option<u64>,
    /// How long a pull may go without progress.
    pub pull_progress_timeout: Duration,
}

pub struct Cri {
    config: CriConfig,
    connection: Connection,
    images: images::ImageState,
    defaults: Defaults,
    sandboxes: Cache<Arc<Sandbox>>,
    /// The records of containers that have been created and not yet started.
    unstarted: Cache<ContainerRecord>,
    /// The errors of starts that may have run the program, in case containerd could not record
    /// them.
    aborted_starts: Cache<String>,
    /// The PID of the first process of each container and sandbox. It can be cached, because a
    /// container starts only once.
    pids: Cache<u32>,
    /// The defaults of each image, by id.
    image_defaults: Cache<Arc<ImageDefaults>>,
    /// The file of the init program, once it has been written.
    init_program: OnceCell<PathBuf>,
}

impl Cri {
    /// Creates a client. containerd is not contacted before the first call.
    pub fn new(config: CriConfig) -> Self {
        Self {
            connection: Connection::new(&config.socket),
            defaults: Defaults::detect(config.open_files),
            config,
            images: images::ImageState::default(),
            sandboxes: Cache::default(),
            unstarted: Cache::default(),
            aborted_starts: Cache::default(),
            pids: Cache::default(),
            image_defaults: Cache::default(),
            init_program: OnceCell::new(),
        }
    }

    /// The default limit of open files of containers; 0 for containerd's own.
    async fn open_files(&self) -> u64 {
        self.defaults.within_engine_limits(&self.config.socket).await.open_files
    }
}

impl Runtime for Cri {
    fn capabilities(&self) -> Capabilities {
        Capabilities::CONTAINERD
    }

    fn run_sandbox<'a>(&'a self, spec: &'a SandboxSpec) -> BoxFuture<'a, Result<String>> {
        self.run_sandbox_inner(spec).boxed()
    }

    fn stop_sandbox<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        self.stop_sandbox_inner(id).boxed()
    }

    fn sandbox_network<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<SandboxNetwork>>> {
        self.sandbox_network_inner(id).boxed()
    }

    fn info(&self) -> BoxFuture<'_, Result<Info>> {
        self.info_inner().boxed()
    }

    fn list(&self, labels: Vec<(&'static str, String)>) -> BoxFuture<'_, Result<Vec<Summary>>> {
        self.list_inner(labels).boxed()
    }

    fn inspect<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Container>> {
        self.inspect_inner(id).boxed()
    }

    fn create<'a>(&'a self, spec: &'a ContainerSpec) -> BoxFuture<'a, Result<String>> {
        self.create_inner(spec).boxed()
    }

    fn ulimits<'a>(
        &'a self,
        spec: &'a ContainerSpec,
    ) -> BoxFuture<'a, BTreeMap<String, (i64, i64)>> {
        async move { ulimits::granted(spec, self.open_files().await) }.boxed()
    }

    fn fill<'a>(&'a self, fill: &'a Fill) -> BoxFuture<'a, Result<()>> {
        self.fill_inner(fill).boxed()
    }

    fn start<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        self.start_inner(id).boxed()
    }

    fn update<'a>(
        &'a self,
        id: &'a str,
        resources: ContainerResources,
    ) -> BoxFuture<'a, Result<()>> {
        self.update_inner(id, resources).boxed()
    }

    fn kill<'a>(&'a self, id: &'a str, signal: &'a str) -> BoxFuture<'a, Result<()>> {
        self.kill_inner(id, signal).boxed()
    }

    fn remove<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        self.remove_inner(id).boxed()
    }

    fn exec<'a>(&'a self, id: &'a str, argv: &'a [String]) -> BoxFuture<'a, Result<ExecResult>> {
        self.exec_inner(id, argv, KillOrder::AtOnce).boxed()
    }

    fn probe<'a>(&'a self, id: &'a str, argv: &'a [String]) -> BoxFuture<'a, Result<ExecResult>> {
        self.exec_inner(id, argv, KillOrder::ChildrenFirst).boxed()
    }

    fn exec_session<'a>(
        &'a self,
        id: &'a str,
        spec: &'a ExecSpec,
    ) -> BoxFuture<'a, Result<Session>> {
        self.exec_session_inner(id, spec).boxed()
    }

    fn attach<'a>(&'a self, id: &'a str, spec: &'a AttachSpec) -> BoxFuture<'a, Result<Session>> {
        self.attach_inner(id, spec).boxed()
    }

    fn stats<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Stats>> {
        self.stats_inner(id).boxed()
    }

    fn disk<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Disk>> {
        self.disk_inner(id).boxed()
    }

    fn logs<'a>(
        &'a self,
        id: &'a str,
        options: &'a LogOptions,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<Bytes>>>> {
        self.logs_inner(id, options).boxed()
    }

    fn events(
        &self,
        labels: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Event>>> {
        self.events_inner(labels).boxed()
    }

    fn image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<Image>>> {
        self.image_inner(reference).boxed()
    }

    fn images(&self) -> BoxFuture<'_, Result<Vec<Image>>> {
        self.images_inner().boxed()
    }

    fn layers<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Vec<PathBuf>>>> {
        self.layers_inner(id).boxed()
    }

    fn pull<'a>(
        &'a self,
        reference: &'a str,
        credentials: Option<&'a Credentials>,
    ) -> BoxFuture<'a, Result<Image>> {
        self.pull_inner(reference, credentials).boxed()
    }

    fn download_slots(&self) -> BoxFuture<'_, Result<Option<usize>>> {
        self.download_slots_inner().map(Ok).boxed()
    }

    fn configure_registries<'a>(
        &'a self,
        registries: &'a Registries,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        self.configure_registries_inner(registries).boxed()
    }

    fn load(&self, archive: Archive) -> BoxFuture<'_, Result<Vec<String>>> {
        self.load_inner(archive).boxed()
    }

    fn save<'a>(&'a self, references: &'a [String]) -> BoxFuture<'a, Result<Archive>> {
        self.save_inner(references).boxed()
    }

    fn image_store(&self) -> Option<&dyn ImageStore> {
        Some(self)
    }

    fn remove_image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<()>> {
        self.remove_image_inner(reference).boxed()
    }
}

/// Turns [`Error::NotFound`] into `None`.
fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::NotFound(_)) => Ok(None),
        other => other.map(Some),
    }
}

/// Turns the error for a name that is already taken into a conflict. containerd reports it without
/// a status code.
fn name_conflict(error: Error) -> Error {
    match error {
        Error::Refused(message) if message.starts_with("failed to reserve") => {
            Error::Conflict(message)
        }
        other => other,
    }
}

fn file_error(path: &std::path::Path, error: &std::io::Error) -> Error {
    Error::Refused(format!("{}: {error}", path.display()))
}
