//! The queue of messages that at least one destination has not accepted yet, with the oldest first.

use std::collections::{BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use crate::message::{Message, Status};

/// While a destination is down, a finding can begin and end before any message about it is
/// delivered. The outbox keeps the messages of this many such findings for each destination, and
/// drops the oldest beyond that.
///
/// All other messages need no limit here. They belong to findings that are unresolved, or were
/// unresolved when the destination failed. The `rate` module limits the number of those findings.
pub(crate) const MAX_MISSED: usize = 20;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Outbox {
    last_number: u64,
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    number: u64,
    /// Groups the messages about one occurrence of a finding, from its start to its end. The value
    /// is the number of the first of these messages.
    episode: u64,
    id: String,
    /// The keys of the destinations that still need the message.
    to: BTreeSet<String>,
    message: Message,
}

impl Outbox {
    /// Adds a message, and returns its episode. Pass `None` as `episode` for the first message of a
    /// finding.
    pub(crate) fn push(
        &mut self,
        message: Message,
        episode: Option<u64>,
        to: &BTreeSet<String>,
    ) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        let id = message.finding.id();
        let status = message.status;
        let episode = episode.unwrap_or(number);
        self.entries.push(Entry { number, episode, id, to: to.clone(), message });
        if status == Status::Resolved {
            to.iter().for_each(|destination| self.drop_oldest_missed(destination));
        }
        episode
    }

    fn drop_oldest_missed(&mut self, destination: &str) {
        let mut started = HashSet::new();
        let mut missed = Vec::new();
        for entry in self.entries.iter().filter(|it| it.to.contains(destination)) {
            if entry.number == entry.episode {
                started.insert(entry.episode);
            } else if entry.message.status == Status::Resolved && started.contains(&entry.episode) {
                missed.push(entry.episode);
            }
        }
        let dropped = &missed[..missed.len().saturating_sub(MAX_MISSED)];
        self.remove(destination, |entry| dropped.contains(&entry.episode));
    }

    /// Returns the next message for a destination, with its number.
    ///
    /// `n_refusals` is how many messages the destination has refused in a row. After each refusal,
    /// the message of another finding is tried, so that one refused message cannot hold up the
    /// rest. The messages of one finding stay in order.
    pub(crate) fn next(&self, destination: &str, n_refusals: usize) -> Option<(u64, Message)> {
        let mut ids = HashSet::new();
        let waiting = self.entries.iter().filter(|it| it.to.contains(destination));
        let firsts: Vec<&Entry> = waiting.filter(|it| ids.insert(it.id.as_str())).collect();
        let entry = firsts[n_refusals.checked_rem(firsts.len())?];
        Some((entry.number, entry.message.clone()))
    }

    pub(crate) fn acknowledge(&mut self, destination: &str, number: u64) {
        self.remove(destination, |entry| entry.number == number);
    }

    pub(crate) fn forget(&mut self, destination: &str) {
        self.remove(destination, |_| true);
    }

    pub(crate) fn n_messages(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn messages_mut(&mut self) -> impl Iterator<Item = &mut Message> {
        self.entries.iter_mut().map(|entry| &mut entry.message)
    }

    fn remove(&mut self, destination: &str, is_removed: impl Fn(&Entry) -> bool) {
        self.entries.retain_mut(|entry| {
            if is_removed(entry) {
                entry.to.remove(destination);
            }
            !entry.to.is_empty()
        });
    }
}
