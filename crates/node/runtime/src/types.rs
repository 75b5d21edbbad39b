//! The types of the runtime trait.

use std::collections::{BTreeMap, BTreeSet};

use crate::Capabilities;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Namespace {
    #[default]
    Private,
    Host,
    /// The namespace of another container, by id.
    Of(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Seccomp {
    #[default]
    Default,
    Unconfined,
    /// A profile in Docker's JSON format.
    Profile(String),
}

#[derive(Clone, PartialEq, Eq, Default)]
pub struct Credentials {
    pub registry: String,
    pub username: String,
    pub password: String,
    pub identity_token: String,
}

/// Keeps the secrets out of logs.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials of {} at {}", self.username, self.registry)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ContainerResources {
    pub cpu_shares: Option<i64>,
    /// Microseconds of CPU per 100 ms; `None` for no limit.
    pub cpu_quota_us: Option<i64>,
    /// `None` for no limit.
    pub memory_bytes: Option<i64>,
}

impl ContainerResources {
    /// The resources that a container really gets if it requests these.
    #[must_use]
    pub fn effective(mut self, runtime: Capabilities) -> Self {
        self.memory_bytes = self.memory_bytes.map(|it| it.max(runtime.min_memory_bytes));
        self
    }
}

/// Whether the submounts of a read-only mount are read-only too (`recursiveReadOnly`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RecursiveReadOnly {
    /// Submounts are not affected.
    #[default]
    Disabled,
    /// Submounts are read-only if the engine supports that.
    IfPossible,
    /// Submounts are read-only, or the container does not start. Engines before Docker 25 ignore
    /// this (see `Info::recursive_read_only`).
    Enabled,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub source: String,
    pub target: String,
    pub read_only: bool,
    pub recursion: RecursiveReadOnly,
    /// `rprivate`, `rslave` or `rshared`; empty for the engine's default.
    pub propagation: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageMount {
    pub image: String,
    /// Path within the image; empty for all of it.
    pub sub_path: String,
    pub target: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    pub source: String,
    pub target: String,
    pub read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerSpec {
    pub name: String,
    /// The id of its sandbox. Only Docker runs containers without one.
    pub sandbox: String,
    pub image: String,
    pub labels: BTreeMap<String, String>,
    /// Replaces the image's entry point.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    pub cmd: Option<Vec<String>>,
    /// `NAME=value`.
    pub env: Vec<String>,
    pub working_dir: Option<String>,
    /// `uid[:gid]`.
    pub user: Option<String>,
    pub groups: Vec<String>,
    /// Whether the user's groups in the image's `/etc/group` are left out
    /// (`supplementalGroupsPolicy: Strict`). A runtime that cannot do that refuses the container.
    pub strict_groups: bool,
    pub stdin: bool,
    /// Whether standard input is closed when the first attached client detaches.
    pub stdin_once: bool,
    pub tty: bool,
    pub mounts: Vec<Mount>,
    /// Images that the engine mounts (see `Runtime::layers`).
    pub images: Vec<ImageMount>,
    pub devices: Vec<Device>,
    /// The OCI runtime; empty for the engine's default.
    pub runtime: String,
    /// Devices by their Container Device Interface (CDI) names.
    pub cdi_devices: Vec<String>,
    /// Annotations for the OCI runtime. Engines before Docker 24 ignore them.
    pub annotations: BTreeMap<String, String>,
    /// A path with the `cgroupfs` driver, a slice with the `systemd` driver; empty for the engine's
    /// default.
    pub cgroup_parent: String,
    /// `Private` starts with only a loopback interface, and the agent connects it.
    pub network: Namespace,
    pub ipc: Namespace,
    pub pid: Namespace,
    /// Host name, for containers with a network of their own.
    pub hostname: Option<String>,
    pub resources: ContainerResources,
    /// -1000 (never killed) to 1000.
    pub oom_score_adj: i64,
    pub privileged: bool,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub read_only_root: bool,
    pub no_new_privileges: bool,
    /// Whether no paths in `/proc` and `/sys` are masked or made read-only (`procMount: Unmasked`).
    /// Only containers in a user namespace may ask for that.
    pub unmasked_proc: bool,
    pub seccomp: Seccomp,
    /// AppArmor profile; empty for the engine's default.
    pub apparmor: String,
    /// Parts of the SELinux label, such as `level:s0:c1,c2`; empty for the label of the container
    /// whose namespaces it joins.
    pub selinux: Vec<String>,
    /// The targets of the mounts whose files get the container's SELinux label.
    pub relabel: BTreeSet<String>,
    pub sysctls: BTreeMap<String, String>,
    /// Whether the engine's init process is process 1.
    pub init: bool,
    /// Replaces the image's stop signal.
    pub stop_signal: Option<String>,
    /// Soft and hard limits, by names such as `nofile`.
    pub ulimits: BTreeMap<String, (i64, i64)>,
}

/// A directory to be filled from an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fill {
    /// The name of the temporary container that the copy needs.
    pub container: String,
    /// The labels of that container.
    pub labels: BTreeMap<String, String>,
    pub image: String,
    /// The path in the image.
    pub path: String,
    /// The path on the machine.
    pub directory: String,
}

/// The lifecycle state of a container. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerState {
    Created,
    Running {
        started_ms: u64,
    },
    Exited {
        code: i32,
        oom: bool,
        /// Start; 0 when it never ran.
        started_ms: u64,
        finished_ms: u64,
        /// The engine's message if the start failed.
        error: String,
    },
}

