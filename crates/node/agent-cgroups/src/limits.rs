//! The weights and limits of the cgroups of pods and nodes (upstream `ResourceConfigForPod`).

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::{PodExt as _, limit_of, qos_class};
use kontiki_apimachinery::pod::requests::cpu_milli;
use kontiki_apimachinery::pod::totals;

/// The period that CPU quotas refer to.
pub const CPU_PERIOD_US: u64 = 100_000;
/// The kernel's range of `cpu.shares`.
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;
/// The kernel's range of `cpu.weight` starts at 1 and ends here.
const MAX_WEIGHT: u64 = 10_000;
/// The kernel's smallest quota.
const MIN_QUOTA_US: u64 = 1000;
/// runc needs almost this much memory to start a container. It is also Docker's smallest limit.
const MIN_MEMORY_BYTES: u64 = 6 << 20;
/// A larger limit is treated as no limit. No machine has this much, and the kernel or systemd would
/// reject some of these values.
const MAX_CPU_MILLI: u64 = 100_000_000;
const MAX_MEMORY_BYTES: u64 = 1 << 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The weight, in the unit of cgroup v1.
    pub cpu_shares: u64,
    /// CPU time per `CPU_PERIOD_US`; `None` for no limit.
    pub cpu_quota_us: Option<u64>,
    /// `None` for no limit.
    pub memory_bytes: Option<u64>,
}

impl Limits {
    /// A weight without limits.
    pub(super) fn weight(cpu_shares: u64) -> Self {
        Self {
            cpu_shares: cpu_shares.clamp(MIN_SHARES, MAX_SHARES),
            cpu_quota_us: None,
            memory_bytes: None,
        }
    }

    fn weight_of_cpu(milli: u64) -> Self {
        Self::weight(milli.saturating_mul(1024) / 1000)
    }

    /// Limits as read from a cgroup, where a huge amount of memory stands for no limit.
    pub(super) fn from_kernel(cpu_quota_us: Option<u64>, memory_bytes: Option<u64>) -> Self {
        Self {
            cpu_quota_us,
            memory_bytes: memory_bytes.filter(|bytes| *bytes <= MAX_MEMORY_BYTES),
            ..Self::weight(0)
        }
    }

    /// The limits of all pods together. The memory limit is the allocatable memory plus the
    /// eviction threshold, so that pods are evicted before the kernel kills one of them.
    pub(super) fn of_node(node: &NodeInfo) -> Self {
        let capacity = node.capacity.memory_bytes;
        let threshold = node.thresholds.memory.resolve(capacity);
        let memory = node.allocatable.memory_bytes.saturating_add(threshold);
        Self {
            memory_bytes: Some(memory.min(capacity)).filter(|bytes| *bytes > 0),
            ..Self::weight_of_cpu(node.allocatable.cpu_milli)
        }
    }

    /// The weight and limits of a pod, including its overhead. A resource is limited if the pod has
    /// a pod-level limit for it, or if every container has a limit for it.
    pub fn of_pod(pod: &Pod) -> Self {
        if qos_class(pod) == "BestEffort" {
            return Self::weight(0);
        }
        let spec = pod.spec();
        let requests = totals::requests(spec);
        let limits = totals::limits(spec);
        let limit = |name: &str| {
            let declares = |resources: &Option<ResourceRequirements>| {
                limit_of(resources, name).is_some_and(|amount| cpu_milli(amount) > 0)
            };
            let mut containers = pod.init_containers().iter().chain(&spec.containers);
            let is_limited =
                declares(&spec.resources) || containers.all(|it| declares(&it.resources));
            if is_limited { limits.get(name) } else { None }
        };
        let within = |amount: i128, max: u64| {
            let amount = u64::try_from(amount).ok();
            amount.filter(|amount| (1..=max).contains(amount))
        };
        let cpu_limit = limit("cpu").and_then(|it| within(it.milli_value(), MAX_CPU_MILLI));
        let cpu_request = requests.get("cpu").map_or(0, |it| it.milli_value().max(0));
        Self {
            cpu_quota_us: cpu_limit.map(|milli| (milli * CPU_PERIOD_US / 1000).max(MIN_QUOTA_US)),
            memory_bytes: limit("memory").and_then(|it| within(it.value(), MAX_MEMORY_BYTES)),
            ..Self::weight_of_cpu(u64::try_from(cpu_request).unwrap_or(u64::MAX))
        }
    }

