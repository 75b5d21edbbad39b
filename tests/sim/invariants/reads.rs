//! A read reflects every write that was acknowledged before it began. The revision that a conflict
//! reports was current at some time during the request.

use crate::history::History;

pub fn check(history: &History) {
    for read in &history.reads {
        let latest = history.last_acked(read.invoked_at);
        assert!(read.revision >= latest, "{read:?} misses revision {latest}");
        let expected = history.object_at(&read.key, read.revision);
        let expected = expected.map(|(revision, change)| (change.content.clone(), revision));
        assert_eq!(read.found, expected, "{read:?}");
    }
    for conflict in &history.conflicts {
        let named = &history.order[&conflict.current];
        assert_eq!(named.key, conflict.key, "{conflict:?} names another object");
        let mut later = history.order.range(conflict.current + 1..);
        let replaced = later.find(|(_, change)| change.key == conflict.key);
        let last_acked = history.last_acked(conflict.invoked_at);
        assert!(
            replaced.is_none_or(|(revision, _)| *revision > last_acked),
            "{conflict:?} reports a revision that had been replaced before the write began"
        );
    }
}
