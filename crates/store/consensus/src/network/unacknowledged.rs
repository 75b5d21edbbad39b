//! Limits how long entries may stay unacknowledged: if a follower has not acknowledged the oldest ones in time, nothing further
//! is sent to it.
//!
//! This protects linearizable reads. openraft records when it last heard from a follower, and reads rely on that time. It
//! interprets a response to entries as a response to everything sent up to then, including later messages that only announce
//! commits. An old response that arrives after a network failure or a pause could therefore make a deposed leader believe that it
//! still leads, and it would serve stale reads. With this limit the recorded time is wrong by less than the lease, during which
//! no other leader can be elected anyway.
//!
//! The messages that `commits` holds back or drops count too, since openraft has recorded them. They are only taken from openraft
//! while no acknowledgement is overdue, like all others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::poll_fn;
use futures::task::AtomicWaker;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::{self, TypeConfig};

pub(super) struct Unacknowledged {
    max_age: Duration,
    /// The last index and the send time of each unacknowledged message with entries, oldest first.
    sent: Mutex<VecDeque<(u64, Instant)>>,
    /// The task that waits to send.
    sender: AtomicWaker,
}

impl Unacknowledged {
    /// `lease` is how long a follower supports a leader after hearing from it. The limit is not much shorter, because followers
    /// with slow disks always answer late.
    pub(super) fn new(lease: Duration) -> Self {
        Self {
            max_age: lease * 3 / 4,
            sent: Mutex::default(),
            sender: AtomicWaker::new(),
        }
    }

    /// Records that the follower has acknowledged everything up to `upto`, and that openraft has processed that.
    pub(super) fn acknowledge(&self, upto: u64) {
        let mut sent = self.sent.lock();
        while sent.pop_front_if(|(last, _)| *last <= upto).is_some() {}
        drop(sent);
        self.sender.wake();
    }

    fn is_overdue(&self) -> bool {
        self.sent
            .lock()
            .front()
            .is_some_and(|(_, sent_at)| sent_at.elapsed() >= self.max_age)
    }

    /// Pending while an acknowledgement is overdue.
    fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        if self.is_overdue() {
            self.sender.register(context.waker());
            // The response may have arrived before we registered.
            if self.is_overdue() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }
}

/// Encodes messages, but yields none while an acknowledgement is overdue. openraft records a message's send time when it is taken
/// from this stream.
pub(super) fn paced(
    mut requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    unacknowledged: Arc<Unacknowledged>,
) -> impl Stream<Item = Bytes> {
    poll_fn(move |context| {
        ready!(unacknowledged.poll_ready(context));
        let Some(request) = ready!(requests.poll_next_unpin(context)) else {
            return Poll::Ready(None);
        };
        if let Some(last) = request.entries.last() {
            let sent = (last.log_id.index, Instant::now());
            unacknowledged.sent.lock().push_back(sent);
        }
        Poll::Ready(Some(Bytes::from(types::encode_append(&request))))
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use kontiki_storage::{LogId, Vote};
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::types::{Entry, Payload};

    fn request(entry: Option<u64>) -> AppendEntriesRequest<TypeConfig> {
        let entry = entry.map(|index| types::log_id(LogId { term: 1, index }));
        let entry = entry.map(|log_id| Entry::new(log_id, Payload::Blank));
        AppendEntriesRequest {
            vote: types::vote(Vote::default()),
            prev_log_id: None,
            entries: entry.into_iter().collect(),
            leader_commit: None,
        }
    }

    #[tokio::test]
    async fn nothing_is_sent_while_an_acknowledgement_is_overdue() {
        let unacknowledged = Arc::new(Unacknowledged::new(Duration::ZERO));
        let requests = [None, Some(1), None].map(request);
        let sent = paced(futures::stream::iter(requests), Arc::clone(&unacknowledged));
        let mut sent = sent.boxed();
        for _ in 0..2 {
            assert!(sent.next().now_or_never().flatten().is_some());
        }
        unacknowledged.acknowledge(0);
        assert!(sent.next().now_or_never().is_none());
        let response = async { unacknowledged.acknowledge(1) };
        let (last, ()) = tokio::join!(sent.next(), response);
        assert!(last.is_some());
    }
}
