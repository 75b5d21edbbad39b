//! Runs mutating webhooks and policies again that ask for it, if a later plugin has changed the
//! object.

use std::collections::BTreeSet;

use serde_json::Value;

/// The state of one request's mutating phase, which has at most two rounds.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    pub(super) policies: Reinvocation,
    pub(super) webhooks: Reinvocation,
}

impl Rounds {
    /// Whether the plugins have to run again. That happens once at most.
    pub(super) fn start_next_round(&mut self) -> bool {
        let is_needed = self.policies.needs_second_round || self.webhooks.needs_second_round;
        let again = is_needed && !self.webhooks.is_second_round;
        self.policies.is_second_round |= again;
        self.webhooks.is_second_round |= again;
        again
    }
}

/// The state of one plugin, whose hooks are webhooks or bound policies.
#[derive(Debug, Default)]
pub(super) struct Reinvocation {
    is_second_round: bool,
    /// A hook changed the object, so a second round is needed.
    needs_second_round: bool,
    /// Called hooks with `reinvocationPolicy: IfNeeded`, after which the object has not changed
    /// yet.
    called: BTreeSet<String>,
    /// Hooks to call in the second round.
    due: BTreeSet<String>,
    /// The object at the end of the plugin's first round.
    last_output: Option<Value>,
}

impl Reinvocation {
    /// Starts the plugin's part of a round. Other plugins may have changed the object since the
    /// first round.
    pub(super) fn enter(&mut self, object: Option<&Value>) {
        if self.is_second_round && self.last_output.as_ref() != object {
            self.changed();
        }
    }

    /// Ends the plugin's part of a round.
    pub(super) fn leave(&mut self, object: Option<&Value>) {
        // The copy is only needed to detect changes for hooks that are not due yet.
        if !self.called.is_empty() && !self.is_second_round {
            self.last_output = object.cloned();
        }
    }

    /// Whether to call a matching hook. The second round only calls hooks that the first one
    /// called.
    pub(super) fn is_due(&self, uid: &str) -> bool {
        !self.is_second_round || self.due.contains(uid)
    }

    /// Records a call, and whether it changed the object.
    pub(super) fn called(&mut self, uid: String, reinvoke: bool, changed: bool) {
        if changed {
            self.changed();
        }
        if reinvoke {
            self.called.insert(uid);
        }
    }

    /// Makes all hooks due that have been called so far.
    pub(super) fn changed(&mut self) {
        self.needs_second_round = true;
        self.due.append(&mut self.called);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_webhooks_are_reinvoked_once_after_change() {
        let mut rounds = Rounds::default();
        let state = &mut rounds.webhooks;
        state.enter(None);
        assert!(state.is_due("a") && state.is_due("b"));
        state.called("a".into(), true, false);
        state.called("b".into(), true, true);
        state.leave(None);
        assert!(rounds.start_next_round());
        let state = &mut rounds.webhooks;
        state.enter(None);
        assert!(state.is_due("a"), "b changed the object after a");
        assert!(!state.is_due("b"), "nothing changed after b");
        assert!(!state.is_due("c"), "c was not called in the first round");
        state.called("a".into(), true, true);
        assert!(!rounds.start_next_round());
    }
}
