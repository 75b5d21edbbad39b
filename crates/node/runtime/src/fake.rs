//! A runtime in memory: for unit tests of the agent and for hollow nodes.
//!
//! Containers "run" until they are killed, exit after a scripted time, or are stopped by a test.
//! Every image is present, unless a test makes it absent or the engine simulates latency.

mod images;
mod latency;
mod sandboxes;
mod sessions;
mod settings;
mod store;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use kontiki_base::clock::SharedClock;
use kontiki_base::task::{TaskKind, spawn};
pub use latency::Latency;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;

use self::images::Images;
use self::sandboxes::Sandboxes;
use self::usage::Usage;
use crate::images::PAUSE_IMAGE;
use crate::images::store::ImageStore;
use crate::types::{
    Container, ContainerResources, ContainerSpec, ContainerState, ContainerUser, Credentials, Disk,
    Event, EventKind, ExecResult, Image, Info, LogOptions, Stats, Summary,
};
use crate::{
    Archive, AttachSpec, Capabilities, Error, ExecSpec, Fill, Result, Runtime, SandboxNetwork,
    SandboxSpec, Session, labels,
};

/// Decides how long a container runs before it exits, and with which code. `None` means that it
/// does not exit.
pub type Script = fn(&ContainerSpec) -> Option<(Duration, i32)>;

/// Is called synchronously for every event of a container.
pub type Observer = Box<dyn Fn(&Container, EventKind) + Send + Sync>;

/// A script under which containers with the argument `--once` exit with 0 after 100 ms.
pub fn exit_if_once(spec: &ContainerSpec) -> Option<(Duration, i32)> {
    let once = spec.cmd.iter().flatten().any(|word| word == "--once");
    once.then_some((Duration::from_millis(100), 0))
}

/// Containers with this argument fail to start, like those whose program does not exist.
pub const MISSING: &str = "--missing";

const CALLS: usize = 1024;
/// Interval at which a stalled call checks whether it may return.
const STALL_POLL: Duration = Duration::from_millis(50);

/// A runtime in memory; clones share it.
#[derive(Clone)]
pub struct Fake(Arc<Inner>);

struct Inner {
    clock: SharedClock,
    script: Script,
    latency: Latency,
    next_id: AtomicU64,
    state: Mutex<State>,
    events: broadcast::Sender<Event>,
    observer: OnceLock<Observer>,
}

#[derive(Default)]
struct State {
    containers: BTreeMap<String, Container>,
    specs: BTreeMap<String, ContainerSpec>,
    images: Images,
    sandboxes: Sandboxes,
    capabilities: Capabilities,
    ignores_sigterm: bool,
    unreachable: bool,
    is_stalled: bool,
    pulls_hang: bool,
    pulls_fail: bool,
    starts_fail: bool,
    start_delay: Option<Duration>,
    recursive_read_only: BTreeSet<String>,
    user_namespaces: BTreeSet<String>,
    strict_groups: bool,
    user: Option<ContainerUser>,
    exec_code: i32,
    usage: Usage,
    download_slots: Option<usize>,
    calls: Calls,
}

impl State {
    fn container(&mut self, id: &str) -> Result<&mut Container> {
        let missing = || Error::NotFound(format!("no such container: {id}"));
        self.containers.get_mut(id).ok_or_else(missing)
    }
}

/// The most recent calls. The log is bounded, because hollow nodes run for a long time.
#[derive(Default)]
struct Calls(Vec<String>);

impl Calls {
    fn push(&mut self, call: String) {
        if self.0.len() >= CALLS {
            self.0.drain(..CALLS / 2);
        }
        self.0.push(call);
    }
}

impl Fake {
    /// An empty engine without latency.
    pub fn new(clock: SharedClock, script: Script) -> Self {
        Self::with_pace(clock, script, Latency::default())
    }

    /// An empty engine with simulated latency. Unless that is zero, it has to pull images before it
    /// has them.
    pub fn with_pace(clock: SharedClock, script: Script, latency: Latency) -> Self {
        Self(Arc::new(Inner {
            clock,
            script,
            latency,
            next_id: AtomicU64::new(1),
            state: Mutex::default(),
            events: broadcast::channel(256).0,
            observer: OnceLock::new(),
        }))
    }

    /// Sets the engine's only observer, which must not call the engine.
    pub fn observe(&self, observer: Observer) {
        let is_first = self.0.observer.set(observer).is_ok();
        debug_assert!(is_first, "there is one observer");
    }

