//! Decides whether a delete removes an object or only marks it, and builds the operations of a
//! removal.

use kontiki_scheme::deletion::{self, Propagation};
use kontiki_scheme::kind::Kind;
use kontiki_state::{Object, Op, Precondition};
use serde_json::Value;

use crate::lazy_object::LazyObject;
use crate::registry::Registry;
use crate::services;
use crate::validation::Validated;

/// The effect of a delete.
#[derive(Debug)]
pub enum Deletion {
    /// No grace period and no finalizer is left.
    Remove,
    /// The object remains for now, with a `deletionTimestamp`. A delete is never validated, so that
    /// any object can be deleted.
    Mark(Validated),
    /// The object is marked in the same way already.
    Unchanged,
}

impl Registry {
    /// Marks `new` for deletion. `new` is `old`, possibly with changes that belong to the delete,
    /// such as an eviction's condition.
    pub fn mark_deleted(
        &self,
        kind: &Kind,
        mut new: LazyObject,
        old: &Value,
        propagation: Option<Propagation>,
        grace_seconds: Option<i64>,
    ) -> Deletion {
        if let Some(propagation) = propagation {
            deletion::set_propagation(&mut new, propagation);
        }
        deletion::mark_deleted(kind, &mut new, grace_seconds, self.now_ms);
        if deletion::is_finalized(&new) {
            Deletion::Remove
        } else if *new == *old {
            Deletion::Unchanged
        } else {
            Deletion::Mark(Validated { object: new, kind: kind.clone(), claims: Vec::new() })
        }
    }

    /// The operations that remove `stored` unless it has changed, and release its addresses.
    /// `value` is its content.
    pub fn remove(&self, kind: &Kind, stored: &Object, value: &Value) -> Vec<Op> {
        let mut ops = vec![Op::Delete {
            key: stored.key.clone(),
            pre: Precondition::revision(stored.revision),
        }];
        ops.extend(services::release_all(self, kind, value));
        ops
    }
}
