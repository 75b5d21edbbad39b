//! Provides the parts of a container's spec that depend on files of the node: mounts, devices, and
//! variables from files. This is a trait, so that simulated nodes can replace it.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, FileKeySelector, Pod};
use kontiki_agent_core::pod::options::ParsedOptions;
use kontiki_agent_devices as devices;
use kontiki_agent_devices::plugins::ContainerDevices;
use kontiki_agent_volumes::VolumeManager;
use kontiki_runtime::{ContainerSpec, Fill, Image};

use super::env::file::EnvFiles;
use super::{Error, mounts, options, recursive_read_only};

pub trait ContainerFiles: Send + Sync {
    /// The value of a variable with a `fileKeyRef`.
    fn env_value(
        &self,
        files: &mut EnvFiles,
        pod: &Pod,
        reference: &FileKeySelector,
    ) -> Result<Option<String>, Error>;
    /// Returns the container's devices from device plugins, and the CDI names of its devices from
    /// resource claims.
    fn devices(&self, pod: &Pod, container: &Container) -> (ContainerDevices, Vec<String>);
    /// Adds the container's volumes, the pod's own files and block devices to `spec`. Returns the
    /// source paths of the mounts whose files the agent writes.
    fn add_mounts(
        &self,
        spec: &mut ContainerSpec,
        pod: &Pod,
        container: &Container,
        attempt: u32,
        env: &BTreeMap<String, String>,
        can_recurse: bool,
    ) -> Result<BTreeSet<String>, Error>;
    fn volumes_to_populate(
        &self,
        pod: &Pod,
        options: &ParsedOptions,
        container: &Container,
        image: &Image,
    ) -> Vec<Fill>;
}

impl ContainerFiles for VolumeManager {
    fn env_value(
        &self,
        files: &mut EnvFiles,
        pod: &Pod,
        reference: &FileKeySelector,
    ) -> Result<Option<String>, Error> {
        files.value(&self.node, pod, reference)
    }

    fn devices(&self, pod: &Pod, container: &Container) -> (ContainerDevices, Vec<String>) {
        let of_plugins = ContainerDevices::read(&self.node, pod, &container.name);
        (of_plugins, devices::ids(&self.node, pod, container))
    }

    fn add_mounts(
        &self,
        spec: &mut ContainerSpec,
        pod: &Pod,
        container: &Container,
        attempt: u32,
        env: &BTreeMap<String, String>,
        can_recurse: bool,
    ) -> Result<BTreeSet<String>, Error> {
        if !can_recurse {
            recursive_read_only::reject_unsupported(container)?;
        }
        let lookup = |name: &str| env.get(name).cloned();
        let written_sources = mounts::add_volumes(spec, self, pod, container, lookup)?;
        mounts::add_files(spec, &self.node, pod, container, attempt)?;
        spec.devices = mounts::block_devices(self, pod, container)?;
        Ok(written_sources)
    }

    fn volumes_to_populate(
        &self,
        pod: &Pod,
        options: &ParsedOptions,
        container: &Container,
        image: &Image,
    ) -> Vec<Fill> {
        options::volumes_to_populate(self, pod, options, container, image)
    }
}
