//! A plan between its creation and its proposal. Admission, which can take a while because of webhooks, may change or refuse
//! its writes here.

use std::sync::Arc;

use kontiki_base::limits;
use kontiki_controllers::commit::Drafts;
use kontiki_controllers::{CONTROLLERS, Write};
use kontiki_state::Op;

use super::Job;
use crate::Admission;

/// Bytes of objects that go into one transaction with what admission adds: the rest is for the plan's deletions.
const ADDED_TO_BYTES: usize = limits::PROPOSAL_BYTES / 2;

/// A plan on its way.
pub(super) struct Prepared {
    pub(super) job: Job,
    pub(super) drafts: Drafts,
    /// All of it goes by way of status subresources.
    pub(super) status_only: bool,
    /// All writes or none.
    pub(super) atomic: bool,
    /// What admission adds to the transaction.
    pub(super) extra: Vec<Op>,
}

impl Prepared {
    /// Whether admission looks at any of it.
    pub(super) fn needs(&self, admission: &dyn Admission) -> bool {
        let controller = CONTROLLERS[self.job.0].name();
        let mut writes = self.drafts.writes.iter();
        writes.any(|write| admission.handles(controller, write))
    }

    /// Asks admission about each write, one after another: what it counts for one holds for the next. Once it has added
    /// something, only as many as go into one transaction with that.
    pub(super) async fn admit(mut self, admission: Arc<dyn Admission>) -> Self {
        let controller = CONTROLLERS[self.job.0].name();
        let (mut size_bytes, mut n_measured) = (0, 0);
        for mut write in std::mem::take(&mut self.drafts.writes) {
            // Only what admission adds to makes a commit larger than was planned for.
            if !self.extra.is_empty() {
                let admitted = &self.drafts.writes[n_measured..];
                size_bytes += admitted.iter().map(object_bytes).sum::<usize>();
                n_measured = self.drafts.writes.len();
                if size_bytes > ADDED_TO_BYTES {
                    self.drafts.is_cut = true;
                    break;
                }
            }
            let admitted = if admission.handles(controller, &write) {
                admission
                    .admit(controller, &mut write, &mut self.extra)
                    .await
            } else {
                Ok(())
            };
            match admitted {
                Ok(()) => self.drafts.writes.push(write),
                Err(why) => self.drafts.refuse(write, why),
            }
        }
        self
    }
}

/// Bytes of the new object of a write.
fn object_bytes(write: &Write) -> usize {
    match write {
        Write::Create { object, .. } | Write::Update { object, .. } => object.to_string().len(),
        Write::Delete { .. } => 0,
    }
}
