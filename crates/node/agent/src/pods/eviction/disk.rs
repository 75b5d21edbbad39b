//! Measures the disk usage of a pod and compares it with its limits.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;
use kontiki_agent_core::pod::{PodExt as _, is_sidecar, limit_of};
use kontiki_agent_volumes::dirs::volume_dir;
use kontiki_agent_volumes::empty_dir;
use kontiki_apimachinery::pod::{resources, totals};
use kontiki_apimachinery::quantity::{Format, Quantity};
use kontiki_runtime::{Summary, labels};

use super::EvictionManager;

const RESOURCE: &str = "ephemeral-storage";

#[derive(Debug, Default)]
pub(super) struct DiskUsage {
    /// Volumes of kind `emptyDir`, by name.
    volumes: BTreeMap<String, u64>,
    /// Writable layers and logs of the running containers, by name.
    containers: BTreeMap<String, u64>,
}

impl DiskUsage {
    pub(super) fn total(&self) -> u64 {
        self.volumes.values().chain(self.containers.values()).sum()
    }

    /// Returns the eviction message if this usage exceeds a limit of the pod.
    pub(super) fn violation(&self, pod: &Pod) -> Option<String> {
        Limits::of(pod).violation(self)
    }
}

impl EvictionManager {
    pub(super) async fn disk_usage(&self, pod: &Pod) -> DiskUsage {
        let mut containers = BTreeMap::new();
        let found = self.runtime.list(self.node.pod_label_selector(pod.uid())).await;
        for summary in found.unwrap_or_default() {
            if let Some(name) = measured_name(&summary) {
                let disk = self.runtime.disk(&summary.id).await.unwrap_or_default();
                containers.insert(name.to_owned(), disk.root_bytes + disk.log_bytes);
            }
        }
        DiskUsage { volumes: self.volume_usage(pod).await, containers }
    }

    async fn volume_usage(&self, pod: &Pod) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        for volume in pod.spec().volumes.iter().flatten() {
            let medium = volume.empty_dir.as_ref().map(|it| it.medium.as_deref().unwrap_or(""));
            if medium != Some("") {
                continue;
            }
            let dir = volume_dir(&self.node, pod, &volume.name);
            match self.threads.run(pod.namespace(), move || empty_dir::disk_usage(&dir)).await {
                Ok(bytes) => drop(sizes.insert(volume.name.clone(), bytes)),
                Err(error) => tracing::warn!(%error, "failed to measure a volume"),
            }
        }
        sizes
    }

    /// The eviction message for a pod that exceeds a storage limit. Pods without limits are not
    /// measured.
    pub(super) async fn over_limit(&self, pod: &Pod) -> Option<String> {
        let limits = Limits::of(pod);
        let usage = if limits.pod.is_some() {
            self.disk_usage(pod).await
        } else if !limits.volumes.is_empty() {
            DiskUsage { volumes: self.volume_usage(pod).await, ..DiskUsage::default() }
        } else {
            return None;
        };
        limits.violation(&usage)
    }
}

/// The name of a container, if its disk usage counts towards the usage of its pod. As with a
/// kubelet, exited containers do not count. The agent keeps them for their logs, and the pod cannot
/// free their space.
fn measured_name(summary: &Summary) -> Option<&str> {
    let name = summary.labels.get(labels::CONTAINER)?.as_str();
    (summary.running && name != labels::PAUSE).then_some(name)
}

struct Limits {
    volumes: Vec<(String, Quantity)>,
    /// The limit of the whole pod, which is the highest total of its containers' limits during the
    /// pod's life. It is set if any container has a limit.
    pod: Option<Quantity>,
    /// The limits of sidecars and regular containers. Other init containers are only subject to the
    /// limit of the pod.
    containers: Vec<(String, Quantity)>,
}

impl Limits {
    fn of(pod: &Pod) -> Self {
        let named = |name: &str, limit: &RawQuantity| {
            let limit = resources::parse(limit).filter(|limit| *limit > quantity(0))?;
            Some((name.to_owned(), limit))
        };
        let spec = pod.spec();
        let volumes = spec.volumes.iter().flatten().filter_map(|volume| {
            named(&volume.name, volume.empty_dir.as_ref()?.size_limit.as_ref()?)
        });
        let sidecars = pod.init_containers().iter().filter(|container| is_sidecar(container));
        let containers = sidecars.chain(&spec.containers).filter_map(|container| {
            named(&container.name, limit_of(&container.resources, RESOURCE)?)
        });
        Self {
            volumes: volumes.collect(),
            pod: totals::limits(spec).remove(RESOURCE),
            containers: containers.collect(),
        }
    }

