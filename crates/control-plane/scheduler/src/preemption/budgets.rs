//! PodDisruptionBudgets, which preemption respects if possible.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use crate::cache::set_or_remove;
use crate::pod_info::PodInfo;
use crate::pod_info::selector::Selector;

#[derive(Debug)]
struct Budget {
    selector: Selector,
    object: Arc<PodDisruptionBudget>,
}

/// All budgets by namespace and name.
#[derive(Debug, Default)]
pub struct Budgets(BTreeMap<(String, String), Budget>);

impl Budgets {
    /// Adds, replaces or (with `None`) removes a budget.
    pub fn set(&mut self, key: (&str, &str), object: Option<Arc<PodDisruptionBudget>>) {
        let budget = object.map(|object| Budget {
            selector: Selector::new(object.spec.as_ref().and_then(|it| it.selector.as_ref())),
            object,
        });
        set_or_remove(&mut self.0, (key.0.to_owned(), key.1.to_owned()), budget);
    }

    /// Splits pods into those whose eviction would violate a budget if all preceding pods were
    /// evicted too, and the rest. Both halves keep the order of `pods`.
    pub fn split_by_violation(
        &self,
        pods: &[Arc<PodInfo>],
    ) -> (Vec<Arc<PodInfo>>, Vec<Arc<PodInfo>>) {
        let allowed = |budget: &Budget| {
            let status = budget.object.status.as_ref();
            status.and_then(|status| status.disruptions_allowed).unwrap_or(0)
        };
        let mut remaining: Vec<i32> = self.0.values().map(allowed).collect();
        pods.iter().cloned().partition(|pod| {
            let mut violates = false;
            for (((namespace, _), budget), remaining) in self.0.iter().zip(&mut remaining) {
                let status = budget.object.status.as_ref();
                let disrupted = status.and_then(|status| status.disrupted_pods.as_ref());
                let applies = namespace == pod.namespace()
                    && budget.selector.matches(&*pod.group)
                    && !disrupted.is_some_and(|pods| pods.contains_key(pod.name()));
                if applies {
                    *remaining -= 1;
                    violates |= *remaining < 0;
                }
            }
            violates
        })
    }
}
