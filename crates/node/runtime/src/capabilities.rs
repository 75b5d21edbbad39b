//! The differences between runtimes that their callers must know.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// The scheme of container ids in a pod's status: `docker` or `containerd`.
    pub name: &'static str,
    /// Whether the runtime runs the CNI plugins as part of `run_sandbox` and `stop_sandbox`.
    /// Otherwise a sandbox starts with only a loopback interface, and the caller connects it.
    pub connects_sandboxes: bool,
    /// Whether logs are written to `/var/log/pods` in CRI's format. Otherwise the caller links the
    /// runtime's own files there.
    pub writes_pod_logs: bool,
    /// Whether the removal of a sandbox removes its containers, and so their logs.
    pub removes_containers_with_sandbox: bool,
    /// Whether a container that has exited can be started again, with its files and its log.
    pub restarts_containers: bool,
    /// The reason in the status of a container whose program could not be started.
    pub start_error_reason: &'static str,
    /// Lower memory limits are raised to this.
    pub min_memory_bytes: i64,
    /// Whether any version of the runtime supports `supplementalGroupsPolicy: Strict`.
    /// `Info::strict_groups` says whether the running one does.
    pub may_support_strict_groups: bool,
    /// Whether `attach` works on a container that is created but not started.
    pub attaches_before_start: bool,
}

impl Capabilities {
    pub const DOCKER: Self = Self {
        name: "docker",
        connects_sandboxes: false,
        writes_pod_logs: false,
        removes_containers_with_sandbox: false,
        restarts_containers: true,
        start_error_reason: "ContainerCannotRun",
        min_memory_bytes: 6 << 20,
        may_support_strict_groups: false,
        attaches_before_start: true,
    };
    pub const CONTAINERD: Self = Self {
        name: "containerd",
        connects_sandboxes: true,
        writes_pod_logs: true,
        removes_containers_with_sandbox: true,
        restarts_containers: false,
        start_error_reason: "StartError",
        min_memory_bytes: 0,
        may_support_strict_groups: true,
        attaches_before_start: false,
    };
}

impl Default for Capabilities {
    fn default() -> Self {
        Self::DOCKER
    }
}
