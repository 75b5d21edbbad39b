//! Detects memory pressure and disk pressure. A condition persists for a while after its cause is
//! gone, so that evicted pods do not come back at once.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use k8s_openapi::api::core::v1::{Pod, Taint};
use kontiki_apimachinery::scheduling::any_tolerates;
use parking_lot::Mutex;

use crate::machine;
use crate::node::NodeInfo;
use crate::pod::{PodExt as _, is_critical, qos_class};
use crate::resources::{Threshold, Thresholds};

/// How long a condition remains after its cause has disappeared (kubelet's
/// `evictionPressureTransitionPeriod`).
const TRANSITION_MS: u64 = 300_000;

/// When memory pressure and disk pressure were last observed, on the monotonic clock; 0 for never.
#[derive(Debug, Default)]
pub struct NodePressure {
    memory_ms: AtomicU64,
    disk_ms: AtomicU64,
    /// The engine's storage directory, which is often on a separate disk.
    engine_dir: Mutex<PathBuf>,
    /// How much memory is left until all pods together reach their limit; `None` if they have none.
    free_pod_memory: Mutex<Option<u64>>,
}

fn is_recent(seen_ms: &AtomicU64, now_ms: u64) -> bool {
    let seen_ms = seen_ms.load(Ordering::Relaxed);
    seen_ms > 0 && now_ms.saturating_sub(seen_ms) < TRANSITION_MS
}

impl NodePressure {
    pub fn set_engine_dir(&self, root_dir: &str) {
        *self.engine_dir.lock() = PathBuf::from(root_dir);
    }

    /// The engine's storage directory. The path is empty until the engine has reported it.
    pub fn engine_dir(&self) -> PathBuf {
        self.engine_dir.lock().clone()
    }

    pub fn set_free_pod_memory(&self, bytes: Option<u64>) {
        *self.free_pod_memory.lock() = bytes;
    }

    /// The memory that is available to pods. This is the smaller of the machine's free memory (the
    /// kubelet's `memory.available`) and the remainder of the limit for all pods together
    /// (`allocatableMemory.available`).
    pub fn memory(&self, thresholds: Thresholds) -> ResourceLevel {
        let for_pods = self.free_pod_memory.lock().unwrap_or(u64::MAX);
        ResourceLevel {
            resource: "memory",
            free: machine::memory_bytes("MemAvailable").min(for_pods),
            threshold: thresholds.memory.resolve(machine::memory_bytes("MemTotal")),
        }
    }

    /// Whether there was memory pressure within the transition period.
    pub(crate) fn has_memory_pressure(&self, now_ms: u64) -> bool {
        is_recent(&self.memory_ms, now_ms)
    }

    /// Whether there was disk pressure within the transition period.
    pub(crate) fn has_disk_pressure(&self, now_ms: u64) -> bool {
        is_recent(&self.disk_ms, now_ms)
    }

    /// The condition for which a new pod is rejected, if any. Memory pressure only affects pods
    /// that request no memory.
    pub fn blocking_condition(&self, pod: &Pod, now_ms: u64) -> Option<&'static str> {
        if is_critical(pod) {
            return None;
        }
        if self.has_disk_pressure(now_ms) {
            return Some("DiskPressure");
        }
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        let tolerations = pod.spec().tolerations.as_deref().unwrap_or_default();
        let is_affected = qos_class(pod) == "BestEffort" && !any_tolerates(tolerations, &taint);
        (self.has_memory_pressure(now_ms) && is_affected).then_some("MemoryPressure")
    }
}

#[derive(Debug, Clone, Copy)]
pub struct ResourceLevel {
    pub resource: &'static str,
    pub free: u64,
    pub threshold: u64,
}

impl ResourceLevel {
    pub fn is_low(self) -> bool {
        self.free < self.threshold
    }

    pub fn format(self, amount: u64) -> String {
        match self.resource {
            "inodes" => amount.to_string(),
            _ => quantity(amount),
        }
    }
}

