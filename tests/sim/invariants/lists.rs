//! All pages of a list show the same revision.

use crate::history::History;

pub fn check(history: &History) {
    for list in &history.lists {
        let revision = list.revision;
        assert_eq!(list.found, history.revisions_at(revision), "at {revision}");
    }
}