    fn violation(&self, usage: &DiskUsage) -> Option<String> {
        if let Some((name, limit)) = first_exceeded(&self.volumes, &usage.volumes) {
            return Some(format!(
                "Usage of EmptyDir volume {name:?} exceeds the limit \"{limit}\". "
            ));
        }
        if let Some(limit) = self.pod.filter(|limit| quantity(usage.total()) > *limit) {
            return Some(format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "
            ));
        }
        let (name, limit) = first_exceeded(&self.containers, &usage.containers)?;
        Some(format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". "))
    }
}

fn first_exceeded<'a>(
    limits: &'a [(String, Quantity)],
    used: &BTreeMap<String, u64>,
) -> Option<&'a (String, Quantity)> {
    limits.iter().find(|(name, limit)| used.get(name).is_some_and(|used| quantity(*used) > *limit))
}

fn quantity(bytes: u64) -> Quantity {
    Quantity::from_units(i64::try_from(bytes).unwrap_or(i64::MAX), Format::BinarySi)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{Value, json};

    use super::*;
    use crate::testing::TempDir;

    fn limited(name: &str, limit: &str) -> Value {
        json!({"name": name, "resources": {"limits": {RESOURCE: limit}}})
    }

    /// The eviction message, if any, for a pod whose containers and whose volume `v` use the given
    /// numbers of MiB.
    fn verdict(spec: &Value, containers: &[(&str, u64)], volume: u64) -> Option<String> {
        let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let containers = containers.iter().map(|(name, used)| ((*name).to_owned(), used << 20));
        let volumes = [("v".to_owned(), volume << 20)].into();
        Limits::of(&pod).violation(&DiskUsage { volumes, containers: containers.collect() })
    }

    #[test]
    fn pod_limit_is_the_peak_of_init_containers_and_the_sum_with_sidecars() {
        let mut spec = json!({"containers": [limited("main", "10Mi")], "initContainers": [limited("init", "100Mi")]});
        assert_eq!(verdict(&spec, &[("main", 1)], 99), None);
        assert!(verdict(&spec, &[("main", 1)], 100).unwrap().ends_with("containers 100Mi. "));
        spec["initContainers"][0]["restartPolicy"] = "Always".into();
        assert_eq!(verdict(&spec, &[("main", 10), ("init", 100)], 0), None);
        assert!(verdict(&spec, &[("init", 100)], 11).unwrap().ends_with("containers 110Mi. "));
        let message = "Container init exceeded its local ephemeral storage limit \"100Mi\". ";
        assert_eq!(verdict(&spec, &[("init", 101)], 0).unwrap(), message);
    }

    #[test]
    fn one_limited_container_limits_its_pod() {
        let spec = json!({"containers": [limited("main", "10Mi"), {"name": "other"}]});
        assert!(verdict(&spec, &[("other", 11)], 0).unwrap().starts_with("Pod ephemeral"));
    }

    #[test]
    fn volume_limit_of_zero_means_none() {
        let spec = |limit: &str| json!({"containers": [], "volumes": [{"name": "v", "emptyDir": {"sizeLimit": limit}}]});
        assert_eq!(verdict(&spec("0"), &[], 2), None);
        let message = "Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ";
        assert_eq!(verdict(&spec("1Mi"), &[], 2).unwrap(), message);
    }

    #[test]
    fn exited_containers_and_sandboxes_are_not_measured() {
        let is_measured = |name: &str, running: bool| {
            let labels = [(labels::CONTAINER.to_owned(), name.to_owned())].into();
            measured_name(&Summary { id: "id".into(), labels, running }).is_some()
        };
        assert!(is_measured("main", true));
        assert!(!is_measured("main", false) && !is_measured(labels::PAUSE, true));
    }

    #[test]
    fn size_is_recursive_and_ignores_links() {
        let dir = TempDir::new();
        fs::create_dir_all(dir.join("a/b")).unwrap();
        fs::write(dir.join("a/b/file"), vec![1; 100_000]).unwrap();
        std::os::unix::fs::symlink("/usr", dir.join("link")).unwrap();
        fs::hard_link(dir.join("a/b/file"), dir.join("same")).unwrap();
        let bytes = empty_dir::disk_usage(&dir);
        assert!((100_000..200_000).contains(&bytes), "{bytes}");
    }
}
