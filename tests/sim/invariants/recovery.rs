//! A replica's reads never go back in time, even across restarts.

use std::collections::HashMap;

use crate::history::History;

pub fn check(history: &History) {
    let mut latest = HashMap::new();
    for read in &history.reads {
        let before = latest.insert(read.replica, read.revision).unwrap_or(0);
        assert!(read.revision >= before, "{read:?} is older than {before}");
    }
}
