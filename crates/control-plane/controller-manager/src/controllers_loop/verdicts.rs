//! Wakes the node controller when the neighbours' verdict on a node changes.

use std::sync::Arc;

use kontiki_controllers::{CONTROLLERS, WorkKey};
use kontiki_replication::ReplicatedStore;

use super::Loop;

impl<B: ReplicatedStore + Clone> Loop<B> {
    pub(super) fn process_verdicts(&mut self) {
        let new = Arc::clone(&self.options.verdicts.borrow_and_update());
        let old = std::mem::replace(&mut self.verdicts, Arc::clone(&new));
        if Arc::ptr_eq(&old, &new) {
            return;
        }
        let changed = old.keys().chain(new.keys()).filter(|it| old.get(*it) != new.get(*it));
        for node in changed {
            for (idx, controller) in CONTROLLERS.iter().enumerate() {
                if controller.reads_verdicts() {
                    self.enqueue((idx, WorkKey::new("", Arc::clone(node))));
                }
            }
        }
    }
}
