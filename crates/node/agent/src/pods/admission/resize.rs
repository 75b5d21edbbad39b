//! Admits resizes of running pods. A resize that does not fit is deferred, and this module decides
//! which deferred resize gets free resources first (upstream `sortPendingResizes`).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::pod::{PodExt as _, is_critical, qos_class};
use kontiki_apimachinery::pod::requests::{Resources, pod_requests};

use super::{AllocatedResources, InsufficientResource, PodAdmitter, allocate, shortfalls};

/// A resize that waits for resources to become free.
pub(super) struct Deferred {
    rank: Rank,
    requests: Resources,
}

/// The position of a deferred resize in the queue. The lowest rank goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    priority: Reverse<i32>,
    is_guaranteed: Reverse<bool>,
    since_ms: u64,
}

impl PodAdmitter {
    /// Changes the allocation of a running pod, or returns the first insufficient resource.
    pub fn resize(&self, pod: &Pod) -> Result<(), InsufficientResource> {
        // Ignore the pod's status. It still has the old requests, which would be counted if they
        // are higher than the new requests.
        let pod = &Pod { status: None, ..pod.clone() };
        let mut allocations = self.allocated.lock();
        let waiting = allocations.get(pod.uid()).and_then(|own| own.deferred_resize.as_ref());
        let rank = Rank {
            priority: Reverse(pod.spec().priority.unwrap_or(0)),
            is_guaranteed: Reverse(qos_class(pod) == "Guaranteed"),
            since_ms: waiting.map_or_else(|| self.node.monotonic_ms(), |it| it.rank.since_ms),
        };
        let requests = pod_requests(pod).0;
        let mut others = self.requests_after_resizes(&allocations, pod, rank);
        others.remove(pod.uid());
        let missing = shortfalls(others.into_values(), &self.node.allocatable, &requests);
        let Some(shortfall) = missing.into_iter().next() else {
            allocate(&mut allocations, pod);
            return Ok(());
        };
        if let Some(own) = allocations.get_mut(pod.uid()) {
            own.deferred_resize = Some(Deferred { rank, requests });
        }
        Err(shortfall)
    }

    /// Removes a pod from the queue of deferred resizes.
    pub fn cancel_resize(&self, pod_uid: &str) {
        if let Some(own) = self.allocated.lock().get_mut(pod_uid) {
            own.deferred_resize = None;
        }
    }

    /// Returns the resource requests of the node's pods, by uid. Deferred resizes that rank before
    /// `rank` are counted as admitted if they fit. This keeps room for them: each pod's worker
    /// retries its own resize, so the retries do not arrive in the order of the queue.
    fn requests_after_resizes<'a>(
        &self,
        allocations: &'a BTreeMap<String, AllocatedResources>,
        pod: &Pod,
        rank: Rank,
    ) -> BTreeMap<&'a str, &'a Resources> {
        let mut requests = BTreeMap::new();
        let mut earlier = Vec::new();
        for (uid, allocated) in allocations {
            if allocated.is_evicted && is_critical(pod) {
                continue;
            }
            requests.insert(uid.as_str(), &allocated.requests);
            if let Some(deferred) = &allocated.deferred_resize
                && deferred.rank < rank
                && uid != pod.uid()
            {
                earlier.push((uid.as_str(), deferred));
            }
        }
        earlier.sort_by_key(|(_, deferred)| deferred.rank);
        for (uid, deferred) in earlier {
            let others = requests.iter().filter(|(other, _)| **other != uid).map(|(_, it)| *it);
            if shortfalls(others, &self.node.allocatable, &deferred.requests).is_empty() {
                requests.insert(uid, &deferred.requests);
            }
        }
        requests
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::agent_in;

    /// A pod that requests `cpu`, while its status still reports 800m. The test node has two cores.
    fn pod(uid: &str, priority: i32, cpu: &str) -> Pod {
        let status = json!({"name": "main", "allocatedResources": {"cpu": "800m"}});
        let pod = json!({
            "metadata": {"uid": uid},
            "spec": {
                "priority": priority,
                "containers": [{"name": "main", "resources": {"requests": {"cpu": cpu}}}],
            },
            "status": {"containerStatuses": [status]},
        });
        kontiki_base::json::from_value(&pod).unwrap()
    }

    #[test]
    fn pod_that_shrinks_makes_room() {
        let agent = agent_in(None);
        let admitter = &agent.workers.admitter;
        admitter.readmit(&pod("a", 0, "800m"));
        admitter.readmit(&pod("b", 0, "800m"));
        assert_eq!(admitter.resize(&pod("b", 0, "1500m")).unwrap_err().used, 800);
        admitter.resize(&pod("a", 0, "500m")).unwrap();
        admitter.resize(&pod("b", 0, "1500m")).unwrap();
    }

    #[test]
    fn room_is_kept_for_a_waiting_resize_of_higher_priority() {
        let agent = agent_in(None);
        let admitter = &agent.workers.admitter;
        for uid in ["low", "high", "other"] {
            admitter.readmit(&pod(uid, 0, "800m"));
        }
        admitter.resize(&pod("low", 0, "1100m")).unwrap_err();
        admitter.resize(&pod("high", 1, "1100m")).unwrap_err();
        admitter.release("other");
        admitter.resize(&pod("low", 0, "1100m")).unwrap_err();
        admitter.cancel_resize("high");
        admitter.resize(&pod("low", 0, "1100m")).unwrap();

        // A resize that does not fit does not block the resizes behind it in the queue.
        admitter.resize(&pod("high", 1, "1500m")).unwrap_err();
        admitter.resize(&pod("low", 0, "1200m")).unwrap();
    }
}
