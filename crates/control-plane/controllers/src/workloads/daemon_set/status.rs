//! The counters of a DaemonSet's status. They count nodes, and consider the oldest pod of each
//! node.

use super::Reconciler;
use crate::framework::pods::is_ready;

impl Reconciler<'_> {
    pub fn write_status(&mut self) {
        let mut desired = 0;
        let mut scheduled = 0;
        let mut misscheduled = 0;
        let mut ready = 0;
        let mut available = 0;
        let mut updated = 0;
        for (node, fit) in self.nodes.clone() {
            let oldest = self.pods.on_node(node.name()).first().cloned();
            desired += i32::from(fit.run);
            let Some(pod) = oldest else { continue };
            if !fit.run {
                misscheduled += 1;
                continue;
            }
            scheduled += 1;
            ready += i32::from(is_ready(&pod));
            available += i32::from(self.is_available(&pod));
            updated += i32::from(self.is_updated(&pod));
        }
        let some = |count: i32| (count > 0).then_some(count);
        let status = &mut self.status;
        status.observed_generation = self.set.metadata.generation;
        status.desired_number_scheduled = desired;
        status.current_number_scheduled = scheduled;
        status.number_misscheduled = misscheduled;
        status.number_ready = ready;
        status.updated_number_scheduled = some(updated);
        status.number_available = some(available);
        status.number_unavailable = some(desired - available);
        let object = self.set.object.clone();
        let status = self.status.clone();
        self.plan.set_status(&object, &status);
    }
}
