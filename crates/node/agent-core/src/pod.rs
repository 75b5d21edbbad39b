//! Accessors and predicates for pods.

pub mod downward_api;
pub mod limits;
pub mod options;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::meta::annotation;
pub use kontiki_apimachinery::pod::sidecars::is_sidecar;

/// Convenient access to the fields of a pod, all of which are optional in Kubernetes' types.
pub trait PodExt {
    fn uid(&self) -> &str;
    fn name(&self) -> &str;
    fn namespace(&self) -> &str;
    /// The spec, or an empty one.
    fn spec(&self) -> &PodSpec;
    fn init_containers(&self) -> &[Container];
    fn ephemeral_containers(&self) -> Vec<Container>;
    /// The target container of an ephemeral container, whose processes it can see.
    fn target_container(&self, name: &str) -> Option<&str>;
    fn container(&self, name: &str) -> Option<&Container>;
    /// Like `container`, but also finds ephemeral containers.
    fn any_container(&self, name: &str) -> Option<Container>;
    /// The volumes that at least one container uses (upstream `GetPodVolumeNames`). The agent
    /// neither prepares nor waits for the pod's other volumes.
    fn used_volumes(&self) -> Vec<&Volume>;
    fn volume(&self, name: &str) -> Option<&Volume>;
    fn on_host_network(&self) -> bool;
    fn fs_group(&self) -> Option<i64>;
    /// `Always`, `OnFailure` or `Never`.
    fn restart_policy(&self) -> &str;
    /// Seconds between SIGTERM and SIGKILL. The grace period of the pod's deletion takes precedence
    /// over the grace period in its spec.
    fn grace_seconds(&self) -> u64;
}

static EMPTY: std::sync::LazyLock<PodSpec> = std::sync::LazyLock::new(PodSpec::default);

impl PodExt for Pod {
    fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or("")
    }

    fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or("")
    }

    fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or("")
    }

    fn spec(&self) -> &PodSpec {
        self.spec.as_ref().unwrap_or(&EMPTY)
    }

    fn init_containers(&self) -> &[Container] {
        self.spec().init_containers.as_deref().unwrap_or_default()
    }

    fn ephemeral_containers(&self) -> Vec<Container> {
        let all = self.spec().ephemeral_containers.iter().flatten();
        // The two types differ only in `targetContainerName`.
        all.filter_map(|it| serde_json::to_value(it).ok())
            .filter_map(|it| kontiki_base::json::from_value(&it).ok())
            .collect()
    }

    fn target_container(&self, name: &str) -> Option<&str> {
        let mut all = self.spec().ephemeral_containers.iter().flatten();
        let name = all.find(|it| it.name == name)?.target_container_name.as_deref();
        name.filter(|name| !name.is_empty())
    }

    fn container(&self, name: &str) -> Option<&Container> {
        self.init_containers().iter().chain(&self.spec().containers).find(|it| it.name == name)
    }

    fn any_container(&self, name: &str) -> Option<Container> {
        self.container(name)
            .cloned()
            .or_else(|| self.ephemeral_containers().into_iter().find(|it| it.name == name))
    }

    fn used_volumes(&self) -> Vec<&Volume> {
        let spec = self.spec();
        let lasting = self
            .init_containers()
            .iter()
            .chain(&spec.containers)
            .map(|it| (&it.volume_mounts, &it.volume_devices));
        let ephemeral = spec
            .ephemeral_containers
            .iter()
            .flatten()
            .map(|it| (&it.volume_mounts, &it.volume_devices));
        let mut used = BTreeSet::new();
        for (mounts, devices) in lasting.chain(ephemeral) {
            used.extend(mounts.iter().flatten().map(|mount| &mount.name));
            used.extend(devices.iter().flatten().map(|device| &device.name));
        }
        spec.volumes.iter().flatten().filter(|it| used.contains(&it.name)).collect()
    }

    fn volume(&self, name: &str) -> Option<&Volume> {
        self.spec().volumes.iter().flatten().find(|volume| volume.name == name)
    }

    fn on_host_network(&self) -> bool {
        self.spec().host_network == Some(true)
    }

    fn fs_group(&self) -> Option<i64> {
        self.spec().security_context.as_ref()?.fs_group
    }

    fn restart_policy(&self) -> &str {
        self.spec().restart_policy.as_deref().unwrap_or("Always")
    }

    fn grace_seconds(&self) -> u64 {
        let deletion = self.metadata.deletion_grace_period_seconds;
        let own = self.spec().termination_grace_period_seconds;
        deletion.or(own).unwrap_or(30).max(0) as u64
    }
}

/// The pod as the kubelet names it in messages.
pub fn log_name(pod: &Pod) -> String {
    format!("{}_{}({})", pod.name(), pod.namespace(), pod.uid())
}

/// `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(pod: &Pod) -> &'static str {
    kontiki_apimachinery::pod::qos::qos_class(pod.spec())
}

/// Iterates over an optional map.
pub fn entries<V>(map: Option<&BTreeMap<String, V>>) -> impl Iterator<Item = (&String, &V)> {
    map.into_iter().flatten()
}

/// The annotation that names where a pod comes from; `file` for a static pod.
pub const SOURCE: &str = "kubernetes.io/config.source";
/// The annotation in which a mirror pod holds the uid of its static pod.
pub const MIRROR: &str = "kubernetes.io/config.mirror";
/// Upstream's `SystemCriticalPriority`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// The uid of the static pod that a mirror pod represents.
pub fn static_pod_uid(pod: &Pod) -> Option<&str> {
    annotation(&pod.metadata, MIRROR)
}

pub fn is_static(pod: &Pod) -> bool {
    annotation(&pod.metadata, SOURCE).is_some_and(|source| source != "api")
        && static_pod_uid(pod).is_none()
}

/// Upstream's `IsCriticalPodBasedOnPriority`.
pub fn has_critical_priority(pod: &Pod) -> bool {
    pod.spec().priority.unwrap_or(0) >= CRITICAL_PRIORITY
}

/// Whether a pod is exempt from eviction (upstream `IsCriticalPod`). Static pods are exempt,
/// because nothing would recreate them.
pub fn is_critical(pod: &Pod) -> bool {
    has_critical_priority(pod) || is_static(pod)
}

/// Whether containers may only read a volume. This applies to volumes whose files the agent writes,
/// such as ConfigMaps, and to claims that are marked `readOnly`.
pub fn is_read_only_volume(volume: &Volume) -> bool {
    match &volume.persistent_volume_claim {
        Some(claim) => claim.read_only == Some(true),
        None => {
            volume.empty_dir.is_none()
                && volume.host_path.is_none()
                && volume.ephemeral.is_none()
                && volume.csi.is_none()
                && volume.nfs.is_none()
        }
    }
}

/// The limit of a container or a pod for one resource.
pub fn limit_of<'a>(
    resources: &'a Option<ResourceRequirements>,
    name: &str,
) -> Option<&'a Quantity> {
    resources.as_ref()?.limits.as_ref()?.get(name)
}

/// The images that a pod mounts as volumes. No container uses them, but they must not be garbage
/// collected.
pub fn image_volume_references(pod: &Pod) -> impl Iterator<Item = &str> {
    let volumes = pod.spec().volumes.iter().flatten();
    volumes.filter_map(|volume: &Volume| volume.image.as_ref()?.reference.as_deref())
}

/// The runtime's id of a container, from the `RUNTIME://ID` in its status.
pub fn runtime_id(status_id: &str) -> Option<&str> {
    status_id.split_once("://").map(|(_, id)| id)
}
