//! Chooses the pods that make room for a critical one (upstream `pkg/kubelet/preemption`).
//!
//! As few as possible go: best effort pods before burstable ones, and guaranteed ones last. Of pods that free as much, the one
//! goes that asked for less.

use std::cmp::Ordering;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::requests::{Resources, pod_requests};

use super::Lack;
use crate::pod::{PodExt as _, qos_class};
use crate::pressure::stays;

/// A pod that may go, and what that frees.
struct Candidate {
    pod: Arc<Pod>,
    requests: Resources,
}

impl Candidate {
    fn frees(&self, resource: &str) -> i64 {
        match resource {
            "pods" => 1,
            "cpu" => self.requests.cpu_milli,
            "memory" => self.requests.memory,
            _ => self.requests.ephemeral_storage,
        }
    }
}

/// Amounts of resources that are missing yet.
struct Needs(Vec<(&'static str, i64)>);

impl Needs {
    /// What is missing yet when some pods are gone.
    fn without<'a>(&self, gone: impl IntoIterator<Item = &'a Candidate>) -> Self {
        let mut needs = self.0.clone();
        for candidate in gone {
            for (resource, amount) in &mut needs {
                *amount = amount.saturating_sub(candidate.frees(resource));
            }
        }
        needs.retain(|(_, amount)| *amount > 0);
        Self(needs)
    }

    /// How far a pod is from freeing all of it. Each resource counts the same, whatever its unit.
    fn distance(&self, candidate: &Candidate) -> f64 {
        let left = self.0.iter().map(|(resource, amount)| {
            let rest = amount.saturating_sub(candidate.frees(resource)).max(0);
            (rest as f64 / *amount as f64).powi(2)
        });
        left.sum()
    }

    /// Takes pods until nothing is missing; `None` if they don't suffice.
    fn pick(mut self, mut from: Vec<Candidate>) -> Option<Vec<Candidate>> {
        let mut picked = Vec::new();
        while !self.0.is_empty() {
            let order = |a: &Candidate, b: &Candidate| -> Ordering {
                let size = |it: &Candidate| (it.requests.memory, it.requests.cpu_milli);
                let by_distance = self.distance(a).total_cmp(&self.distance(b));
                by_distance.then_with(|| size(a).cmp(&size(b)))
            };
            let idx = (0..from.len()).min_by(|a, b| order(&from[*a], &from[*b]))?;
            let best = from.swap_remove(idx);
            self = self.without([&best]);
            picked.push(best);
        }
        Some(picked)
    }
}

/// Whether a critical pod may take another one's room (upstream `Preemptable`).
fn yields(pod: &Pod, to: &Pod) -> bool {
    let priorities = to.spec().priority.zip(pod.spec().priority);
    !stays(pod) || priorities.is_some_and(|(critical, own)| critical > own)
}

/// The pods that have to go so that a critical one gets what it lacks; `None` if all of them would not suffice.
pub fn victims(critical: &Pod, others: &[Arc<Pod>], lacks: &[Lack]) -> Option<Vec<Arc<Pod>>> {
    let needs = lacks.iter().map(|lack| {
        let free = lack.capacity.saturating_sub(lack.used);
        (lack.name, lack.requested.saturating_sub(free))
    });
    let needs = Needs(needs.collect());
    let of_class = |class: &str| -> Vec<Candidate> {
        let all = others
            .iter()
            .filter(|pod| yields(pod, critical) && qos_class(pod) == class);
        let all = all.map(|pod| Candidate {
            pod: Arc::clone(pod),
            requests: pod_requests(pod).0,
        });
        all.collect()
    };
    let [best_effort, burstable, guaranteed] =
        ["BestEffort", "Burstable", "Guaranteed"].map(of_class);
    // Of each class only what would be missing if all lesser pods were gone.
    let lesser = best_effort.iter().chain(&burstable);
    let mut picked = needs.without(lesser).pick(guaranteed)?;
    let gone = best_effort.iter().chain(&picked);
    let more = needs.without(gone).pick(burstable)?;
    picked.extend(more);
    let more = needs.without(&picked).pick(best_effort)?;
    picked.extend(more);
    Some(picked.into_iter().map(|it| it.pod).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str, cpu: &str, memory: &str, priority: i32) -> Pod {
        let amounts = json!({"cpu": cpu, "memory": memory});
        let container = json!({"name": "c", "resources": {"requests": amounts}});
        let spec = json!({"priority": priority, "containers": [container]});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    fn guaranteed(mut pod: Pod) -> Pod {
        let containers = pod.spec.iter_mut().flat_map(|spec| &mut spec.containers);
        for resources in containers.filter_map(|it| it.resources.as_mut()) {
            resources.limits = resources.requests.clone();
        }
        pod
    }

    #[test]
    fn few_pods_go_and_guaranteed_ones_last() {
        let critical = pod("critical", "1", "0", 2_000_001_000);
        let lack = |missing_milli: i64| Lack {
            name: "cpu",
            requested: 1000,
            used: 3000 + missing_milli,
            capacity: 4000,
        };
        let others = [
            pod("small", "200m", "1Mi", 0),
            pod("fitting", "600m", "1Mi", 0),
            pod("big", "600m", "2Mi", 0),
            guaranteed(pod("guaranteed", "2", "1Mi", 0)),
            pod("system", "4", "1Mi", 2_000_002_000),
        ]
        .map(Arc::new);
        let names = |missing_milli: i64| {
            let found = victims(&critical, &others, &[lack(missing_milli)])?;
            let names = found.iter().map(|pod| pod.name().to_owned());
            Some(names.collect::<Vec<_>>())
        };
        assert_eq!(names(100).unwrap(), ["small"]);
        assert_eq!(names(500).unwrap(), ["fitting"]);
        assert_eq!(names(1000).unwrap(), ["fitting", "big"]);
        assert_eq!(names(1500).unwrap(), ["guaranteed"]);
        assert_eq!(names(9000), None);
    }
}
