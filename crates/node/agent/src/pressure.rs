//! Evicts pods when the node runs out of memory or disk, or when a pod uses more disk space than it may (upstream
//! `pkg/kubelet/eviction`).
//!
//! One pod ends at a time, and the next only when that did not help. A condition stays for a while after its cause has
//! gone, so that pods which just left do not come back at once.

pub mod disk;
mod rank;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Taint};
use kontiki_apimachinery::scheduling::any_tolerates;
use parking_lot::Mutex;

use self::rank::Candidate;
use crate::admission::is_best_effort;
use crate::config::{Part, Thresholds};
use crate::images::garbage;
use crate::machine;
use crate::node::Node;
use crate::pod::{PodExt as _, share};
use crate::pods::Pods;
use crate::static_pods::is_static;
use crate::worker::mailbox::{EVICTED, Eviction};

/// How often the node is looked at.
const PERIOD: Duration = Duration::from_secs(10);
/// How long a condition remains after its cause has disappeared (kubelet's `evictionPressureTransitionPeriod`).
const TRANSITION_MS: u64 = 300_000;
/// What an evicted pod gets to end: the node cannot wait.
const GRACE_S: u64 = 1;
/// A disk that takes fewer further files is full (kubelet's `nodefs.inodesFree`).
const FEWEST_FILES: Part = Part::Percent(5);

/// Since when memory and disk have been short; 0 for never.
#[derive(Debug, Default)]
pub struct Pressure {
    memory_ms: AtomicU64,
    disk_ms: AtomicU64,
    /// Where the engine keeps images and containers: often a disk of its own.
    engine_dir: Mutex<PathBuf>,
}

/// Whether a pod stays whatever the node lacks (upstream `IsCriticalPod`): one of a manifest would not be made again.
pub fn stays(pod: &Pod) -> bool {
    share::is_critical(pod) || is_static(pod)
}

fn lasts(seen_ms: &AtomicU64, now_ms: u64) -> bool {
    let seen_ms = seen_ms.load(Ordering::Relaxed);
    seen_ms > 0 && now_ms.saturating_sub(seen_ms) < TRANSITION_MS
}

impl Pressure {
    /// The engine said where it keeps images and containers.
    pub fn engine_is_at(&self, root_dir: &str) {
        *self.engine_dir.lock() = PathBuf::from(root_dir);
    }

    /// That place; empty before it is known.
    pub fn engine_dir(&self) -> PathBuf {
        self.engine_dir.lock().clone()
    }

    /// Whether memory is short, or was a moment ago.
    pub fn of_memory(&self, now_ms: u64) -> bool {
        lasts(&self.memory_ms, now_ms)
    }

    /// Whether the disk is short, or was a moment ago.
    pub fn of_disk(&self, now_ms: u64) -> bool {
        lasts(&self.disk_ms, now_ms)
    }

    /// The condition for which a new pod is rejected, if any. Memory pressure only affects pods that request no memory.
    pub fn refuses(&self, pod: &Pod, now_ms: u64) -> Option<&'static str> {
        if stays(pod) {
            return None;
        }
        if self.of_disk(now_ms) {
            return Some("DiskPressure");
        }
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".into(),
            effect: "NoSchedule".into(),
            ..Taint::default()
        };
        let tolerations = pod.spec().tolerations.as_deref().unwrap_or_default();
        let minds = is_best_effort(pod) && !any_tolerates(tolerations, &taint);
        (self.of_memory(now_ms) && minds).then_some("MemoryPressure")
    }
}

/// What there is of a resource, and how little of it is too little.
#[derive(Debug, Clone, Copy)]
struct Level {
    resource: &'static str,
    free: u64,
    least: u64,
}

impl Level {
    fn is_low(self) -> bool {
        self.free < self.least
    }

    fn format(self, amount: u64) -> String {
        match self.resource {
            "inodes" => amount.to_string(),
            _ => quantity(amount),
        }
    }
}

fn memory(thresholds: Thresholds) -> Level {
    let size = machine::memory_bytes("MemTotal");
    Level {
        resource: "memory",
        free: machine::memory_bytes("MemAvailable"),
        least: thresholds.memory.of(size),
    }
}

/// The disks of volumes and of the engine, their room and their files: what is short, or the first.
fn storage(node: &Node) -> Level {
    let folders = [node.data_dir.clone(), node.pressure.engine_dir()];
    let folders = folders.iter().filter(|it| !it.as_os_str().is_empty());
    let mut levels: Vec<Level> = Vec::new();
    for folder in folders {
        let (size, free) = machine::disk(folder);
        let (n_files, n_free) = machine::files(folder);
        levels.push(Level {
            resource: "ephemeral-storage",
            free,
            least: node.thresholds.disk.of(size),
        });
        levels.push(Level {
            resource: "inodes",
            free: n_free,
            least: FEWEST_FILES.of(n_files),
        });
    }
    let short = levels.iter().find(|level| level.is_low());
    *short.unwrap_or(&levels[0])
}