impl ContainerState {
    pub fn is_running(&self) -> bool {
        matches!(self, ContainerState::Running { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub state: ContainerState,
    /// Process id of its first process on the machine, 0 when none.
    pub pid: u32,
    pub image: String,
    pub image_id: String,
    pub stop_signal: String,
    pub created_ms: u64,
    pub resources: ContainerResources,
    /// The file on this machine with its output, in the runtime's format; empty before its start.
    pub log_path: String,
    /// `None` if the runtime does not report it.
    pub user: Option<ContainerUser>,
}

/// The identity with which the first process of a container starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerUser {
    pub uid: i64,
    pub gid: i64,
    pub supplemental_groups: Vec<i64>,
}

/// An entry of the container list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    pub id: String,
    pub labels: BTreeMap<String, String>,
    pub running: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Image {
    /// Engine's id (`sha256:...`).
    pub id: String,
    /// Its `repository:tag` names.
    pub tags: Vec<String>,
    /// `repository@sha256:...`, when it came from a registry.
    pub digests: Vec<String>,
    /// The image's `USER`.
    pub user: String,
    /// The image's `HEALTHCHECK`.
    pub health_check: kontiki_pod_options::HealthCheck,
    /// The paths of the image's `VOLUME` instructions.
    pub volumes: Vec<String>,
    pub size_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Info {
    /// `docker://20.10.24`.
    pub version: String,
    /// `cgroupfs` or `systemd`.
    pub cgroup_driver: String,
    /// `Debian GNU/Linux 12 (bookworm)`.
    pub os_image: String,
    /// `6.1.0-18-amd64`.
    pub kernel_version: String,
    pub root_dir: String,
    /// The names of the OCI runtimes. The empty name stands for the default one.
    pub runtimes: BTreeSet<String>,
    pub recursive_read_only: BTreeSet<String>,
    /// The OCI runtimes that can give a sandbox a user namespace.
    pub user_namespaces: BTreeSet<String>,
    /// Whether the runtime supports [`ContainerSpec::strict_groups`].
    pub strict_groups: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogOptions {
    pub follow: bool,
    pub timestamps: bool,
    pub tail_lines: Option<i64>,
    pub since_unix_ms: Option<i64>,
}

/// The resource usage of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    pub cpu_ns: u64,
    pub memory_bytes: u64,
    /// Memory without caches of files that are not in use.
    pub working_set_bytes: u64,
    /// Anonymous memory.
    pub rss_bytes: u64,
    pub cache_bytes: u64,
    pub page_faults: u64,
    /// The page faults that had to read from a disk.
    pub major_page_faults: u64,
    /// How often the memory limit was hit; always 0 with cgroup v2.
    pub memory_failures: u64,
    pub throttling: Throttling,
}

/// CFS throttling counters. The kernel only counts periods for containers with a CPU limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Throttling {
    pub periods: u64,
    /// The periods in which the container was throttled by its limit.
    pub throttled_periods: u64,
    /// How long the container's threads were throttled, in nanoseconds.
    pub throttled_ns: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Disk {
    /// The writable layer.
    pub root_bytes: u64,
    pub log_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecResult {
    pub code: i32,
    /// The first part of its output.
    pub output: String,
}

impl ExecResult {
    /// Bytes of a command's output that are kept (probe messages and hooks need no more).
    pub(crate) const MAX_OUTPUT_BYTES: usize = 10 * 1024;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Started,
    Died,
    Removed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub id: String,
    pub pod_uid: String,
    pub kind: EventKind,
}
