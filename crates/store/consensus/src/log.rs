//! openraft's log storage over a `LogStorage`.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use kontiki_base::limits;
use kontiki_storage::Done;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
/// Also asserts what Raft's safety requires of the log. openraft has validated the messages of
/// peers by then, so a failure is a bug.
use openraft::{LogState, OptionalSend};
use tokio::sync::oneshot;

use crate::disk::{LogStorage, StateStorage};
use crate::election::pre_vote::PreVotes;
use crate::proposer::BATCH_BYTES;
use crate::types::{self, Entry, LogId, TypeConfig, Vote};

/// A replication message stops taking further entries at this size.
const MESSAGE_BYTES: usize = 2 << 20;

// The last entry of a message may be as large as `proposer` makes entries.
const _: () = assert!(MESSAGE_BYTES + BATCH_BYTES < limits::RPC_MESSAGE_BYTES);

#[derive(Clone)]
pub(crate) struct RaftLog {
    log: Arc<dyn LogStorage>,
    state: Arc<dyn StateStorage>,
    pre_votes: Arc<PreVotes>,
}

impl RaftLog {
    pub(crate) fn new(
        log: Arc<dyn LogStorage>,
        state: Arc<dyn StateStorage>,
        pre_votes: Arc<PreVotes>,
    ) -> Self {
        Self { log, state, pre_votes }
    }

    fn read(&self, range: std::ops::Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let entries = self.log.entries(range, max_bytes).map_err(io::Error::other)?;
        entries.iter().map(types::entry).collect()
    }
}

impl RaftLogReader<TypeConfig> for RaftLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, usize::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read(start..end, MESSAGE_BYTES)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.log.vote().map(types::vote))
    }
}

impl RaftLogStorage<TypeConfig> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.log.purged().map(types::log_id),
            last_log_id: self.log.last().map(types::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = types::stored_vote(vote);
        if let Some(previous) = self.log.vote() {
            // Within a term, a vote only changes to acknowledge the elected leader.
            let is_consistent = vote.voted_for == previous.voted_for || vote.committed;
            assert!(
                vote.term > previous.term || (vote.term == previous.term && is_consistent),
                "vote {vote:?} contradicts the earlier {previous:?}"
            );
        }
        let save = durable(|done| self.log.save_vote(vote, done));
        self.pre_votes.measure_save(save).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let committed = committed.as_ref().map(types::stored_id);
        let previous = self.log.committed();
        assert!(
            committed >= previous,
            "committed entry went back from {previous:?} to {committed:?}"
        );
        self.log.save_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.log.committed().map(types::log_id))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> =
            entries.into_iter().map(|entry| types::stored_entry(&entry)).collect();
        let ids = self.log.last().into_iter().chain(entries.iter().map(|entry| entry.id));
        assert!(
            ids.is_sorted_by(|previous, next| next.index == previous.index + 1),
            "appended entries do not consecutively follow {:?}",
            self.log.last()
        );
        self.log.append(entries, Box::new(|| callback.io_completed(Ok(()))));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let after = last.as_ref().map(types::stored_id);
        let committed = self.log.committed();
        assert!(
            after >= committed,
            "truncating after {after:?} would remove the committed entry {committed:?}"
        );
        durable(|done| self.log.truncate_after(after, done)).await
    }

    /// Flushes the state first if it still needs entries that are about to be purged.
    ///
    /// Does not wait for the sync, because Raft would send no heartbeats meanwhile. Later changes
    /// become durable after this one, and a crash only brings back entries that are not needed.
    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        if upto.index >= self.state.needed_from() {
            self.state.flush();
        }
        self.log.purge(types::stored_id(&upto), Box::new(|| ()));
        Ok(())
    }
}

/// Submits a change to the log and waits until it is durable.
async fn durable(submit: impl FnOnce(Done)) -> io::Result<()> {
    let (sender, receiver) = oneshot::channel();
    submit(Box::new(move || {
        let _ = sender.send(());
    }));
    receiver.await.map_err(|_| io::Error::other("the log is closed"))
}

#[cfg(test)]
mod suite;