    /// Raises the memory limit to the minimum that a container needs to start.
    pub(super) fn startable(mut self) -> Self {
        self.memory_bytes = self.memory_bytes.map(|bytes| bytes.max(MIN_MEMORY_BYTES));
        self
    }

    /// Keeps the weight of `self`, and takes the higher of each pair of limits.
    pub(super) fn at_least(self, other: Self) -> Self {
        let higher = |a: Option<u64>, b: Option<u64>| Some(a?.max(b?));
        Self {
            cpu_shares: self.cpu_shares,
            cpu_quota_us: higher(self.cpu_quota_us, other.cpu_quota_us),
            memory_bytes: higher(self.memory_bytes, other.memory_bytes),
        }
    }

    /// The weight in the unit of cgroup v2. Like the kubelet, this maps one range linearly onto the
    /// other.
    pub(super) fn cpu_weight(self) -> u64 {
        1 + (self.cpu_shares - MIN_SHARES) * (MAX_WEIGHT - 1) / (MAX_SHARES - MIN_SHARES)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn limits(spec: Value) -> (u64, Option<u64>, Option<u64>) {
        let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let limits = Limits::of_pod(&pod);
        (limits.cpu_shares, limits.cpu_quota_us, limits.memory_bytes)
    }

    fn limited(cpu: &str, memory: &str) -> Value {
        let amounts = json!({"cpu": cpu, "memory": memory});
        json!({"name": "c", "resources": {"requests": amounts, "limits": amounts}})
    }

    #[test]
    fn pod_limits_are_the_peak_of_its_containers_plus_overhead() {
        let mut spec = json!({"containers": [limited("250m", "10Mi"), limited("250m", "20Mi")]});
        assert_eq!(limits(spec.clone()), (512, Some(50_000), Some(30 << 20)));
        let mut sidecar = limited("500m", "1Mi");
        sidecar["restartPolicy"] = "Always".into();
        spec["initContainers"] = json!([sidecar, limited("100m", "99Mi")]);
        assert_eq!(limits(spec.clone()), (1024, Some(100_000), Some(100 << 20)));
        spec["overhead"] = json!({"cpu": "1", "memory": "5Mi"});
        assert_eq!(limits(spec), (2048, Some(200_000), Some(105 << 20)));
    }

    #[test]
    fn one_container_without_a_limit_leaves_the_pod_without_one() {
        let limited = limited("1", "10Mi");
        let free = json!({"name": "free"});
        let unlimited = (1024, None, None);
        assert_eq!(limits(json!({"containers": [limited, free]})), unlimited);
        let mut spec = json!({"containers": [limited], "initContainers": [free]});
        assert_eq!(limits(spec.clone()), unlimited);
        spec["resources"] = json!({"requests": {"cpu": "2"}, "limits": {"memory": "64Mi"}});
        assert_eq!(limits(spec), (2048, None, Some(64 << 20)));
        let best_effort = json!({"containers": [free], "overhead": {"cpu": "1"}});
        assert_eq!(limits(best_effort), (2, None, None));
    }

    #[test]
    fn extreme_amounts_stay_within_the_ranges_of_the_kernel() {
        let one = |cpu, memory| limits(json!({"containers": [limited(cpu, memory)]}));
        assert_eq!(one("1m", "1Mi"), (2, Some(1000), Some(1 << 20)));
        assert_eq!(one("1E", "7Ei"), (262_144, None, None));
        let weights = [0, 1024, u64::MAX].map(|shares| Limits::weight(shares).cpu_weight());
        assert_eq!(weights, [1, 39, 10_000]);
    }

    #[test]
    fn all_pods_may_use_the_allocatable_memory_and_the_eviction_threshold() {
        let mut node = kontiki_agent_core::testing::default_node_info();
        node.allocatable.cpu_milli = 1500;
        node.allocatable.memory_bytes = 500 << 20;
        let limits = Limits::of_node(&node);
        assert_eq!(limits.cpu_shares, 1536);
        assert_eq!(limits.memory_bytes, Some(600 << 20));
    }
}
