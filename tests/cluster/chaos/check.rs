//! Checks that a client history is linearizable for each key, and that its watches missed nothing.
//!
//! Every response carries a revision, and revisions are the order that the cluster claims, so no
//! search is needed. That order must agree with real time, and each value must appear in it once. A
//! write with an unknown outcome may take effect at any time after it was sent, or never.

use std::collections::{BTreeMap, HashMap, HashSet};

/// The result of an operation as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The value that was written or read, and its revision.
    Done { value: String, revision: u64 },
    /// An error or a timeout: a write may or may not have taken effect.
    Unknown,
}

/// One read or write of a key.
#[derive(Debug, Clone)]
pub struct Operation {
    pub key: String,
    /// `None` for a read. Every write has a unique value.
    pub written: Option<String>,
    pub started: u64,
    pub ended: u64,
    pub outcome: Outcome,
}

/// The events (revision, key, value) that a watch received for the revisions in `(after, to]`.
#[derive(Debug, Clone, Default)]
pub struct WatchSegment {
    pub after: u64,
    pub to: u64,
    pub events: Vec<(u64, String, String)>,
}

impl WatchSegment {
    pub fn starting_after(after: u64) -> Self {
        Self { after, to: after, events: Vec::new() }
    }
}

/// Everything that the clients recorded.
#[derive(Debug, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    pub watched: Vec<WatchSegment>,
}

/// The value and revision of each key.
pub type KeyValues = BTreeMap<String, (String, u64)>;

/// The state in which a history starts. A long run is checked one round at a time, to bound its
/// memory.
#[derive(Debug, Default)]
pub struct Checkpoint {
    pub state: KeyValues,
    /// Earlier writes with an unknown outcome that may still take effect.
    pub pending: Vec<Operation>,
}

/// Totals over the histories that passed the check.
#[derive(Debug, Default, Clone)]
pub struct Stats {
    pub completed: u64,
    pub reads: u64,
    pub unknown: u64,
    /// Writes with an unknown outcome that took effect.
    pub took_effect: u64,
    pub watched: u64,
}

/// The claimed order: revision to key and value.
type Order = BTreeMap<u64, (String, String)>;

/// Checks a history that ends in the state `last`, and panics on the first violation. Returns the
/// next history's checkpoint.
pub fn check(
    checkpoint: Checkpoint,
    mut history: History,
    last: KeyValues,
    stats: &mut Stats,
) -> Checkpoint {
    let order = order(&checkpoint.state, &history, &last);
    let is_unknown = |operation: &&Operation| operation.outcome == Outcome::Unknown;
    stats.unknown += history.operations.iter().filter(is_unknown).count() as u64;
    // These were sent before every operation of this history.
    history.operations.extend(checkpoint.pending);
    let revision_of = revisions(&order, &checkpoint.state, &history.operations);
    let mut by_key: HashMap<&str, Vec<&Operation>> = HashMap::new();
    for operation in &history.operations {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    for (key, operations) in by_key {
        let revision = |operation: &Operation| match (&operation.outcome, &operation.written) {
            (Outcome::Done { revision, .. }, _) => Some(*revision),
            (Outcome::Unknown, Some(value)) => revision_of.get(&(key, value.as_str())).copied(),
            (Outcome::Unknown, None) => None,
        };
        let before = checkpoint.state.get(key).map_or(0, |(_, revision)| *revision);
        let newest = check_key(&operations, before, revision, stats);
        assert!(
            last[key].1 >= newest,
            "{key} ends at {:?}, but a client saw revision {newest}",
            last[key]
        );
    }
    for segment in &history.watched {
        let expected = order.range(segment.after + 1..=segment.to);
        let expected: Vec<_> = expected
            .map(|(revision, (key, value))| (*revision, key.clone(), value.clone()))
            .collect();
        assert_eq!(segment.events, expected, "watched after {}", segment.after);
        stats.watched += segment.events.len() as u64;
    }
    let is_pending = |operation: &Operation| {
        let written = operation.written.as_deref();
        let has_effect = |value: &str| revision_of.contains_key(&(operation.key.as_str(), value));
        operation.outcome == Outcome::Unknown && written.is_some_and(|value| !has_effect(value))
    };
    let pending = history.operations.into_iter().filter(is_pending);
    let backdate = |operation| Operation { started: 0, ended: 0, ..operation };
    Checkpoint { state: last, pending: pending.map(backdate).collect() }
}

/// Merges all observations into one order. Panics if two of them disagree about a revision.
fn order(before: &KeyValues, history: &History, last: &KeyValues) -> Order {
    let mut order = Order::new();
    let mut add = |revision: u64, key: &str, value: &str| {
        let observed = (key.to_owned(), value.to_owned());
        let existing = order.entry(revision).or_insert_with(|| observed.clone());
        assert_eq!(*existing, observed, "two contents of revision {revision}");
    };
    for operation in &history.operations {
        if let Outcome::Done { value, revision } = &operation.outcome {
            if let Some(written) = &operation.written {
                assert_eq!(value, written, "{operation:?}");
            }
            add(*revision, &operation.key, value);
        }
    }
    for (revision, key, value) in history.watched.iter().flat_map(|segment| &segment.events) {
        add(*revision, key, value);
    }
    for (key, (value, revision)) in before.iter().chain(last) {
        add(*revision, key, value);
    }
    order
}

/// Maps each (key, value) to its revision. Panics if a value appears twice or was never written.
fn revisions<'a>(
    order: &'a Order,
    before: &KeyValues,
    operations: &[Operation],
) -> HashMap<(&'a str, &'a str), u64> {
    let mut written: HashSet<(&str, &str)> = HashSet::new();
    for (key, (value, _)) in before {
        written.insert((key.as_str(), value.as_str()));
    }
    for operation in operations {
        if let Some(value) = &operation.written {
            written.insert((operation.key.as_str(), value.as_str()));
        }
    }
    let mut revision_of = HashMap::new();
    for (revision, (key, value)) in order {
        let observed = (key.as_str(), value.as_str());
        assert!(written.contains(&observed), "{value} was never written to {key}");
        let before = revision_of.insert(observed, *revision);
        assert!(before.is_none(), "{value} of {key} is at {before:?} and {revision}");
    }
    revision_of
}

