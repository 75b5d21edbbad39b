//! Sandboxes, which hold the namespaces that the containers of a pod share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::images::PAUSE_IMAGE;
use crate::{Capabilities, ContainerResources, ContainerSpec, Namespace, Result, Runtime, labels};

/// The CPU weight of a sandbox, which is the lowest that the kernel accepts.
const PAUSE_CPU_SHARES: i64 = 2;
/// How long a sandbox may take to start, as in the kubelet. On a busy machine, the low CPU weight
/// makes a start far slower than other calls, and a runtime cancels the start when the caller gives
/// up.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(240);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SandboxSpec {
    /// The name, which is unique on the machine. Running a sandbox with the same name again is a
    /// conflict.
    pub name: String,
    /// The labels that identify the pod and the attempt (see [`crate::labels`]).
    pub labels: BTreeMap<String, String>,
    /// The pod's annotations, for CNI plugins and OCI runtimes.
    pub annotations: BTreeMap<String, String>,
    /// The OCI runtime; empty for the default one.
    pub handler: String,
    /// A path with the `cgroupfs` driver, a slice with the `systemd` driver; empty for the
    /// runtime's default.
    pub cgroup_parent: String,
    /// `Private` or `Host`, like `ipc` and `pid`.
    pub network: Namespace,
    pub ipc: Namespace,
    pub pid: Namespace,
    /// Whether containers will join the private process namespace.
    pub shares_pid: bool,
    /// The machine's ids for the users and groups of a user namespace; `None` for the machine's
    /// namespace. It applies to all containers and their mounts.
    pub user_namespace: Option<IdRange>,
    /// Host name, for a sandbox with a network of its own.
    pub hostname: Option<String>,
    /// For CNI plugins, if the runtime runs them.
    pub host_ports: Vec<PortMapping>,
    /// Whether any container will be privileged.
    pub privileged: bool,
    /// -1000 (never killed) to 1000.
    pub oom_score_adj: i64,
    /// Parts of the SELinux label, such as `level:s0:c1,c2`.
    pub selinux: Vec<String>,
    pub sysctls: BTreeMap<String, String>,
}

impl SandboxSpec {
    /// A sandbox for [`check_sandbox`], which needs no CNI plugins.
    pub fn for_check(runtime: Capabilities, uid: &str) -> Self {
        let labels = [
            (labels::POD_NAMESPACE, "kube-system"),
            (labels::POD_NAME, "sandbox-check"),
            (labels::POD_UID, uid),
            (labels::CONTAINER, labels::PAUSE),
            (labels::ATTEMPT, "0"),
        ];
        Self {
            name: format!("kontiki_POD_sandbox-check_{uid}"),
            labels: labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            network: if runtime.connects_sandboxes { Namespace::Host } else { Namespace::Private },
            ..Self::default()
        }
    }

    /// The container that stands for the sandbox in a runtime that only knows containers.
    pub(crate) fn pause_container(&self) -> ContainerSpec {
        ContainerSpec {
            name: self.name.clone(),
            image: PAUSE_IMAGE.to_owned(),
            labels: self.labels.clone(),
            runtime: self.handler.clone(),
            cgroup_parent: self.cgroup_parent.clone(),
            network: self.network.clone(),
            ipc: self.ipc.clone(),
            pid: self.pid.clone(),
            hostname: self.hostname.clone(),
            resources: ContainerResources {
                cpu_shares: Some(PAUSE_CPU_SHARES),
                ..ContainerResources::default()
            },
            oom_score_adj: self.oom_score_adj,
            selinux: self.selinux.clone(),
            sysctls: self.sysctls.clone(),
            ..ContainerSpec::default()
        }
    }
}

/// Checks that the runtime can start a sandbox, and removes that sandbox.
pub async fn check_sandbox(runtime: &dyn Runtime, spec: &SandboxSpec) -> Result<()> {
    let id = runtime.run_sandbox(spec).await?;
    runtime.remove(&id).await
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdRange {
    /// The machine's id for id 0 of the namespace.
    pub first: u32,
    pub length: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMapping {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: &'static str,
    pub host_ip: Option<IpAddr>,
    pub host_port: u16,
    pub pod_port: u16,
}

/// The network of a sandbox that the runtime has connected.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SandboxNetwork {
    /// The file of its network namespace.
    pub namespace: PathBuf,
    pub addresses: Vec<IpAddr>,
}
