//! A leader's fenced write takes effect in that leader's term or never.

use crate::history::History;

pub fn check(history: &History) {
    for write in &history.fenced_writes {
        assert_eq!(write.computed_in, write.applied_in, "a deposed leader's write took effect");
    }
}
