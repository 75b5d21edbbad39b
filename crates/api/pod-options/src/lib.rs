//! Docker's options for pods and containers that the Kubernetes API has no field for. Commands
//! write these types as JSON into annotations, and agents read them.
//!
//! Anybody who can create a pod can set its annotations, and Pod Security does not check them. So
//! no option may give access to anything that the pod's spec does not name. For example, a device
//! requires a mount, and a limit above the node's limit requires a capability.
//!
//! Unknown options are errors, so that an agent never ignores an option of a later version.

pub mod exec;
mod names;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::names::{
    ALIAS_SUBDOMAIN, DESCRIBE_IMAGE_ANNOTATION, DIFFERENCE, EXEC_PROGRAM, EXEC_REFUSAL,
    IMAGE_DESCRIBED, LIFECYCLE_ANNOTATION, LIFECYCLE_FEATURE, NETWORK_LABEL_PREFIX,
    NETWORKS_ANNOTATION, POD_ANNOTATION,
};

/// The waiting reason of a container that a user has stopped.
pub const STOPPED: &str = "Stopped";
/// The waiting reason of a container that has exited, and that its policy does not restart.
pub const EXITED: &str = "Exited";
/// Stands for the node's address in [`PodOptions::hosts`].
pub const HOST_GATEWAY: &str = "host-gateway";
/// The limits that a container may set. Others, such as `rtprio`, would let it starve its node.
pub const ULIMITS: [&str; 5] = ["core", "memlock", "nofile", "nproc", "stack"];
/// The DNS names of a service, by which other services on its networks reach it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Networks {
    /// The service's names on each network that it is attached to, in lower case.
    pub names: BTreeMap<String, BTreeSet<String>>,
    /// Names that only this service can resolve, and the names that they stand for.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<String, String>,
}

/// The options of a pod. A pod with options, even empty ones, gets no environment variables for
/// Services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct PodOptions {
    /// The name of the pod's own Service, whose [`Networks`] decide what short names resolve to.
    /// The pod reuses the address that an earlier pod of the same Service and namespace had on its
    /// node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// A host name that `spec.hostname` does not allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Names of the pod's own address in `/etc/hosts`. They resolve before the cluster has learned
    /// that address.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub own_names: BTreeSet<String>,
    /// Entries of `/etc/hosts` that `spec.hostAliases` does not allow: a name, and an address or
    /// [`HOST_GATEWAY`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<(String, String)>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub containers: BTreeMap<String, ContainerOptions>,
}

/// The options of one container of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ContainerOptions {
    /// Replaces the image's `USER`. Like `USER`, it may contain names, and the security context
    /// takes precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Supplementary groups, by their names in the image.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Whether the engine's init process is process 1.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub init: bool,
    /// Whether the image's command runs without its entry point.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_entrypoint: bool,
    /// Whether a client that attaches gets all output. If the runtime allows it, the container
    /// only starts once the client has attached.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_attach: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_signal: Option<String>,
    /// Soft and hard limits, by their names in [`ULIMITS`]. -1 means unlimited.
    ///
    /// Limits are capped at the agent's own hard limits, and `nofile` at the default for
    /// containers. The capability `SYS_RESOURCE` lifts the caps, and `IPC_LOCK` lifts the cap of
    /// `memlock`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, (i64, i64)>,
    /// The paths of mounts whose volumes are filled from the image. While such a volume is empty,
    /// it gets the files that the image has at that path.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fill: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<HostDevice>,
    /// Changes to the image's health check, which decides the readiness of a container that has no
    /// readiness probe.
    #[serde(skip_serializing_if = "HealthCheck::is_empty")]
    pub health_check: HealthCheck,
}

/// The lifecycles of a pod's containers, by name.
pub type Lifecycles = BTreeMap<String, Lifecycle>;

/// When a container runs. This replaces the pod's restart policy and the kubelet's back-off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Lifecycle {
    pub restart: RestartPolicy,
    /// How often [`RestartPolicy::OnFailure`] restarts the container; `None` for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_retries: Option<u32>,
    /// A counter that requests a start. Each change starts the container, and first stops it if it
    /// is running.
    #[serde(skip_serializing_if = "is_zero")]
    pub generation: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// The grace period of a stop that `stopped` or `generation` causes. The deletion of the pod
    /// uses the pod's own grace period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<u64>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Docker's restart policies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartPolicy {
    #[default]
    No,
    OnFailure,
    /// Also stands for `unless-stopped`.
    Always,
}

impl Lifecycle {
    /// Whether the policy restarts a container that it has already restarted `retries` times.
    pub fn restarts(&self, exit_code: i32, retries: u32) -> bool {
        match self.restart {
            RestartPolicy::No => false,
            RestartPolicy::OnFailure => {
                exit_code != 0 && self.max_retries.is_none_or(|limit| retries < limit)
            }
            RestartPolicy::Always => true,
        }
    }
}

/// A health check of Docker. Absent fields are inherited from the image, or have Docker's defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct HealthCheck {
    /// The program and its arguments; empty if the check is disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval_seconds: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<i32>,
}

impl HealthCheck {
    /// Docker's default for the interval and the timeout.
    const SECONDS: i32 = 30;
    /// Docker's default for the retries.
    const RETRIES: i32 = 3;

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The command of Docker's `test`; `None` if that is inherited. `shell` is the image's `SHELL`,
    /// if it has one.
    pub fn command_of(test: &[String], shell: &[String]) -> Option<Vec<String>> {
        let (kind, words) = test.split_first()?;
        Some(match kind.as_str() {
            "CMD" => words.to_vec(),
            "CMD-SHELL" if shell.is_empty() => [&["/bin/sh".into(), "-c".into()], words].concat(),
            "CMD-SHELL" => [shell, words].concat(),
            _ => Vec::new(),
        })
    }

    #[must_use]
    pub fn inherit(self, image: &Self) -> Self {
        Self {
            command: self.command.or_else(|| image.command.clone()),
            interval_seconds: self.interval_seconds.or(image.interval_seconds),
            timeout_seconds: self.timeout_seconds.or(image.timeout_seconds),
            retries: self.retries.or(image.retries),
        }
    }

    /// The check as a Kubernetes probe, if it has a command. It needs no start period, because a
    /// container is not ready until its probe first succeeds. `escape` has to keep `$(NAME)` in a
    /// word from being expanded.
    pub fn probe(&self, escape: fn(&str) -> String) -> Option<Value> {
        let command = self.command.as_ref().filter(|words| !words.is_empty())?;
        let command = Vec::from_iter(command.iter().map(|word| escape(word)));
        Some(json!({
            "exec": {"command": command},
            "failureThreshold": self.retries.unwrap_or(Self::RETRIES),
            "periodSeconds": self.interval_seconds.unwrap_or(Self::SECONDS),
            "timeoutSeconds": self.timeout_seconds.unwrap_or(Self::SECONDS),
        }))
    }
}

/// A device of the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct HostDevice {
    /// The pod's `hostPath` volume that names the device, so that policies against such volumes
    /// apply. The container has to mount the whole volume at `target`, and only gets to read the
    /// device if that mount is read-only.
    pub volume: String,
    pub target: String,
    pub read_only: bool,
}

/// Whether a path of the node may be a [`HostDevice`]. The engine grants all devices below a
/// directory, so directories in which a pod could have created device files are excluded.
pub fn is_device_path(path: &str) -> bool {
    let path = Path::new(path);
    let is_plain = path.components().all(|part| part != Component::ParentDir);
    is_plain && path.starts_with("/dev") && !path.starts_with("/dev/shm")
}
