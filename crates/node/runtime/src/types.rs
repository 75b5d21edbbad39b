//! The types of the runtime trait.

use std::collections::{BTreeMap, BTreeSet};

/// Which namespace a container gets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Namespace {
    /// One of its own.
    #[default]
    Private,
    /// The machine's.
    Host,
    /// That of another container, by id.
    Of(String),
}

/// Which system calls a container may make.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Seccomp {
    /// What the engine lets through by default.
    #[default]
    Default,
    /// All of them.
    Unconfined,
    /// Those of a profile, in Docker's JSON.
    Profile(String),
}

/// Credentials for a registry.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Credentials {
    /// The registry's host.
    pub registry: String,
    /// User.
    pub username: String,
    /// Password.
    pub password: String,
    /// A token instead of a password.
    pub identity_token: String,
}

/// They end up in no log.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials of {} at {}", self.username, self.registry)
    }
}

/// How much of the machine a container gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Share {
    /// Relative CPU weight.
    pub cpu_shares: Option<i64>,
    /// Microseconds of CPU per 100 ms; none for all.
    pub cpu_quota_us: Option<i64>,
    /// Memory limit; none for all.
    pub memory_bytes: Option<i64>,
}

/// How far it goes that a mount is read-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Recursion {
    /// What is mounted below it stays as it is.
    #[default]
    Disabled,
    /// To all that is mounted below it, if the engine can.
    IfPossible,
    /// To all that is mounted below it, or the container does not start. Engines before Docker 25 take no notice
    /// (`Info::recursive_read_only`).
    Enabled,
}

/// A folder or file of the machine seen inside a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Path on the machine.
    pub source: String,
    /// Path in the container.
    pub target: String,
    /// Whether writes are refused.
    pub read_only: bool,
    /// Where else they are.
    pub recursion: Recursion,
    /// `rprivate`, `rslave` or `rshared`; empty for the engine's default.
    pub propagation: &'static str,
}

/// An image's files seen inside a container, for reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageMount {
    /// The image's id.
    pub image: String,
    /// Path within the image; empty for all of it.
    pub sub_path: String,
    /// Path in the container.
    pub target: String,
}

/// A device of the machine seen inside a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Path on the machine.
    pub source: String,
    /// Path in the container.
    pub target: String,
    /// Whether writes are refused.
    pub read_only: bool,
}

/// What to create.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerSpec {
    /// Unique name.
    pub name: String,
    /// Image reference or id.
    pub image: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Replaces the image's entry point.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    pub cmd: Option<Vec<String>>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub working_dir: Option<String>,
    /// `uid[:gid]`.
    pub user: Option<String>,
    /// Supplemental groups.
    pub groups: Vec<String>,
    /// Whether standard input stays open.
    pub stdin: bool,
    /// Whether it is closed when the first who joined it leaves.
    pub stdin_once: bool,
    /// Whether a terminal is allocated.
    pub tty: bool,
    /// Mounts.
    pub mounts: Vec<Mount>,
    /// Images that the engine mounts (see `Runtime::layers`).
    pub images: Vec<ImageMount>,
    /// Devices, by their paths.
    pub devices: Vec<Device>,
    /// The engine's program that runs it; empty for the default one.
    pub runtime: String,
    /// Devices, by their names of the Container Device Interface.
    pub cdi_devices: Vec<String>,
    /// `Private` means: no network but loopback; the agent connects it.
    pub network: Namespace,
    /// Inter-process communication.
    pub ipc: Namespace,
    /// Process ids.
    pub pid: Namespace,
    /// Host name, for containers with a network of their own.
    pub hostname: Option<String>,
    /// Processor and memory.
    pub share: Share,
    /// -1000 (never killed) to 1000.
    pub oom_score_adj: i64,
    /// Everything allowed.
    pub privileged: bool,
    /// Capabilities added.
    pub cap_add: Vec<String>,
    /// Capabilities dropped.
    pub cap_drop: Vec<String>,
    /// Whether the root file system is read-only.
    pub read_only_root: bool,
    /// Whether set-uid programs gain nothing.
    pub no_new_privileges: bool,
    /// System calls.
    pub seccomp: Seccomp,
    /// AppArmor profile; empty for the engine's default.
    pub apparmor: String,
    /// Kernel settings of the namespaces.
    pub sysctls: BTreeMap<String, String>,
}

