//! A write only takes effect if its precondition holds.

use crate::history::{Expected, History, WriteResult};

pub fn check(history: &History) {
    for write in &history.writes {
        let WriteResult::Acked(_, revision) = write.result else {
            continue;
        };
        let before = history.object_at(&write.key, revision - 1);
        let holds = match (&write.expected, before) {
            (Expected::Absent, None) => true,
            (Expected::Revision(expected), Some((found, _))) => *expected == found,
            (Expected::Uid(expected), Some((_, found))) => *expected == found.uid,
            _ => false,
        };
        assert!(holds, "{write:?} took effect over {before:?}");
    }
}
