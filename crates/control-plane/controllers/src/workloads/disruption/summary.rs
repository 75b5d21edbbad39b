//! What the controller needs to know about the pods of a budget.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::framework::pods::{is_deleting, is_ready};
use crate::framework::prelude::*;
use crate::framework::summary::{Expiry, Summary};

/// The controller of a pod, or that of its ReplicaSet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Workload {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) uid: String,
}

impl Workload {
    pub(super) fn controlling(metadata: &ObjectMeta) -> Option<Self> {
        controller_of(metadata).map(|owner| Self {
            api_version: owner.api_version.clone(),
            kind: owner.kind.clone(),
            name: owner.name.clone(),
            uid: owner.uid.clone(),
        })
    }
}

pub(super) struct BudgetPod {
    pub(super) object: Arc<Object>,
    /// Whether the pod is ready and is not being deleted.
    pub(super) is_healthy: bool,
    workload: Option<Arc<Workload>>,
}

#[derive(Default)]
pub(super) struct BudgetPods {
    pub(super) by_name: BTreeMap<Arc<str>, BudgetPod>,
    pub(super) n_healthy: usize,
    /// The names of the pods of each controller.
    pub(super) by_workload: BTreeMap<Arc<Workload>, BTreeSet<Arc<str>>>,
    /// The number of pods without a controller.
    pub(super) n_unmanaged: usize,
}

impl Summary for BudgetPods {
    type Inputs = ();

    fn new((): ()) -> Self {
        Self::default()
    }

    fn insert(&mut self, _: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        let pod = typed::<PartialPod>(object)?;
        let name = Arc::clone(&pod.object.key.name);
        let is_healthy = is_ready(&pod) && !is_deleting(&pod);
        let workload = Workload::controlling(&pod.metadata).map(|workload| {
            let entry = self.by_workload.entry(Arc::new(workload));
            let shared = Arc::clone(entry.key());
            entry.or_default().insert(Arc::clone(&name));
            shared
        });
        self.n_healthy += usize::from(is_healthy);
        self.n_unmanaged += usize::from(workload.is_none());
        self.by_name.insert(name, BudgetPod { object: pod.object, is_healthy, workload });
        Ok(None)
    }

    fn remove(&mut self, name: &str) {
        let Some(pod) = self.by_name.remove(name) else {
            return;
        };
        self.n_healthy -= usize::from(pod.is_healthy);
        let Some(workload) = pod.workload else {
            self.n_unmanaged -= 1;
            return;
        };
        let pods = self.by_workload.entry(Arc::clone(&workload)).or_default();
        pods.remove(name);
        if pods.is_empty() {
            self.by_workload.remove(&workload);
        }
    }
}