/// Checks revisions against real time: no operation is ordered before one that had completed when
/// it started. Returns the highest revision that a client saw.
fn check_key(
    operations: &[&Operation],
    before: u64,
    revision: impl Fn(&Operation) -> Option<u64>,
    stats: &mut Stats,
) -> u64 {
    let mut ended = vec![(0, before)];
    for operation in operations {
        if let Outcome::Done { revision, .. } = &operation.outcome {
            ended.push((operation.ended, *revision));
        }
    }
    ended.sort_unstable();
    // Turn the revisions into a running maximum.
    let mut highest = 0;
    for (_, revision) in &mut ended {
        highest = highest.max(*revision);
        *revision = highest;
    }
    for operation in operations {
        let Some(revision) = revision(operation) else {
            continue;
        };
        let before = ended.partition_point(|(moment, _)| *moment < operation.started);
        let floor = before.checked_sub(1).map_or(0, |idx| ended[idx].1);
        match (&operation.outcome, &operation.written) {
            (Outcome::Done { .. }, None) => {
                stats.reads += 1;
                assert!(
                    revision >= floor,
                    "stale read: {operation:?} after a client saw revision {floor}"
                );
            }
            _ => assert!(
                revision > floor,
                "{operation:?} has revision {revision}, but a client had already seen {floor}"
            ),
        }
        match &operation.outcome {
            Outcome::Done { .. } => stats.completed += 1,
            Outcome::Unknown => stats.took_effect += 1,
        }
    }
    highest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(
        written: Option<&str>,
        span: (u64, u64),
        observed: Option<(&str, u64)>,
    ) -> Operation {
        Operation {
            key: "k".into(),
            written: written.map(str::to_owned),
            started: span.0,
            ended: span.1,
            outcome: observed.map_or(Outcome::Unknown, |(value, revision)| Outcome::Done {
                value: value.into(),
                revision,
            }),
        }
    }

    fn is_valid(operations: Vec<Operation>, watched: Vec<WatchSegment>, last: (&str, u64)) -> bool {
        next_checkpoint(Checkpoint::default(), operations, watched, last).is_some()
    }

    /// Returns the next checkpoint if the history is valid. The key starts as "first" at
    /// revision 2.
    fn next_checkpoint(
        mut checkpoint: Checkpoint,
        operations: Vec<Operation>,
        watched: Vec<WatchSegment>,
        last: (&str, u64),
    ) -> Option<Checkpoint> {
        let state = |(value, revision): (&str, u64)| {
            KeyValues::from([("k".into(), (value.into(), revision))])
        };
        if checkpoint.state.is_empty() {
            checkpoint.state = state(("first", 2));
        }
        let history = History { operations, watched };
        let checked = || check(checkpoint, history, state(last), &mut Stats::default());
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(checked)).ok()
    }

    #[test]
    fn accepts_linearizable_histories_and_rejects_violations() {
        let a = || operation(Some("a"), (0, 10), Some(("a", 5)));
        let lost = || operation(Some("b"), (12, 90), None);
        let read = |span, value, revision| operation(None, span, Some((value, revision)));
        let good = [
            vec![a(), read((11, 12), "a", 5)],
            // Concurrent with the write: either value.
            vec![a(), read((3, 4), "first", 2), read((5, 6), "a", 5)],
            // A write with an unknown outcome takes effect later, or never.
            vec![a(), lost(), read((20, 30), "a", 5), read((31, 40), "b", 7)],
            vec![a(), lost(), read((20, 30), "a", 5)],
        ];
        for (idx, operations) in good.into_iter().enumerate() {
            let last = if idx == 2 { ("b", 7) } else { ("a", 5) };
            assert!(is_valid(operations, Vec::new(), last), "good {idx}");
        }
        let bad = [
            // A stale read.
            vec![a(), read((11, 12), "first", 2)],
            // Reads go back in time after seeing a write with an unknown outcome.
            vec![a(), lost(), read((20, 30), "b", 7), read((31, 40), "a", 5)],
            // A write takes effect before it was sent.
            vec![a(), lost(), read((20, 30), "b", 4)],
            // One value appears at two revisions.
            vec![a(), lost(), read((20, 30), "b", 6), read((31, 40), "b", 7)],
            // The response has a different value than was written.
            vec![operation(Some("a"), (0, 10), Some(("c", 5)))],
        ];
        for (idx, operations) in bad.into_iter().enumerate() {
            let last = if idx == 0 || idx == 4 { ("a", 5) } else { ("b", 7) };
            assert!(!is_valid(operations, Vec::new(), last), "bad {idx}");
        }
        assert!(!is_valid(vec![a()], Vec::new(), ("first", 2)), "a lost write must be detected");
    }

    #[test]
    fn pending_write_may_take_effect_in_the_next_history() {
        let read = |value, revision| vec![operation(None, (3, 4), Some((value, revision)))];
        let checkpoint = || {
            let a = operation(Some("a"), (1, 2), Some(("a", 5)));
            let lost = operation(Some("b"), (3, 90), None);
            next_checkpoint(Checkpoint::default(), vec![a, lost], Vec::new(), ("a", 5)).unwrap()
        };
        assert_eq!(checkpoint().pending.len(), 1);
        let next = next_checkpoint(checkpoint(), read("b", 7), Vec::new(), ("b", 7)).unwrap();
        assert!(next.pending.is_empty(), "the write is no longer pending");
        // It cannot take effect a second time.
        assert!(next_checkpoint(next, read("b", 9), Vec::new(), ("b", 9)).is_none());
        for (value, revision) in [("first", 2), ("c", 8)] {
            let next = next_checkpoint(checkpoint(), read(value, revision), Vec::new(), ("a", 5));
            assert!(next.is_none(), "{value} at {revision}");
        }
    }

    #[test]
    fn watch_must_see_each_event_once_and_in_order() {
        let event = |revision, value: &str| (revision, "k".to_owned(), value.to_owned());
        let write =
            |value, revision| operation(Some(value), (revision, revision), Some((value, revision)));
        let writes = || vec![write("a", 5), write("b", 6), write("c", 8)];
        let watched = |events| WatchSegment { after: 4, to: 8, events };
        let all = || vec![event(5, "a"), event(6, "b"), event(8, "c")];
        assert!(is_valid(writes(), vec![watched(all())], ("c", 8)));
        let mut gap = all();
        let mut twice = all();
        let mut mixed = all();
        gap.remove(1);
        twice.push(event(8, "c"));
        mixed.swap(0, 1);
        for events in [gap, twice, mixed] {
            assert!(!is_valid(writes(), vec![watched(events)], ("c", 8)));
        }
    }
}
