//! Reduces the number of messages that only announce a commit.
//!
//! openraft sends one after every commit, and it wakes the follower once more for each write. While
//! writes follow each other closely, such a message is held back for a moment, and dropped if
//! entries follow, which carry the commit too. A follower that waits for a commit, because it has
//! forwarded a proposal or asked for a read index, gets the message at once.
//!
//! This is safe, because Raft already tolerates delayed and lost messages.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::poll_fn;
use futures::task::AtomicWaker;
use futures::{FutureExt as _, Stream, StreamExt as _};
use kontiki_replication::ReplicaId;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

use crate::types::{Entry, Payload, TypeConfig};

/// The longest time that the announcement of a commit is held back to wait for entries.
pub(super) const COMMIT_DELAY: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// The commits that each of the other replicas waits for.
#[derive(Default)]
pub(crate) struct AwaitedCommits(Mutex<BTreeMap<ReplicaId, Arc<Awaited>>>);

impl AwaitedCommits {
    pub(crate) fn of(&self, follower: ReplicaId) -> Arc<Awaited> {
        Arc::clone(self.0.lock().entry(follower).or_default())
    }
}

/// The commits that one follower waits for.
#[derive(Default)]
pub(crate) struct Awaited {
    state: Mutex<AwaitedState>,
    /// Wakes the task that is holding a message back.
    waker: AtomicWaker,
}

#[derive(Default)]
struct AwaitedState {
    /// The number of pending requests with forwarded proposals, whose indexes are not known yet.
    forwards: usize,
    /// The follower waits for all entries below this index.
    below: u64,
}

impl Awaited {
    /// Records that the follower waits for all entries below an index.
    pub(crate) fn await_below(&self, index: u64) {
        let mut state = self.state.lock();
        state.below = state.below.max(index);
        drop(state);
        self.waker.wake();
    }

    /// Lets the follower learn of every commit at once, until the guard is dropped.
    pub(crate) fn await_all(&self) -> AwaitingAll<'_> {
        self.state.lock().forwards += 1;
        AwaitingAll(self)
    }

    /// Whether the follower waits for a commit beyond those that it knows of, which are the entries
    /// below `announced`.
    fn is_waiting(&self, announced: u64) -> bool {
        let state = self.state.lock();
        state.forwards > 0 || state.below > announced
    }
}

#[must_use]
pub(crate) struct AwaitingAll<'a>(&'a Awaited);

impl Drop for AwaitingAll<'_> {
    fn drop(&mut self) {
        self.0.state.lock().forwards -= 1;
    }
}

/// Leaves out each message without entries that another message follows within `delay`.
pub(super) fn coalesced(
    requests: impl Stream<Item = Request> + Unpin,
    awaited: Arc<Awaited>,
    delay: Duration,
) -> impl Stream<Item = Request> + Unpin {
    let mut requests = requests.fuse();
    let mut coalescer = Coalescer {
        awaited,
        delay,
        held: None,
        passed_at: None,
        expects_entries: false,
        announced: 0,
    };
    poll_fn(move |context| {
        let request = ready!(coalescer.poll_next(&mut requests, context));
        if let Some(commit) = request.as_ref().and_then(|request| request.leader_commit) {
            coalescer.announced = commit.index + 1;
        }
        Poll::Ready(request)
    })
}

struct Coalescer {
    awaited: Arc<Awaited>,
    delay: Duration,
    /// The latest message without entries, and the timer of the first one that it has replaced.
    held: Option<(Request, Pin<Box<Sleep>>)>,
    /// When a message without entries was last sent without being held, if no entries have followed
    /// yet.
    passed_at: Option<Instant>,
    /// Whether entries followed in time after the last commit. If not, waiting for them would only
    /// delay the follower.
    expects_entries: bool,
    /// The follower has been told that the entries below this index are committed.
    announced: u64,
}

