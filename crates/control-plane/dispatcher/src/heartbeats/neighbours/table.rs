//! The latest report of each node, indexed by the neighbours that it names. With the index, the
//! leader only reads the reports about nodes whose heartbeats are missing.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kontiki_base::multimap::MultiMap;

#[derive(Debug, Clone)]
pub(super) struct Report {
    pub(super) received_ms: u64,
    pub(super) heartbeat_period_ms: u32,
    /// Whether each neighbour answers.
    pub(super) answers: BTreeMap<Arc<str>, bool>,
}

/// The names of the nodes whose reports name a neighbour, by that neighbour.
type Watchers = MultiMap<Arc<str>, Arc<str>>;

#[derive(Default)]
pub(super) struct ReportTable {
    by_watcher: HashMap<Arc<str>, Report>,
    watchers: Watchers,
}

impl ReportTable {
    pub(super) fn get(&self, watcher: &str) -> Option<&Report> {
        self.by_watcher.get(watcher)
    }

    /// The nodes that have a report.
    pub(super) fn watchers(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_watcher.keys()
    }

    /// The nodes that at least one report names.
    pub(super) fn watched(&self) -> impl Iterator<Item = &Arc<str>> {
        self.watchers.keys()
    }

    /// The reports that name a node, each with its sender.
    pub(super) fn about(&self, node: &str) -> impl Iterator<Item = (&Arc<str>, &Report)> {
        self.watchers.get(node).filter_map(|watcher| self.by_watcher.get_key_value(watcher))
    }

    pub(super) fn insert(&mut self, watcher: Arc<str>, report: Report) {
        let previous = self.by_watcher.get(&watcher);
        // A node seldom changes its neighbours.
        if previous.is_none_or(|previous| !previous.answers.keys().eq(report.answers.keys())) {
            if let Some(previous) = previous {
                remove_from_index(&mut self.watchers, &watcher, previous);
            }
            for node in report.answers.keys() {
                self.watchers.insert(Arc::clone(node), Arc::clone(&watcher));
            }
        }
        self.by_watcher.insert(watcher, report);
    }

    pub(super) fn remove_if(&mut self, is_expired: impl Fn(&Report) -> bool) {
        for (watcher, report) in self.by_watcher.extract_if(|_, report| is_expired(report)) {
            remove_from_index(&mut self.watchers, &watcher, &report);
        }
    }
}

fn remove_from_index(index: &mut Watchers, watcher: &str, report: &Report) {
    for node in report.answers.keys() {
        index.remove(node, watcher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(received_ms: u64, neighbours: &[&str]) -> Report {
        let answers = neighbours.iter().map(|name| (Arc::from(*name), true)).collect();
        Report { received_ms, heartbeat_period_ms: 2_000, answers }
    }

    fn watchers_of(table: &ReportTable, node: &str) -> Vec<String> {
        table.about(node).map(|(watcher, _)| watcher.to_string()).collect()
    }

    #[test]
    fn index_follows_replaced_and_expired_reports() {
        let mut table = ReportTable::default();
        table.insert("a".into(), report(1, &["x", "y"]));
        table.insert("b".into(), report(1, &["y"]));
        assert_eq!(watchers_of(&table, "y"), ["a", "b"]);
        table.insert("a".into(), report(2, &["x", "z"]));
        assert_eq!(watchers_of(&table, "y"), ["b"]);
        assert_eq!(watchers_of(&table, "z"), ["a"]);
        table.remove_if(|report| report.received_ms < 2);
        assert_eq!(Vec::from_iter(table.watchers().map(|it| &**it)), ["a"]);
        assert_eq!(Vec::from_iter(table.watched().map(|it| &**it)), ["x", "z"]);
    }
}