    /// Makes the running container with a name prefix exit. Returns `false` if there is none.
    pub fn finish(&self, name_prefix: &str, code: i32) -> bool {
        let id = self.running(name_prefix);
        id.is_some_and(|id| self.end(&id, code, false))
    }

    /// Removes all containers that do not run, like `docker container prune`.
    pub fn prune(&self) {
        let mut state = self.0.state.lock();
        let stopped = state.containers.extract_if(.., |_, it| !it.state.is_running());
        for (id, container) in stopped.collect::<Vec<_>>() {
            state.specs.remove(&id);
            state.sandboxes.remove(&id);
            self.emit_event(&container, EventKind::Removed);
        }
    }

    pub fn running(&self, name_prefix: &str) -> Option<String> {
        let state = self.0.state.lock();
        let is_match = |it: &&Container| it.name.starts_with(name_prefix) && it.state.is_running();
        Some(state.containers.values().find(is_match)?.id.clone())
    }

    pub fn container(&self, name_prefix: &str) -> Option<Container> {
        let id = self.running(name_prefix)?;
        self.0.state.lock().containers.get(&id).cloned()
    }

    pub fn names(&self) -> Vec<String> {
        let state = self.0.state.lock();
        state.containers.values().map(|it| it.name.clone()).collect()
    }

    pub fn spec(&self, name_prefix: &str) -> Option<ContainerSpec> {
        let state = self.0.state.lock();
        let mut specs = state.specs.values();
        specs.find(|it| it.name.starts_with(name_prefix)).cloned()
    }

    /// The most recent calls that change something, such as `start NAME`.
    pub fn calls(&self) -> Vec<String> {
        self.0.state.lock().calls.0.clone()
    }

    fn end(&self, id: &str, code: i32, oom: bool) -> bool {
        let finished_ms = self.0.clock.unix_ms();
        let mut state = self.0.state.lock();
        let Some(container) = state.containers.get_mut(id) else {
            return false;
        };
        let ContainerState::Running { started_ms } = container.state else {
            return false;
        };
        let error = String::new();
        container.state = ContainerState::Exited { code, oom, started_ms, finished_ms, error };
        container.pid = 0;
        self.emit_event(container, EventKind::Died);
        true
    }

    fn emit_event(&self, container: &Container, kind: EventKind) {
        if let Some(observer) = self.0.observer.get() {
            observer(container, kind);
        }
        let pod_uid = container.labels.get(labels::POD_UID).cloned();
        // There may be no subscribers.
        let _ = self.0.events.send(Event {
            id: container.id.clone(),
            pod_uid: pod_uid.unwrap_or_default(),
            kind,
        });
    }

    fn with<T>(&self, act: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        let mut state = self.0.state.lock();
        if state.unreachable {
            return Err(Error::Unreachable("the fake engine is unreachable".into()));
        }
        act(&mut state)
    }

    /// Like [`Self::with`], as a future that is ready at once unless the engine is stalled.
    fn ready<'a, T: Send + 'a>(
        &self,
        act: impl FnOnce(&mut State) -> Result<T>,
    ) -> BoxFuture<'a, Result<T>> {
        let fake = self.clone();
        let result = self.with(act);
        let is_stalled = move || fake.0.state.lock().is_stalled;
        async move {
            while is_stalled() {
                tokio::time::sleep(STALL_POLL).await;
            }
            result
        }
        .boxed()
    }

    fn create_now(&self, spec: &ContainerSpec) -> Result<String> {
        let created_ms = self.0.clock.unix_ms();
        let resources = spec.resources.effective(self.capabilities());
        self.with(|state| {
            if state.containers.values().any(|it| it.name == spec.name) {
                return Err(Error::Conflict(format!("the name {} is in use", spec.name)));
            }
            let id = format!("{:064x}", self.0.next_id.fetch_add(1, Ordering::Relaxed));
            let container = Container {
                id: id.clone(),
                name: spec.name.clone(),
                labels: spec.labels.clone(),
                state: ContainerState::Created,
                pid: 0,
                image: spec.image.clone(),
                image_id: images::id(&spec.image),
                stop_signal: "SIGTERM".into(),
                created_ms,
                resources,
                log_path: "/dev/null".into(),
                user: state.user.clone(),
            };
            state.calls.push(format!("create {}", spec.name));
            state.containers.insert(id.clone(), container);
            state.specs.insert(id.clone(), spec.clone());
            Ok(id)
        })
    }

    fn start_now(&self, id: &str) -> Result<()> {
        let started_ms = self.0.clock.unix_ms();
        let ends = self.with(|state| {
            if state.starts_fail {
                return Err(Error::Refused("no container can be started".into()));
            }
            let spec = state.specs.get(id);
            let is_missing = spec.is_some_and(|it| it.cmd.iter().flatten().any(|it| it == MISSING));
            let container = state.container(id)?;
            if is_missing {
                let code = 127;
                let error = "executable file not found".to_owned();
                let oom = false;
                let finished_ms = started_ms;
                let started_ms = 0;
                let refused = Error::Refused(error.clone());
                container.state =
                    ContainerState::Exited { code, oom, started_ms, finished_ms, error };
                return Err(refused);
            }
            container.state = ContainerState::Running { started_ms };
            container.pid = 1;
            self.emit_event(container, EventKind::Started);
            let call = format!("start {}", container.name);
            state.calls.push(call);
            Ok(state.specs.get(id).and_then(self.0.script))
        })?;
        if let Some((after, code)) = ends {
            let fake = self.clone();
            let id = id.to_owned();
            spawn(TaskKind::Command, async move {
                tokio::time::sleep(after).await;
                fake.end(&id, code, false);
            });
        }
        Ok(())
    }
}

