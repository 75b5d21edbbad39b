//! A write with an unknown result takes effect at most once, and not before it began. A rejected
//! write never takes effect.

use crate::history::{History, WriteResult};

pub fn check(history: &History) {
    for write in &history.writes {
        let committed = history.committed(write);
        assert!(committed.len() <= 1, "{write:?} is committed twice: {committed:?}");
        let Some(revision) = committed.first() else {
            continue;
        };
        assert_ne!(write.result, WriteResult::Rejected, "{write:?} is committed at {revision}");
        let last_acked = history.last_acked(write.invoked_at);
        assert!(*revision > last_acked, "{write:?} is committed at {revision}, before it began");
    }
}