/// Where a container is in its life. Times are Unix milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Run {
    /// Not started yet.
    Created,
    /// Running.
    Running {
        /// Start.
        started_ms: u64,
    },
    /// Ended.
    Exited {
        /// Exit code.
        code: i32,
        /// Ended by the kernel for lack of memory.
        oom: bool,
        /// Start; 0 when it never ran.
        started_ms: u64,
        /// End.
        finished_ms: u64,
        /// What the engine said about a failed start.
        error: String,
    },
}

impl Run {
    /// Whether it runs.
    pub fn is_running(&self) -> bool {
        matches!(self, Run::Running { .. })
    }
}

/// One container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// Engine's id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// State.
    pub run: Run,
    /// Process id of its first process on the machine, 0 when none.
    pub pid: u32,
    /// Image reference it was created from.
    pub image: String,
    /// Image id.
    pub image_id: String,
    /// Signal that asks it to end.
    pub stop_signal: String,
    /// When it was created.
    pub created_ms: u64,
    /// What it has of the machine.
    pub share: Share,
    /// The file on this machine with its output, in Docker's JSON format; empty before its start.
    pub log_path: String,
}

/// One line of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// Engine's id.
    pub id: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Whether it runs.
    pub running: bool,
}

/// A local image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// Engine's id (`sha256:...`).
    pub id: String,
    /// `repository:tag`, each that it is known by.
    pub tags: Vec<String>,
    /// `repository@sha256:...`, when it came from a registry.
    pub digests: Vec<String>,
    /// User that the image wants.
    pub user: String,
    /// Size.
    pub size_bytes: u64,
}

/// The engine.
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
    /// Where images and containers are stored.
    pub root_dir: String,
    /// The runtimes that containers can name; the empty name is that of the engine's own choice.
    pub runtimes: BTreeSet<String>,
    /// Those of them by which mounts can be read-only with all that is mounted below them.
    pub recursive_read_only: BTreeSet<String>,
}

/// Which part of a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogOptions {
    /// Continue until the container ends.
    pub follow: bool,
    /// Prefix each line with its time.
    pub timestamps: bool,
    /// Only return this many of the last lines.
    pub tail_lines: Option<i64>,
    /// Only lines after.
    pub since_unix_s: Option<i64>,
}

/// What a container uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Processor time since its start, in nanoseconds.
    pub cpu_ns: u64,
    /// Memory, with caches.
    pub memory_bytes: u64,
    /// Memory without caches of files that are not in use.
    pub working_set_bytes: u64,
    /// Memory that is no copy of a file.
    pub rss_bytes: u64,
    /// Copies of files in memory.
    pub cache_bytes: u64,
    /// How often it wanted more memory than its limit allows; always 0 with version 2 of control groups.
    pub memory_failures: u64,
    /// How its processor limit was applied.
    pub throttling: Throttling,
}

/// How a processor limit was applied. The kernel counts periods only for containers that have a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Throttling {
    /// Periods in which the container ran.
    pub periods: u64,
    /// Those of them in which it had to wait because of its limit.
    pub throttled_periods: u64,
    /// How long its threads waited, in nanoseconds.
    pub throttled_ns: u64,
}

/// What a container has written to the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Disk {
    /// Its own files, without those of its image and volumes.
    pub root_bytes: u64,
    /// Its log.
    pub log_bytes: u64,
}

/// A finished command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExecResult {
    /// Exit code.
    pub code: i32,
    /// The first part of its output.
    pub output: String,
}

/// What happened to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// It runs.
    Started,
    /// It ended.
    Died,
    /// It is gone.
    Removed,
}

/// A change of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Container id.
    pub id: String,
    /// Its pod, from the label.
    pub pod_uid: String,
    /// What happened.
    pub kind: EventKind,
}