/// Whether the node is short of memory and of disk space.
pub fn check(node: &Node) -> (bool, bool) {
    if !node.writes_files {
        return (false, false);
    }
    let now_ms = node.now_ms();
    if memory(node.thresholds).is_low() {
        node.pressure.memory_ms.store(now_ms, Ordering::Relaxed);
    }
    if storage(node).is_low() {
        node.pressure.disk_ms.store(now_ms, Ordering::Relaxed);
    }
    let pressure = &node.pressure;
    (pressure.of_memory(now_ms), pressure.of_disk(now_ms))
}

/// Keeps the node usable, for ever.
pub async fn watch(node: Arc<Node>, pods: Arc<Pods>) {
    if !node.writes_files {
        return;
    }
    let mut collector = garbage::Collector::default();
    loop {
        tokio::time::sleep(PERIOD).await;
        check(&node);
        collector.collect(&node, storage(&node).is_low()).await;
        // Whether the last one helped is seen when it is gone.
        if pods.is_evicting() || evict_for_limits(&node, &pods).await {
            continue;
        }
        let (memory, storage) = (memory(node.thresholds), storage(&node));
        if memory.is_low() {
            evict_for_memory(&node, &pods, memory).await;
        } else if storage.is_low() {
            evict_for_disk(&node, &pods, storage).await;
        }
    }
}

/// Ends pods that fill more of the disk than they may; true when there was one.
async fn evict_for_limits(node: &Arc<Node>, pods: &Pods) -> bool {
    let mut any = false;
    for pod in pods.active() {
        if let Some(message) = disk::over_limit(node, &pod).await {
            any |= evict(node, pods, &pod, message);
        }
    }
    any
}

async fn evict_for_memory(node: &Node, pods: &Pods, level: Level) {
    record_threshold(node, "memory");
    let Ok(usage) = node.sampler.take(node).await else {
        return;
    };
    let used = |uid: &str| {
        let own = usage.containers.iter().filter(|it| it.pod_uid == uid);
        own.map(|it| it.used.working_set_bytes).sum()
    };
    let all = pods.active().into_iter();
    let all = all
        .map(|pod| Candidate::new(used(pod.uid()), pod))
        .collect();
    evict_first(node, pods, rank::by_use(all, level.resource), level);
}

async fn evict_for_disk(node: &Arc<Node>, pods: &Pods, level: Level) {
    record_threshold(node, level.resource);
    let mut all = Vec::new();
    for pod in pods.active() {
        let used = disk::used(node, &pod).await.total();
        all.push(Candidate::new(used, pod));
    }
    evict_first(node, pods, rank::by_use(all, level.resource), level);
}

fn record_threshold(node: &Node, resource: &str) {
    let message = format!("Attempting to reclaim {resource}");
    node.events.of_node("EvictionThresholdMet", &message);
}

fn evict_first(node: &Node, pods: &Pods, all: Vec<Candidate>, level: Level) {
    let resource = level.resource;
    for candidate in all {
        let message = format!(
            "The node was low on resource: {resource}. Threshold quantity: {}, available: {}. \
             The pod was using {}, request is {}. ",
            level.format(level.least),
            level.format(level.free),
            quantity(candidate.used),
            quantity(candidate.request(resource)),
        );
        if evict(node, pods, &candidate.pod, message) {
            return;
        }
    }
}

/// Bytes as people write them.
fn quantity(bytes: u64) -> String {
    match bytes {
        0 => "0".to_owned(),
        _ => format!("{}Ki", bytes.div_ceil(1024)),
    }
}

fn evict(node: &Node, pods: &Pods, pod: &Pod, message: String) -> bool {
    if stays(pod) {
        return false;
    }
    node.events.warning(pod, None, EVICTED, &message);
    tracing::warn!(
        pod = pod.name(),
        namespace = pod.namespace(),
        message,
        "evicting a pod"
    );
    let eviction = Eviction {
        reason: EVICTED,
        message,
        grace_s: GRACE_S,
    };
    pods.evict(pod.uid(), eviction);
    true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn short_memory_keeps_away_who_asks_for_none() {
        let pressure = Pressure::default();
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
        assert_eq!(pressure.refuses(&best_effort, now_ms), None);
        pressure.memory_ms.store(now_ms, Ordering::Relaxed);
        assert_eq!(
            pressure.refuses(&best_effort, now_ms),
            Some("MemoryPressure")
        );
        assert_eq!(pressure.refuses(&burstable, now_ms), None);
        pressure.disk_ms.store(now_ms, Ordering::Relaxed);
        assert_eq!(pressure.refuses(&burstable, now_ms), Some("DiskPressure"));
        assert_eq!(pressure.refuses(&critical, now_ms), None);
        assert_eq!(pressure.refuses(&of_manifest, now_ms), None);
        assert_eq!(pressure.refuses(&burstable, now_ms + TRANSITION_MS), None);
    }
}
