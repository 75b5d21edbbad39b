//! Puts the parts of an assignment together and notices when one is missing. Knows no connection, so that the simulation runs
//! it too.

use kontiki_proto::node::{Assignment, AssignmentChange};

/// The assignments of one session.
#[derive(Debug, Default)]
pub struct Assignments {
    last: Option<u64>,
    /// The parts of a complete assignment that have arrived so far.
    parts: Option<Vec<AssignmentChange>>,
}

/// What an agent is to take over.
#[derive(Debug, PartialEq)]
pub struct News {
    /// These are all objects, not only the changed ones.
    pub complete: bool,
    /// Changes in order.
    pub changes: Vec<AssignmentChange>,
}

/// An assignment does not follow the last one: the session has to begin anew.
#[derive(Debug, PartialEq, Eq)]
pub struct OutOfSequence;

impl Assignments {
    /// Takes a message. `None` means that further parts follow.
    pub fn take(&mut self, message: Assignment) -> Result<Option<News>, OutOfSequence> {
        let follows = |last: u64| message.sequence == last + 1;
        if !message.complete && !self.last.is_some_and(follows) {
            return Err(OutOfSequence);
        }
        self.last = Some(message.sequence);
        let begun = self.parts.take();
        let begun = if message.complete {
            Some(Vec::new())
        } else {
            begun
        };
        let complete = begun.is_some();
        let mut changes = begun.unwrap_or_default();
        changes.extend(message.changes);
        if message.more {
            self.parts = Some(changes);
            return Ok(None);
        }
        Ok(Some(News { complete, changes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(sequence: u64, complete: bool, more: bool, name: &str) -> Assignment {
        let change = AssignmentChange {
            name: name.into(),
            ..AssignmentChange::default()
        };
        Assignment {
            sequence,
            complete,
            more,
            changes: vec![change],
        }
    }

    fn names(taken: Result<Option<News>, OutOfSequence>) -> (bool, String) {
        let news = taken.unwrap().unwrap();
        let names = news.changes.into_iter().map(|change| change.name);
        (news.complete, names.collect())
    }

    #[test]
    fn parts_become_one_and_a_gap_ends_the_session() {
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
    fn a_complete_assignment_replaces_one_that_is_not_finished() {
        let mut assignments = Assignments::default();
        assert_eq!(assignments.take(message(1, true, true, "a")), Ok(None));
        let all = assignments.take(message(2, true, false, "b"));
        assert_eq!(names(all), (true, "b".into()));
    }
}
