//! Retries a write that failed because another request changed the object first.
//!
//! A client that sends no `resourceVersion` does not expect a conflict, however many other clients
//! write the same object. If all failed writes were retried at once, only one would succeed each
//! time, and every failure would add an entry to the Raft log. So on each replica, the failed
//! writes to an object wait in a queue. Only the first write in the queue competes with the writes
//! of other replicas.
//!
//! That race is not fair. The leader's writes reach the log sooner than a follower's, so one busy
//! client of the leader would win every time. A write that has made another fail therefore pauses
//! before it responds.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kontiki_base::status::{Reason, Status};
use kontiki_state::{Key, Revision};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use crate::request::{Context, Target};
use crate::server::ApiServer;

/// How long a write is retried. REST and gRPC end a request after the same time, or sooner if its
/// client asks for that.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Every failed attempt adds an entry to the Raft log. After this many, a write therefore waits for
/// `MAX_PAUSE` before each further attempt.
const FAST_RETRIES: u32 = 1_000;
/// The pause of a winning write is at most this many times the duration of its attempt. A follower
/// needs about three times as long to notice its loss, catch up, and propose again.
const PAUSE_FACTOR: u32 = 4;
/// The longest pause of a write.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// The queues of waiting writes, one for each object. Flow control limits the length of the queues.
#[derive(Default)]
pub(crate) struct WriteQueues(parking_lot::Mutex<BTreeMap<Key, Weak<Mutex<()>>>>);

impl WriteQueues {
    fn queue(&self, key: Key) -> Arc<Mutex<()>> {
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get(&key).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::default();
        queues.insert(key, Arc::downgrade(&queue));
        queue
    }
}

/// The state of one write across its attempts. Dropping it lets the next write of the queue run.
pub(crate) struct Contention {
    started: Instant,
    attempt_started: Instant,
    n_lost_races: u32,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Contention {
    /// Call this before the first attempt.
    pub(crate) fn new() -> Self {
        let started = Instant::now();
        Self { started, attempt_started: started, n_lost_races: 0, turn: None }
    }

    /// Waits until it is this write's turn, and until this replica has applied the competing write
    /// that succeeded.
    pub(crate) async fn wait_to_retry(
        &mut self,
        server: &ApiServer,
        context: &Context,
        target: &Target,
    ) -> Result<(), Status> {
        if self.turn.is_none() {
            let resource = target.kind.resource().clone();
            let key = Key::new(resource, target.namespace.as_str(), target.name.as_str());
            self.turn = Some(server.0.write_queues.queue(key).lock_owned().await);
        }
        self.wait_for_winner(server, context).await
    }

    /// Like `wait_to_retry`, without the queue. This suits a create, which competes for an address
    /// or a quota and not for its own object.
    pub(crate) async fn wait_for_winner(
        &mut self,
        server: &ApiServer,
        context: &Context,
    ) -> Result<(), Status> {
        self.n_lost_races += 1;
        if self.started.elapsed() >= RETRY_TIMEOUT {
            let message = format!(
                "Timeout: the write did not succeed within {} s, because other requests kept \
                 changing the object or its quota. Try again, or write less often.",
                RETRY_TIMEOUT.as_secs()
            );
            return Err(Status::new(Reason::Timeout, message));
        }
        if self.n_lost_races > FAST_RETRIES {
            tokio::time::sleep(MAX_PAUSE).await;
        }
        server.read_barrier(context).await?;
        self.attempt_started = Instant::now();
        Ok(())
    }

    /// Ends a successful write. If other writes have failed on one of its keys since `revision`,
    /// this pauses for a random time, so that they get a chance. The queue waits meanwhile.
    pub(crate) async fn yield_to_losers(
        self,
        server: &ApiServer,
        keys: &[Key],
        revision: Revision,
    ) {
        if keys.iter().any(|key| server.store().has_conflict_since(key, revision)) {
            let limit = (PAUSE_FACTOR * self.attempt_started.elapsed()).min(MAX_PAUSE);
            let pause_us = server.options().random.below(limit.as_micros() as u64 + 1);
            tokio::time::sleep(Duration::from_micros(pause_us)).await;
        }
    }
}