/// Checks the free space and the free inodes on the disks of the data directory and of the engine.
/// Returns the first level that is below its threshold. If no level is, returns the free space of
/// the data directory.
pub fn storage(node: &NodeInfo, pressure: &NodePressure) -> ResourceLevel {
    let dirs = [node.data_dir.clone(), pressure.engine_dir()];
    let dirs = dirs.iter().filter(|it| !it.as_os_str().is_empty());
    let levels: Vec<ResourceLevel> = dirs.flat_map(|dir| disk_levels(node, dir)).collect();
    let short = levels.iter().find(|level| level.is_low());
    *short.unwrap_or(&levels[0])
}

/// The space and the inodes of the disk that holds a directory.
pub fn disk_levels(node: &NodeInfo, dir: &Path) -> [ResourceLevel; 2] {
    let level = |resource, threshold, (size, free)| ResourceLevel {
        resource,
        free,
        threshold: limit_of(threshold, size),
    };
    [
        level("ephemeral-storage", node.thresholds.disk, machine::disk(dir)),
        level("inodes", node.thresholds.inodes, machine::files(dir)),
    ]
}

/// Resolves a threshold for a file system of this size. A file system without a limit, such as
/// btrfs for inodes, reports a size of 0 and nothing free. Its threshold must be 0, so that it
/// never counts as full.
fn limit_of(threshold: Threshold, size: u64) -> u64 {
    if size == 0 { 0 } else { threshold.resolve(size) }
}

/// Updates and returns the conditions `MemoryPressure` and `DiskPressure`.
pub fn check(node: &NodeInfo, pressure: &NodePressure) -> (bool, bool) {
    let now_ms = node.monotonic_ms().max(1);
    if pressure.memory(node.thresholds).is_low() {
        pressure.memory_ms.store(now_ms, Ordering::Relaxed);
    }
    if storage(node, pressure).is_low() {
        pressure.disk_ms.store(now_ms, Ordering::Relaxed);
    }
    let pressure = &pressure;
    (pressure.has_memory_pressure(now_ms), pressure.has_disk_pressure(now_ms))
}

pub fn quantity(bytes: u64) -> String {
    match bytes {
        0 => "0".to_owned(),
        _ => format!("{}Ki", bytes.div_ceil(1024)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn memory_pressure_rejects_best_effort_and_disk_pressure_all_but_critical_pods() {
        let pressure = NodePressure::default();
        let pod = |spec: serde_json::Value| -> Pod {
            serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
        };
        let best_effort = pod(json!({"containers": []}));
        let resources = json!({"requests": {"memory": "1Mi"}});
        let burstable = pod(json!({"containers": [{"name": "c", "resources": resources}]}));
        let critical = pod(json!({"containers": [], "priority": 2_000_001_000}));
        let mut of_manifest = best_effort.clone();
        let source = ("kubernetes.io/config.source".to_owned(), "file".to_owned());
        of_manifest.metadata.annotations = Some([source].into());
        let now_ms = 10 * TRANSITION_MS;
        assert_eq!(pressure.blocking_condition(&best_effort, now_ms), None);
        pressure.memory_ms.store(now_ms, Ordering::Relaxed);
        assert_eq!(pressure.blocking_condition(&best_effort, now_ms), Some("MemoryPressure"));
        assert_eq!(pressure.blocking_condition(&burstable, now_ms), None);
        pressure.disk_ms.store(now_ms, Ordering::Relaxed);
        assert_eq!(pressure.blocking_condition(&burstable, now_ms), Some("DiskPressure"));
        assert_eq!(pressure.blocking_condition(&critical, now_ms), None);
        assert_eq!(pressure.blocking_condition(&of_manifest, now_ms), None);
        assert_eq!(pressure.blocking_condition(&burstable, now_ms + TRANSITION_MS), None);
    }
}
