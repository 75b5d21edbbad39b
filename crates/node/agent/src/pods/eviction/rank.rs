//! The order in which pods are evicted.

use std::cmp::Reverse;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::pod::requests::pod_requests;

/// The usage that is assumed for a pod that could not be measured in time. As with a kubelet, such
/// a pod is evicted first among the pods of its priority. A pod therefore cannot escape eviction by
/// having many files.
pub(super) const UNMEASURED: u64 = u64::MAX;

/// A pod that can be evicted.
#[derive(Debug)]
pub(super) struct Candidate {
    pub pod: Arc<Pod>,
    /// The pod's usage of the scarce resource, in bytes.
    pub used: u64,
}

impl Candidate {
    pub(super) fn new(used: u64, pod: Arc<Pod>) -> Self {
        Self { pod, used }
    }

    /// The pod's request for a resource, in bytes.
    pub(super) fn request(&self, resource: &str) -> u64 {
        let requests = pod_requests(&self.pod).0;
        let request = match resource {
            "memory" => requests.memory,
            "ephemeral-storage" => requests.ephemeral_storage,
            // Inodes cannot be requested.
            _ => 0,
        };
        request.max(0) as u64
    }

    fn priority(&self) -> i32 {
        self.pod.spec().priority.unwrap_or(0)
    }
}

/// Orders pods for eviction. Pods that exceed their request come first. Ties are broken by lower
/// priority, and then by larger excess over the request.
pub(super) fn rank(mut all: Vec<Candidate>, resource: &str) -> Vec<Candidate> {
    all.sort_by_key(|it| {
        let over = it.used as i128 - i128::from(it.request(resource));
        (over <= 0, it.priority(), Reverse(over))
    });
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exceeding_the_request_ranks_before_low_priority() {
        let candidate = |name: &str, priority: i32, request_mib: u64, used_mib: u64| {
            let request = format!("{request_mib}Mi");
            let resources = json!({"requests": {"memory": request, "ephemeral-storage": request}});
            let pod = json!({"metadata": {"name": name}, "spec": {
                "priority": priority, "containers": [{"name": "c", "resources": resources}],
            }});
            let pod = serde_json::from_value(pod).unwrap();
            Candidate::new(used_mib << 20, Arc::new(pod))
        };
        let all = || {
            vec![
                candidate("modest", 0, 100, 50),
                candidate("important", 10, 0, 500),
                candidate("greedy", 0, 10, 90),
                candidate("greedier", 0, 0, 100),
            ]
        };
        let names = |all: Vec<Candidate>| -> Vec<String> {
            all.iter().map(|it| it.pod.name().to_owned()).collect()
        };
        let over_first = ["greedier", "greedy", "important", "modest"];
        assert_eq!(names(rank(all(), "memory")), over_first);
        assert_eq!(names(rank(all(), "ephemeral-storage")), over_first);
        let by_priority = ["greedier", "greedy", "modest", "important"];
        assert_eq!(names(rank(all(), "inodes")), by_priority);
    }
}
