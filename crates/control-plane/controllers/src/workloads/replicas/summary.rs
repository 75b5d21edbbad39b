//! What the controllers need to know about the pods of a ReplicaSet or a ReplicationController.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use crate::framework::claimed_pods::OwnerSummary;
use crate::framework::pods::{DeletionOrder, Readiness, header_phase};
use crate::framework::prelude::*;
use crate::framework::summary::{Expiry, Summary};

/// The parts of the owner's spec that decide how its pods are counted.
#[derive(Clone, Default, PartialEq)]
pub struct Rules {
    pub template_labels: BTreeMap<String, String>,
    pub min_ready_seconds: i32,
}

/// Whether a pod is neither finished nor being deleted.
pub fn is_active(pod: &Object) -> bool {
    !pod.header.deleting && !header_phase(pod).is_terminal()
}

/// An active pod.
pub struct Replica {
    pub object: Arc<Object>,
    is_fully_labeled: bool,
    is_ready: bool,
    is_available: bool,
    /// Only scaling down needs this, and reading it costs more than all of the above.
    deletion_order: OnceLock<Box<DeletionOrder>>,
}

impl Replica {
    pub fn deletion_order(&self) -> Result<&DeletionOrder, Error> {
        if let Some(order) = self.deletion_order.get() {
            return Ok(order);
        }
        let pod = typed::<PartialPod>(Arc::clone(&self.object))?;
        Ok(self.deletion_order.get_or_init(|| Box::new(DeletionOrder::of(&pod))))
    }
}

/// The counters of active pods in the owner's status.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub active: i32,
    pub fully_labeled: i32,
    pub ready: i32,
    pub available: i32,
}

impl Counts {
    /// Adds a pod if `step` is 1, and subtracts it if `step` is -1.
    pub fn count(&mut self, pod: &Replica, step: i32) {
        self.active += step;
        self.fully_labeled += step * i32::from(pod.is_fully_labeled);
        self.ready += step * i32::from(pod.is_ready);
        self.available += step * i32::from(pod.is_available);
    }
}

#[derive(Default)]
pub struct Replicas {
    rules: Rules,
    pub active: BTreeMap<Arc<str>, Replica>,
    /// The unfinished pods that are being deleted.
    pub terminating: BTreeSet<Arc<str>>,
    pub counts: Counts,
}

impl OwnerSummary for Replicas {}

impl Summary for Replicas {
    type Inputs = Rules;

    fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    fn insert(&mut self, view: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        let name = Arc::clone(&object.key.name);
        if !is_active(&object) {
            if !header_phase(&object).is_terminal() {
                self.terminating.insert(name);
            }
            return Ok(None);
        }
        let readiness = Readiness::of_stored(&object)?;
        let (is_available, expiry) =
            readiness.availability(self.rules.min_ready_seconds, view.now_ms);
        let mut labels = self.rules.template_labels.iter();
        let pod = Replica {
            is_fully_labeled: labels.all(|(key, value)| object.header.label(key) == Some(value)),
            is_ready: readiness.since_ms.is_some(),
            is_available,
            deletion_order: OnceLock::new(),
            object,
        };
        self.counts.count(&pod, 1);
        self.active.insert(name, pod);
        Ok(expiry)
    }

    fn remove(&mut self, name: &str) {
        self.terminating.remove(name);
        if let Some(pod) = self.active.remove(name) {
            self.counts.count(&pod, -1);
        }
    }
}
