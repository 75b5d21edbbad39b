//! PodDisruptionBudgets, which preemption respects if possible.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use crate::labels::{Labels, Selector};
use crate::pod_info::PodInfo;

#[derive(Debug)]
struct Budget {
    selector: Selector,
    object: Arc<PodDisruptionBudget>,
}

/// All budgets by namespace and name.
#[derive(Debug, Default)]
pub struct Budgets(BTreeMap<(String, String), Budget>);

impl Budgets {
    /// A budget appeared, changed or went.
    pub fn set(&mut self, key: (&str, &str), object: Option<Arc<PodDisruptionBudget>>) {
        let key = (key.0.to_owned(), key.1.to_owned());
        match object {
            Some(object) => {
                let spec = object.spec.as_ref();
                let selector = Selector::new(spec.and_then(|spec| spec.selector.as_ref()));
                self.0.insert(key, Budget { selector, object });
            }
            None => drop(self.0.remove(&key)),
        }
    }

    /// Splits pods into those whose eviction would violate a budget if all pods before them were evicted too, and the others.
    /// The order is kept.
    pub fn part(&self, pods: &[Arc<PodInfo>]) -> (Vec<Arc<PodInfo>>, Vec<Arc<PodInfo>>) {
        let allowed = |budget: &Budget| {
            let status = budget.object.status.as_ref();
            status.map_or(0, |status| status.disruptions_allowed)
        };
        let mut left: Vec<i32> = self.0.values().map(allowed).collect();
        let empty = Labels::new();
        pods.iter().cloned().partition(|pod| {
            let labels = pod.labels().unwrap_or(&empty);
            let mut exceeds = false;
            for (((namespace, _), budget), left) in self.0.iter().zip(&mut left) {
                let status = budget.object.status.as_ref();
                let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
                let counts = namespace == pod.namespace()
                    && !labels.is_empty()
                    && !budget.selector.is_empty()
                    && budget.selector.matches(labels)
                    && !disrupted.is_some_and(|pods| pods.contains_key(pod.name()));
                if counts {
                    *left -= 1;
                    exceeds |= *left < 0;
                }
            }
            exceeds
        })
    }
}
