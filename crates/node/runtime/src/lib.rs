//! The container runtime: a trait that the agent uses, its implementations for Docker Engine and
//! containerd, and an in-memory fake for tests and hollow nodes.
//!
//! This crate knows containers, images and labels. Pods are the agent's concern.

mod capabilities;
pub mod cri;
mod defaults;
pub mod docker;
pub mod fake;
pub mod images;
pub mod labels;
mod logs;
mod masked_paths;
pub mod node_container;
mod process_tree;
pub mod registries;
mod sandbox;
mod streams;
mod types;
mod ulimits;

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
pub use capabilities::Capabilities;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
pub use logs::rotated_path;
pub use sandbox::{IdRange, PortMapping, SandboxNetwork, SandboxSpec, check_sandbox};
pub use streams::{AttachSpec, ExecSpec, Input, Output, Resize, Session, Size, Streams};
pub use types::{
    Container, ContainerResources, ContainerSpec, ContainerState, ContainerUser, Credentials,
    Device, Disk, Event, EventKind, ExecResult, Fill, Image, ImageMount, Info, LogOptions, Mount,
    Namespace, RecursiveReadOnly, Seccomp, Stats, Summary, Throttling,
};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The engine did not answer: try again.
    #[error("container engine unreachable: {0}")]
    Unreachable(String),
    #[error("{0}")]
    NotFound(String),
    /// The name is taken, or the container is not in the state that the call needs.
    #[error("{0}")]
    Conflict(String),
    /// The engine understood and refused, or failed to carry it out.
    #[error("{0}")]
    Refused(String),
    #[error("the pull made no progress for {}s and was cancelled", .0.as_secs())]
    Stalled(std::time::Duration),
}

pub type Result<T> = std::result::Result<T, Error>;

/// A stream of an image archive (`docker save`).
pub type Archive = BoxStream<'static, std::io::Result<Bytes>>;

