//! Records the resources of device plugins and the devices of each pod in files. Also applies the
//! environment variables, mounts and device nodes that a plugin asks for to a container.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_volumes::dirs::make_dir;
use kontiki_runtime::{ContainerSpec, Device, Mount, RecursiveReadOnly};
use serde::{Deserialize, Serialize};

use super::messages::ContainerEdits;
use crate::list_file::{read, write};

/// The name of the node's file in the data directory, and of a pod's file in its own directory.
const FILE: &str = "device-plugins.json";
/// Annotations with this prefix list CDI names. containerd and CRI-O resolve them, but Docker does
/// not.
const CDI_ANNOTATION: &str = "cdi.k8s.io/";

/// The devices of one resource for one container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Allocation {
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    pub needs_pre_start: bool,
    pub edits: ContainerEdits,
}

/// The file with the names of all resources that plugins have ever registered. The file does not
/// exist before the first registration.
pub(super) fn resources_path(node: &NodeInfo) -> PathBuf {
    node.data_dir.join(FILE)
}

pub(super) fn read_resources(node: &NodeInfo) -> Vec<String> {
    read(&resources_path(node)).unwrap_or_default()
}

pub(super) fn write_resources(node: &NodeInfo, names: Vec<String>) -> Result<(), PathError> {
    write(&resources_path(node), names)
}

pub(super) fn read_pod(node: &NodeInfo, pod_uid: &str) -> Option<Vec<Allocation>> {
    read(&node.pod_dir(pod_uid).join(FILE))
}

pub(super) fn write_pod(
    node: &NodeInfo,
    pod_uid: &str,
    all: Vec<Allocation>,
) -> Result<(), PathError> {
    write(&node.pod_dir(pod_uid).join(FILE), all)
}

/// The ids of the devices that pods hold, by resource.
pub(super) fn in_use(node: &NodeInfo) -> BTreeMap<String, BTreeSet<String>> {
    let pods = files::list(&node.data_dir.join("pods"));
    let mut in_use: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for Allocation { resource, ids, .. } in pods.filter_map(|dir| read(&dir.join(FILE))).flatten() {
        in_use.entry(resource).or_default().extend(ids);
    }
    in_use
}

/// Frees the devices of a pod whose containers have all stopped for good.
pub fn release(node: &NodeInfo, pod_uid: &str) -> Result<(), PathError> {
    let path = node.pod_dir(pod_uid).join(FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(with_path(&path)),
    }
}

/// The devices that plugins have allocated to one container.
#[derive(Default)]
pub struct ContainerDevices(pub(super) Vec<Allocation>);

impl ContainerDevices {
    pub fn read(node: &NodeInfo, pod: &Pod, container: &str) -> Self {
        let mut all = read_pod(node, pod.uid()).unwrap_or_default();
        all.retain(|allocation| allocation.container == container);
        Self(all)
    }

    /// The resource and the id of each device.
    pub fn ids(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().flat_map(|it| it.ids.iter().map(|id| (it.resource.clone(), id.clone())))
    }

    fn edits(&self) -> impl Iterator<Item = &ContainerEdits> {
        self.0.iter().map(|allocation| &allocation.edits)
    }

    /// Adds the plugins' environment variables to `env`. The container's own variables have
    /// precedence.
    pub fn with_env(&self, mut env: BTreeMap<String, String>) -> BTreeMap<String, String> {
        for (name, value) in self.edits().flat_map(|edits| &edits.envs) {
            env.entry(name.clone()).or_insert_with(|| value.clone());
        }
        env
    }

    /// Creates a directory for each mount whose source does not exist. containerd does so for a
    /// kubelet, and plugins rely on it.
    pub fn create_missing_sources(&self) -> Result<(), PathError> {
        for mount in self.edits().flat_map(|edits| &edits.mounts) {
            let source = Path::new(&mount.host_path);
            if source.is_absolute() && !source.exists() {
                make_dir(source, 0o755).map_err(with_path(source))?;
            }
        }
        Ok(())
    }