impl Coalescer {
    fn poll_next(
        &mut self,
        requests: &mut (impl Stream<Item = Request> + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<Option<Request>> {
        while let Poll::Ready(request) = requests.poll_next_unpin(context) {
            let Some(request) = request else {
                return Poll::Ready(self.release());
            };
            // A later message begins where the held one does, and its commit is at least as new.
            let timer = self.held.take().map(|(_, timer)| timer);
            if !request.entries.is_empty() {
                if let Some(passed_at) = self.passed_at.take() {
                    self.expects_entries = passed_at.elapsed() <= self.delay;
                }
                // Committing a membership change may close the stream, which would lose a held
                // message.
                let is_membership = |entry: &Entry| matches!(entry.payload, Payload::Membership(_));
                self.expects_entries &= !request.entries.iter().any(is_membership);
                return Poll::Ready(Some(request));
            }
            if !self.expects_entries {
                self.passed_at = Some(Instant::now());
                return Poll::Ready(Some(request));
            }
            let timer = timer.unwrap_or_else(|| Box::pin(sleep(self.delay)));
            self.held = Some((request, timer));
        }
        let Some((_, timer)) = &mut self.held else {
            return Poll::Pending;
        };
        // Registered before the check, so that a follower that begins to wait in between is not
        // missed.
        self.awaited.waker.register(context.waker());
        if !self.awaited.is_waiting(self.announced) {
            ready!(timer.poll_unpin(context));
            self.expects_entries = false;
        }
        Poll::Ready(self.release())
    }

    fn release(&mut self) -> Option<Request> {
        self.held.take().map(|(request, _)| request)
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::mpsc::{UnboundedSender, unbounded};
    use futures::stream::BoxStream;
    use kontiki_storage::{LogId, Vote};
    use openraft::entry::RaftEntry as _;

    use super::*;
    use crate::types;

    const FOR_EVER: Duration = Duration::from_secs(3600);

    struct Link {
        input: UnboundedSender<Request>,
        output: BoxStream<'static, Request>,
        awaited: Arc<Awaited>,
    }

    impl Link {
        /// A link on which entry 2 has followed the commit of entry 1.
        fn busy(delay: Duration) -> Self {
            let (input, requests) = unbounded();
            let awaited = Arc::<Awaited>::default();
            let mut link = Self {
                input,
                output: coalesced(requests, Arc::clone(&awaited), delay).boxed(),
                awaited,
            };
            link.send(None, 1);
            assert_eq!(link.received(), [(0, 1)], "the first commit is not held");
            link.send(Some(2), 1);
            assert_eq!(link.received(), [(1, 1)]);
            link
        }

        fn send(&self, entry: Option<u64>, commit: u64) {
            let log_id = |index| types::log_id(LogId { term: 1, index });
            let entry = entry.map(|index| Entry::new(log_id(index), Payload::Blank));
            let request = Request {
                vote: types::vote(Vote::default()),
                prev_log_id: None,
                entries: entry.into_iter().collect(),
                leader_commit: Some(log_id(commit)),
            };
            self.input.unbounded_send(request).unwrap();
        }

        /// The number of entries and the commit of each message that is ready.
        fn received(&mut self) -> Vec<(usize, u64)> {
            std::iter::from_fn(|| self.output.next().now_or_never().flatten())
                .map(|request| (request.entries.len(), request.leader_commit.unwrap().index))
                .collect()
        }
    }

    #[tokio::test]
    async fn commit_travels_with_the_next_entries() {
        let mut link = Link::busy(FOR_EVER);
        link.send(None, 2);
        assert!(link.received().is_empty());
        link.send(Some(3), 2);
        assert_eq!(link.received(), [(1, 2)]);
        link.send(None, 3);
        link.input.close_channel();
        assert_eq!(link.received(), [(0, 3)], "the end loses no commit");
    }

    #[tokio::test]
    async fn commit_is_sent_if_no_entries_follow() {
        let mut link = Link::busy(COMMIT_DELAY);
        link.send(None, 2);
        let request = link.output.next().await.unwrap();
        assert_eq!(request.leader_commit.unwrap().index, 2);
    }

    #[tokio::test]
    async fn waiting_follower_learns_of_the_commit_at_once() {
        let mut link = Link::busy(FOR_EVER);
        let awaited = Arc::clone(&link.awaited);
        link.send(None, 2);
        awaited.await_below(2);
        assert!(link.received().is_empty(), "it knows of entry 1 already");
        awaited.await_below(3);
        assert_eq!(link.received(), [(0, 2)]);

        let forward = awaited.await_all();
        link.send(None, 3);
        assert_eq!(link.received(), [(0, 3)]);
        drop(forward);
        link.send(None, 4);
        assert!(link.received().is_empty());
    }
}
