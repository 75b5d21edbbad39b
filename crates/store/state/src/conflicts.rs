//! Remembers the latest writes that lost a race. Every replica applies the failed proposals of all
//! replicas, so a writer can learn here that it keeps others from writing an object.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::{Key, Revision};

/// How many conflicts are remembered. Only those of the last few entries are asked for.
const MAX_CONFLICTS: usize = 256;

/// The key of each conflict with the store's revision at that time, oldest first.
#[derive(Default)]
pub(crate) struct Conflicts(Mutex<VecDeque<(Revision, Key)>>);

impl Conflicts {
    pub(crate) fn record(&self, keys: &[Key], revision: Revision) {
        if keys.is_empty() {
            return;
        }
        let mut recent = self.0.lock();
        recent.extend(keys.iter().map(|key| (revision, key.clone())));
        let n_excess = recent.len().saturating_sub(MAX_CONFLICTS);
        recent.drain(..n_excess);
    }

    pub(crate) fn contains_since(&self, key: &Key, since: Revision) -> bool {
        let recent = self.0.lock();
        let mut newest_first = recent.iter().rev().take_while(|(revision, _)| *revision >= since);
        newest_first.any(|(_, lost)| lost == key)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;

    use super::*;

    #[test]
    fn only_recent_conflicts_of_the_same_key_are_found() {
        let [web, db] = ["web", "db"].map(|name| Key::new(PODS, "default", name));
        let conflicts = Conflicts::default();
        conflicts.record(std::slice::from_ref(&web), 5);
        assert!(conflicts.contains_since(&web, 5));
        assert!(!conflicts.contains_since(&web, 6));
        assert!(!conflicts.contains_since(&db, 5));
        conflicts.record(&vec![db; MAX_CONFLICTS], 6);
        assert!(!conflicts.contains_since(&web, 5));
    }
}