    /// Applies all edits except environment variables. If two mounts or devices have the same path,
    /// the first one is kept.
    pub fn apply(&self, spec: &mut ContainerSpec) {
        for mount in self.edits().flat_map(|edits| &edits.mounts) {
            let target = Path::new(&mount.container_path);
            let is_taken = spec.mounts.iter().any(|it| Path::new(&it.target) == target)
                || spec.images.iter().any(|it| Path::new(&it.target) == target);
            if !is_taken {
                spec.mounts.push(Mount {
                    source: mount.host_path.clone(),
                    target: mount.container_path.clone(),
                    read_only: mount.read_only,
                    recursion: RecursiveReadOnly::Disabled,
                    propagation: "",
                });
            }
        }
        for device in self.edits().flat_map(|edits| &edits.devices) {
            if spec.devices.iter().all(|it| it.target != device.container_path) {
                spec.devices.push(Device {
                    source: device.host_path.clone(),
                    target: device.container_path.clone(),
                    read_only: !device.permissions.contains('w'),
                });
            }
        }
        let named = self.edits().flat_map(|edits| &edits.cdi_devices);
        let mut cdi_names: Vec<&str> = named.map(|device| device.name.as_str()).collect();
        for (key, value) in self.edits().flat_map(|edits| &edits.annotations) {
            if key.starts_with(CDI_ANNOTATION) {
                cdi_names.extend(value.split(',').filter(|name| !name.is_empty()));
            } else {
                spec.annotations.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        for name in cdi_names {
            if spec.cdi_devices.iter().all(|it| it != name) {
                spec.cdi_devices.push(name.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{TempDir, agent_in};

    const RESOURCES_V1: &str = r#"{"version":1,"items":["acme.com/gpu"]}"#;
    const POD_V1: &str = concat!(
        r#"{"version":1,"items":[{"container":"main","resource":"acme.com/gpu","ids":["a"],"needs_pre_start":true,"#,
        r#""edits":{"envs":{"GPUS":"a","OWN":"plugin"},"#,
        r#""mounts":[{"container_path":"/lib/gpu","host_path":"/opt/gpu","read_only":true},"#,
        r#"{"container_path":"/lib/gpu/","host_path":"/opt/other","read_only":false}],"#,
        r#""devices":[{"container_path":"/dev/gpu","host_path":"/dev/gpu0","permissions":"r"}],"#,
        r#""annotations":{"acme.com/mode":"fast","cdi.k8s.io/acme":"acme.com/gpu=a,acme.com/gpu=ctl"},"#,
        r#""cdi_devices":[{"name":"acme.com/gpu=a"}]}}]}"#,
    );

    #[test]
    fn files_of_version_1_are_read_and_written() {
        let dir = TempDir::new();
        let node = agent_in(Some(dir.clone())).node;
        assert!(read_resources(&node).is_empty() && in_use(&node).is_empty());
        let resources = resources_path(&node);
        let pod = node.pod_dir("u").join(FILE);
        fs::create_dir_all(node.pod_dir("u")).unwrap();
        fs::write(&resources, RESOURCES_V1).unwrap();
        fs::write(&pod, POD_V1).unwrap();
        write_resources(&node, read_resources(&node)).unwrap();
        write_pod(&node, "u", read_pod(&node, "u").unwrap()).unwrap();
        assert_eq!(fs::read_to_string(resources).unwrap(), RESOURCES_V1);
        assert_eq!(fs::read_to_string(&pod).unwrap(), POD_V1);
        fs::write(&pod, POD_V1.replace(r#""version":1"#, r#""version":2"#)).unwrap();
        assert_eq!(read_pod(&node, "u"), None);
    }

    #[test]
    fn missing_source_of_a_mount_becomes_a_directory() {
        let dir = TempDir::new();
        let missing = dir.join("new/gpu");
        let existing = dir.join("library");
        fs::write(&existing, "kept").unwrap();
        let record = POD_V1
            .replace("/opt/gpu", missing.to_str().unwrap())
            .replace("/opt/other", existing.to_str().unwrap());
        fs::write(dir.join(FILE), record).unwrap();
        ContainerDevices(read(&dir.join(FILE)).unwrap()).create_missing_sources().unwrap();
        assert!(missing.is_dir());
        assert_eq!(fs::read_to_string(existing).unwrap(), "kept");
    }

    #[test]
    fn container_gets_variables_mounts_devices_annotations_and_cdi_names() {
        let dir = crate::testing::TempDir::new();
        fs::write(dir.join(FILE), POD_V1).unwrap();
        let devices = ContainerDevices(read(&dir.join(FILE)).unwrap());
        let env = devices.with_env([("OWN".into(), "pod".into())].into());
        assert_eq!(json!(env), json!({"GPUS": "a", "OWN": "pod"}));
        let mut spec = ContainerSpec::default();
        devices.apply(&mut spec);
        let mounts: Vec<_> =
            spec.mounts.iter().map(|it| (&*it.source, &*it.target, it.read_only)).collect();
        assert_eq!(mounts, [("/opt/gpu", "/lib/gpu", true)]);
        let nodes: Vec<_> =
            spec.devices.iter().map(|it| (&*it.source, &*it.target, it.read_only)).collect();
        assert_eq!(nodes, [("/dev/gpu0", "/dev/gpu", true)]);
        assert_eq!(json!(spec.annotations), json!({"acme.com/mode": "fast"}));
        assert_eq!(spec.cdi_devices, ["acme.com/gpu=a", "acme.com/gpu=ctl"]);
    }
}
