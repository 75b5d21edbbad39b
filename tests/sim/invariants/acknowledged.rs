//! An acknowledged write is committed with its content, after all writes that were acknowledged
//! before it began.

use kontiki_state::EventKind;

use crate::history::{History, WriteResult};

pub fn check(history: &History) {
    for write in &history.writes {
        let WriteResult::Acked(_, revision) = write.result else {
            continue;
        };
        let Some(committed) = history.order.get(&revision) else { panic!("{write:?} is lost") };
        assert_eq!(committed.key, write.key, "{write:?}");
        match &write.content {
            Some(written) => assert_eq!(committed.content, *written, "{write:?}"),
            None => assert_eq!(committed.kind, EventKind::Deleted, "{write:?}"),
        }
        let latest = history.last_acked(write.invoked_at);
        assert!(revision > latest, "{write:?} is ordered before {latest}");
    }
}