/// A container engine. Every call is idempotent or fails with `Conflict` or `NotFound`, so it is
/// safe to retry.
///
/// `list`, `inspect`, `remove`, `stats` and `events` cover sandboxes too, whose label
/// [`labels::CONTAINER`] is [`labels::PAUSE`].
pub trait Runtime: Send + Sync + 'static {
    fn capabilities(&self) -> Capabilities;
    /// Creates and starts a sandbox, and returns its id. A sandbox that fails to start is removed.
    /// After [`Error::Unreachable`], the sandbox may still start.
    fn run_sandbox<'a>(&'a self, spec: &'a SandboxSpec) -> BoxFuture<'a, Result<String>>;
    /// Stops a sandbox, and disconnects its network if the runtime has connected it. Succeeds if
    /// the sandbox has already ended or does not exist.
    fn stop_sandbox<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>>;
    /// The network of a running sandbox; `None` unless the runtime has connected it.
    fn sandbox_network<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<SandboxNetwork>>>;
    fn info(&self) -> BoxFuture<'_, Result<Info>>;
    /// Containers that carry all of `labels`, whatever their state.
    fn list(&self, labels: Vec<(&'static str, String)>) -> BoxFuture<'_, Result<Vec<Summary>>>;
    fn inspect<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Container>>;
    fn create<'a>(&'a self, spec: &'a ContainerSpec) -> BoxFuture<'a, Result<String>>;
    /// The ulimits that a container would really get, which may be lower than those in its spec.
    fn ulimits<'a>(
        &'a self,
        spec: &'a ContainerSpec,
    ) -> BoxFuture<'a, BTreeMap<String, (i64, i64)>> {
        Box::pin(std::future::ready(spec.ulimits.clone()))
    }
    /// Copies a directory of an image, with its owner and mode, into an empty directory of the
    /// machine. No pod may be able to change that directory.
    fn fill<'a>(&'a self, fill: &'a Fill) -> BoxFuture<'a, Result<()>>;
    /// Starts a created container; a running one stays as it is.
    fn start<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>>;
    /// Changes the resources of a running container.
    fn update<'a>(
        &'a self,
        id: &'a str,
        resources: ContainerResources,
    ) -> BoxFuture<'a, Result<()>>;
    /// Sends a signal; a container that ended is not an error.
    fn kill<'a>(&'a self, id: &'a str, signal: &'a str) -> BoxFuture<'a, Result<()>>;
    /// Removes a container, killing it first when it runs; an absent one is not an error.
    fn remove<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>>;
    /// Runs a command inside a running container and waits for its end. Dropping the future kills
    /// the command and the processes that it has started.
    fn exec<'a>(&'a self, id: &'a str, argv: &'a [String]) -> BoxFuture<'a, Result<ExecResult>>;
    /// Like [`Self::exec`], for a harmless command that runs repeatedly. If it has to be killed,
    /// children are killed before their parents, so that no zombies pile up. The drawback is that a
    /// script can continue for a moment.
    fn probe<'a>(&'a self, id: &'a str, argv: &'a [String]) -> BoxFuture<'a, Result<ExecResult>> {
        self.exec(id, argv)
    }
    /// Starts a command with streams in a running container.
    fn exec_session<'a>(
        &'a self,
        id: &'a str,
        spec: &'a ExecSpec,
    ) -> BoxFuture<'a, Result<Session>>;
    /// Like [`Self::exec_session`], as `USER[:GROUP]`. CRI has no way to do that.
    fn exec_session_as<'a>(
        &'a self,
        _id: &'a str,
        _user: &'a str,
        _spec: &'a ExecSpec,
    ) -> BoxFuture<'a, Result<Session>> {
        let message = "only nodes with Docker Engine can run a command as another user";
        Box::pin(std::future::ready(Err(Error::Refused(message.into()))))
    }
    /// Attaches to the streams of a running container's main process. Earlier output is not
    /// repeated.
    fn attach<'a>(&'a self, id: &'a str, spec: &'a AttachSpec) -> BoxFuture<'a, Result<Session>>;
    /// The resource usage of a running container.
    fn stats<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Stats>>;
    fn disk<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Disk>>;
    /// Streams a container's output. A chunk may end in the middle of a line. The limits in
    /// `options` count a line once, however long it is.
    fn logs<'a>(
        &'a self,
        id: &'a str,
        options: &'a LogOptions,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<Bytes>>>>;
    /// Events of the containers with all of `labels`. The stream ends when the engine is lost; the
    /// caller then has to list again.
    fn events(
        &self,
        labels: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Event>>>;
    /// A local image; `None` when it is not here.
    fn image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<Image>>>;
    fn images(&self) -> BoxFuture<'_, Result<Vec<Image>>>;
    /// The directories of an image's layers on this machine, the topmost first; `None` if the
    /// engine can mount images itself, as described by `ContainerSpec::images`.
    fn layers<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Vec<PathBuf>>>>;
    fn pull<'a>(
        &'a self,
        reference: &'a str,
        credentials: Option<&'a Credentials>,
    ) -> BoxFuture<'a, Result<Image>>;
    /// How many layers the engine downloads at a time for all pulls together; `None` if pulls do
    /// not wait for each other.
    fn download_slots(&self) -> BoxFuture<'_, Result<Option<usize>>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// Replaces the settings for later pulls, and returns a warning for each one that the engine
    /// cannot follow. The default suits an engine that contacts no registry.
    fn configure_registries<'a>(
        &'a self,
        _registries: &'a registries::Registries,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
    /// Loads an archive, and returns the references or ids of its images.
    fn load(&self, archive: Archive) -> BoxFuture<'_, Result<Vec<String>>>;
    fn save<'a>(&'a self, references: &'a [String]) -> BoxFuture<'a, Result<Archive>>;
    /// `None` if the engine only simulates its images.
    fn image_store(&self) -> Option<&dyn images::store::ImageStore>;
    /// Removes an image. Does nothing if the image is absent, or if a container needs it.
    fn remove_image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<()>>;
}
