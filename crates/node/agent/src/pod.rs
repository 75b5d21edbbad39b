//! Translates a pod's spec for the container runtime, and creates the files of its volumes.

mod atomic_writer;
pub mod claims;
pub mod container;
pub mod empty_dir;
pub mod env;
pub mod fields;
pub mod files;
pub mod folder;
mod host_path;
pub mod image_volume;
mod mounts;
pub mod nfs;
pub mod ownership;
mod projected;
pub mod recursion;
pub mod security;
pub mod share;
pub mod sub_path;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume};
pub use kontiki_apimachinery::pod::sidecars::is_sidecar;

/// Convenient access to the fields of a pod, all of which are optional in Kubernetes' types.
pub trait PodExt {
    /// Uid.
    fn uid(&self) -> &str;
    /// Name.
    fn name(&self) -> &str;
    /// Namespace.
    fn namespace(&self) -> &str;
    /// Spec; an empty one when absent.
    fn spec(&self) -> &PodSpec;
    /// Containers that run before all others, in order.
    fn inits(&self) -> &[Container];
    /// Containers that were added for debugging, as if they were others.
    fn ephemerals(&self) -> Vec<Container>;
    /// The target container of an ephemeral container, whose processes it can see.
    fn debugged_by(&self, name: &str) -> Option<&str>;
    /// A container or init container by name.
    fn container(&self, name: &str) -> Option<&Container>;
    /// Like `container`, but also finds ephemeral containers.
    fn any_container(&self, name: &str) -> Option<Container>;
    /// The volumes that a container mounts. Nothing is prepared for the others, and nothing waits for them (upstream
    /// `GetPodVolumeNames`).
    fn used_volumes(&self) -> Vec<&Volume>;
    /// Whether the pod uses the machine's network.
    fn on_host_network(&self) -> bool;
    /// The group that volumes belong to, if the pod names one.
    fn fs_group(&self) -> Option<i64>;
    /// `Always`, `OnFailure` or `Never`.
    fn restart_policy(&self) -> &str;
    /// Seconds between SIGTERM and SIGKILL: those of its deletion, or of its spec.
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

    fn inits(&self) -> &[Container] {
        self.spec().init_containers.as_deref().unwrap_or_default()
    }

    fn ephemerals(&self) -> Vec<Container> {
        let all = self.spec().ephemeral_containers.iter().flatten();
        // The two types differ by the target alone.
        let plain = all.filter_map(|it| serde_json::to_value(it).ok());
        plain
            .filter_map(|it| serde_json::from_value(it).ok())
            .collect()
    }

    fn debugged_by(&self, name: &str) -> Option<&str> {
        let mut all = self.spec().ephemeral_containers.iter().flatten();
        let found = all.find(|it| it.name == name)?;
        found
            .target_container_name
            .as_deref()
            .filter(|it| !it.is_empty())
    }

    fn container(&self, name: &str) -> Option<&Container> {
        let all = self.inits().iter().chain(&self.spec().containers);
        all.into_iter().find(|container| container.name == name)
    }

    fn any_container(&self, name: &str) -> Option<Container> {
        let own = self.container(name).cloned();
        own.or_else(|| self.ephemerals().into_iter().find(|it| it.name == name))
    }

    fn used_volumes(&self) -> Vec<&Volume> {
        let spec = self.spec();
        let lasting = self.inits().iter().chain(&spec.containers);
        let lasting = lasting.map(|it| (&it.volume_mounts, &it.volume_devices));
        let ephemerals = spec.ephemeral_containers.iter().flatten();
        let ephemerals = ephemerals.map(|it| (&it.volume_mounts, &it.volume_devices));
        let mut used = BTreeSet::new();
        for (mounts, devices) in lasting.chain(ephemerals) {
            used.extend(mounts.iter().flatten().map(|mount| &mount.name));
            used.extend(devices.iter().flatten().map(|device| &device.name));
        }
        let volumes = spec.volumes.iter().flatten();
        volumes
            .filter(|volume| used.contains(&volume.name))
            .collect()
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

/// `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(pod: &Pod) -> &'static str {
    kontiki_kinds::core::pod::qos_class(pod.spec())
}

/// A map of optional strings, made total.
pub(crate) fn total<V>(map: Option<&BTreeMap<String, V>>) -> impl Iterator<Item = (&String, &V)> {
    map.into_iter().flatten()
}
