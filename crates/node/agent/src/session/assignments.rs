//! Reassembles assignments from their parts and detects gaps. It does no I/O, so that the
//! simulation can use it too.

use kontiki_internal_proto::node::{Assignment, Change};

#[derive(Debug, Default)]
pub struct Assignments {
    last: Option<u64>,
    /// The parts of a complete assignment that have arrived so far.
    parts: Option<Vec<Change>>,
}

#[derive(Debug, PartialEq)]
pub struct AssignmentUpdate {
    /// These are all objects, not only the changed ones.
    pub complete: bool,
    pub changes: Vec<Change>,
}

/// An assignment does not follow the previous one, so the session has to be reopened.
#[derive(Debug, PartialEq, Eq)]
pub struct OutOfSequence;

impl Assignments {
    /// Accepts a message. Returns `None` if further parts follow.
    pub fn take(&mut self, message: Assignment) -> Result<Option<AssignmentUpdate>, OutOfSequence> {
        let follows = |last: u64| message.sequence == last + 1;
        if !message.complete && !self.last.is_some_and(follows) {
            return Err(OutOfSequence);
        }
        self.last = Some(message.sequence);
        let earlier_parts = self.parts.take();
        let earlier_parts = if message.complete { Some(Vec::new()) } else { earlier_parts };
        let complete = earlier_parts.is_some();
        let mut changes = earlier_parts.unwrap_or_default();
        changes.extend(message.changes);
        if message.more {
            self.parts = Some(changes);
            return Ok(None);
        }
        Ok(Some(AssignmentUpdate { complete, changes }))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::AssignmentChange;

    use super::*;

    fn message(sequence: u64, complete: bool, more: bool, name: &str) -> Assignment {
        let change = AssignmentChange { name: name.into(), ..AssignmentChange::default() };
        Assignment { sequence, complete, more, changes: vec![change.into()] }
    }

    fn names(taken: Result<Option<AssignmentUpdate>, OutOfSequence>) -> (bool, String) {
        let update = taken.unwrap().unwrap();
        let names = update.changes.iter().map(|change| change.object().unwrap().name.as_str());
        (update.complete, names.collect())
    }

    #[test]
    fn parts_are_joined_and_a_gap_is_an_error() {
        let mut assignments = Assignments::default();
        let early = assignments.take(message(1, false, false, "a"));
        assert_eq!(early, Err(OutOfSequence), "the first one is complete");
        assert_eq!(assignments.take(message(1, true, true, "a")), Ok(None));
        assert_eq!(assignments.take(message(2, false, true, "b")), Ok(None));
        let all = assignments.take(message(3, false, false, "c"));
        assert_eq!(names(all), (true, "abc".into()));
        let changed = assignments.take(message(4, false, false, "d"));
        assert_eq!(names(changed), (false, "d".into()));
        let gap = assignments.take(message(6, false, false, "f"));
        assert_eq!(gap, Err(OutOfSequence));
    }

    #[test]
    fn complete_assignment_replaces_a_partial_one() {
        let mut assignments = Assignments::default();
        assert_eq!(assignments.take(message(1, true, true, "a")), Ok(None));
        let all = assignments.take(message(2, true, false, "b"));
        assert_eq!(names(all), (true, "b".into()));
    }
}
