//! Calls mutating webhooks again that ask for it, if a later plugin has changed the object.

use std::collections::BTreeSet;

use serde_json::Value;

/// The state of one request's mutating phase, which has at most two rounds.
#[derive(Debug, Default)]
pub(in crate::admission) struct Reinvocation {
    is_second_round: bool,
    /// A webhook changed the object, so a second round is needed.
    needs_second_round: bool,
    /// Called webhooks with `reinvocationPolicy: IfNeeded`, after which the object has not changed yet.
    called: BTreeSet<String>,
    /// Webhooks to call in the second round.
    due: BTreeSet<String>,
    /// The object at the end of the first round.
    last_output: Option<Value>,
}

impl Reinvocation {
    /// Whether webhooks have to be called again. That happens once at most.
    pub(in crate::admission) fn start_next_round(&mut self) -> bool {
        let again = self.needs_second_round && !self.is_second_round;
        self.is_second_round |= again;
        again
    }

    /// Starts the webhooks' part of a round. Other plugins may have changed the object since the first round.
    pub(super) fn enter(&mut self, object: Option<&Value>) {
        if self.is_second_round && self.last_output.as_ref() != object {
            self.changed();
        }
    }

    /// Ends the webhooks' part of a round.
    pub(super) fn leave(&mut self, object: Option<&Value>) {
        // The copy is only needed for a second round.
        if self.needs_second_round && !self.is_second_round {
            self.last_output = object.cloned();
        }
    }

    /// Whether to call a matching webhook. The second round only calls webhooks that the first one called.
    pub(super) fn is_due(&self, uid: &str) -> bool {
        !self.is_second_round || self.due.contains(uid)
    }

    /// Records a call, and whether it changed the object.
    pub(super) fn called(&mut self, uid: String, reinvoke: bool, changed: bool) {
        if changed {
            self.changed();
            self.needs_second_round = true;
        }
        if reinvoke {
            self.called.insert(uid);
        }
    }

    fn changed(&mut self) {
        self.due.append(&mut self.called);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_webhooks_are_reinvoked_once_after_change() {
        let mut state = Reinvocation::default();
        state.enter(None);
        assert!(state.is_due("a") && state.is_due("b"));
        state.called("a".into(), true, false);
        state.called("b".into(), true, true);
        state.leave(None);
        assert!(state.start_next_round());
        state.enter(None);
        assert!(state.is_due("a"), "b changed the object after a");
        assert!(!state.is_due("b"), "nothing changed after b");
        assert!(!state.is_due("c"), "c was not called in the first round");
        state.called("a".into(), true, true);
        assert!(!state.start_next_round());
    }
}