impl Runtime for Fake {
    fn capabilities(&self) -> Capabilities {
        self.0.state.lock().capabilities
    }

    fn run_sandbox<'a>(&'a self, spec: &'a SandboxSpec) -> BoxFuture<'a, Result<String>> {
        self.run_sandbox_inner(spec).boxed()
    }

    fn stop_sandbox<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        self.stop_sandbox_inner(id).boxed()
    }

    fn sandbox_network<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<SandboxNetwork>>> {
        self.ready(|state| Ok(state.sandboxes.network(id)))
    }

    fn info(&self) -> BoxFuture<'_, Result<Info>> {
        self.ready(|state| {
            let supported = state.recursive_read_only.clone();
            Ok(Info {
                version: "fake://1".into(),
                runtimes: supported.iter().cloned().chain([String::new()]).collect(),
                recursive_read_only: supported,
                user_namespaces: state.user_namespaces.clone(),
                strict_groups: state.strict_groups,
                ..Info::default()
            })
        })
    }

    fn list(&self, selector: Vec<(&'static str, String)>) -> BoxFuture<'_, Result<Vec<Summary>>> {
        self.ready(|state| {
            let selected = state.containers.values().filter(|it| {
                selector.iter().all(|(key, value)| it.labels.get(*key) == Some(value))
            });
            let summaries = selected.map(|container| Summary {
                id: container.id.clone(),
                labels: container.labels.clone(),
                running: container.state.is_running(),
            });
            Ok(summaries.collect())
        })
    }

    fn inspect<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Container>> {
        self.ready(|state| match state.containers.values().find(|it| it.name == id) {
            Some(named) => Ok(named.clone()),
            None => state.container(id).cloned(),
        })
    }

    fn create<'a>(&'a self, spec: &'a ContainerSpec) -> BoxFuture<'a, Result<String>> {
        std::future::ready(self.create_now(spec)).boxed()
    }

    /// The images of this runtime have no files.
    fn fill<'a>(&'a self, _: &'a Fill) -> BoxFuture<'a, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn start<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        // The task that ends a scripted container needs the executor, so it must not start before
        // the first poll.
        let started = async move {
            self.0.latency.step().await;
            let delay = self.0.state.lock().start_delay;
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            self.start_now(id)
        };
        started.boxed()
    }

    fn update<'a>(
        &'a self,
        id: &'a str,
        resources: ContainerResources,
    ) -> BoxFuture<'a, Result<()>> {
        self.ready(|state| {
            let container = state.container(id)?;
            container.resources = resources;
            let call = format!("update {}", container.name);
            state.calls.push(call);
            Ok(())
        })
    }

    fn kill<'a>(&'a self, id: &'a str, signal: &'a str) -> BoxFuture<'a, Result<()>> {
        let ignored = self.with(|state| {
            let name = state.containers.get(id).map_or("?", |it| &it.name);
            state.calls.push(format!("{signal} {name}"));
            Ok(state.ignores_sigterm && signal != "SIGKILL")
        });
        let killed = async move {
            if !ignored? {
                self.0.latency.step().await;
                self.end(id, if signal == "SIGKILL" { 137 } else { 143 }, false);
            }
            Ok(())
        };
        killed.boxed()
    }

    fn remove<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<()>> {
        self.ready(|state| {
            state.specs.remove(id);
            state.sandboxes.remove(id);
            if let Some(container) = state.containers.remove(id) {
                state.calls.push(format!("remove {}", container.name));
                self.emit_event(&container, EventKind::Removed);
            }
            self.remove_containers_of(state, id);
            Ok(())
        })
    }

    fn exec<'a>(&'a self, _id: &'a str, _argv: &'a [String]) -> BoxFuture<'a, Result<ExecResult>> {
        self.ready(|state| {
            let code = state.exec_code;
            let output = String::new();
            Ok(ExecResult { code, output })
        })
    }

    fn exec_session<'a>(
        &'a self,
        id: &'a str,
        spec: &'a ExecSpec,
    ) -> BoxFuture<'a, Result<Session>> {
        self.ready(|state| {
            if !state.container(id)?.state.is_running() {
                return Err(Error::Conflict(format!("container {id} is not running")));
            }
            state.calls.push(format!("exec {}", spec.argv.join(" ")));
            Ok(self.echo(spec.argv.join(" "), state.exec_code))
        })
    }

    fn attach<'a>(&'a self, id: &'a str, _spec: &'a AttachSpec) -> BoxFuture<'a, Result<Session>> {
        self.ready(|state| state.container(id).map(|_| self.echo(id.to_owned(), 0)))
    }

    fn stats<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Stats>> {
        self.stats_inner(id)
    }

    fn disk<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Disk>> {
        self.disk_inner(id)
    }

    fn logs<'a>(
        &'a self,
        id: &'a str,
        _options: &'a LogOptions,
    ) -> BoxFuture<'a, Result<BoxStream<'static, Result<Bytes>>>> {
        let line = Bytes::from(format!("log of {id}\n"));
        std::future::ready(Ok(futures::stream::iter([Ok(line)]).boxed())).boxed()
    }

    fn events(
        &self,
        _selector: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Event>>> {
        // The selector is ignored, because a fake engine serves one node.
        let stream = BroadcastStream::new(self.0.events.subscribe())
            .take_while(|event| std::future::ready(event.is_ok()))
            .filter_map(|event| std::future::ready(event.ok()));
        self.ready(|_| Ok(stream.boxed()))
    }

    fn image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<Image>>> {
        let has_all = self.0.latency.is_instant() || reference == PAUSE_IMAGE;
        self.ready(|state| Ok(state.images.find(reference, has_all)))
    }

    fn images(&self) -> BoxFuture<'_, Result<Vec<Image>>> {
        self.ready(|state| Ok(state.images.list()))
    }

    fn layers<'a>(&'a self, _id: &'a str) -> BoxFuture<'a, Result<Option<Vec<PathBuf>>>> {
        self.ready(|_| Ok(None))
    }

    fn pull<'a>(
        &'a self,
        reference: &'a str,
        credentials: Option<&'a Credentials>,
    ) -> BoxFuture<'a, Result<Image>> {
        let outcome = self.with(|state| {
            let user = credentials
                .map_or_else(String::new, |credentials| format!(" as {}", credentials.username));
            state.calls.push(format!("pull {reference}{user}"));
            if state.pulls_fail {
                return Err(images::not_found(reference));
            }
            state.images.pull(reference, credentials)
        });
        if self.0.state.lock().pulls_hang {
            return std::future::pending().boxed();
        }
        let pulled = async move {
            self.0.latency.pull().await;
            let image = outcome?;
            self.0.state.lock().images.pulled(reference);
            Ok(image)
        };
        pulled.boxed()
    }

    fn download_slots(&self) -> BoxFuture<'_, Result<Option<usize>>> {
        self.ready(|state| Ok(state.download_slots))
    }

    fn load(&self, archive: Archive) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(self.load_names(archive))
    }

    fn save<'a>(&'a self, _references: &'a [String]) -> BoxFuture<'a, Result<Archive>> {
        self.ready(|_| Ok(futures::stream::empty().boxed()))
    }

    fn image_store(&self) -> Option<&dyn ImageStore> {
        self.has_image_store().then_some(self)
    }

    fn remove_image<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<()>> {
        self.ready(|state| {
            let id = state.images.remove(reference);
            state.calls.push(format!("remove-image {id}"));
            Ok(())
        })
    }
}
