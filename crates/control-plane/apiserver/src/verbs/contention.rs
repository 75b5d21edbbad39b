//! Retries a write that failed because another request changed the object first.
//!
//! A client that sends no `resourceVersion` does not expect a conflict, however many other clients
//! write the same object. If all failed writes were retried at once, only one would succeed each
//! time, and every failure would add an entry to the Raft log. So on each replica, the failed
//! writes to an object wait in a queue. Only the first write in the queue competes with the writes
//! of other replicas.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kontiki_base::retry::{Attempts, Policy};
use kontiki_base::status::{Reason, Status};
use kontiki_state::Key;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::request::{Context, Target};
use crate::server::ApiServer;

/// How many times one write may fail because of a competing write. The client's request usually
/// times out before this limit is reached.
const MAX_LOST_RACES: u32 = 1_000;
/// The longest pause of a write that has reached the front of its queue.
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
    started: Duration,
    lost_races: Attempts,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Contention {
    /// Call this before the first attempt.
    pub(crate) fn new(server: &ApiServer) -> Self {
        Self {
            started: server.options().clock.monotonic(),
            lost_races: Policy::attempts(MAX_LOST_RACES).start(),
            turn: None,
        }
    }

    /// Waits until it is this write's turn, and until this replica has applied the competing write
    /// that succeeded.
    pub(crate) async fn wait_to_retry(
        &mut self,
        server: &ApiServer,
        context: &Context,
        target: &Target,
    ) -> Result<(), Status> {
        let resource = target.kind.resource().clone();
        let key = Key::new(resource, target.namespace.as_str(), target.name.as_str());
        if !self.lost_races.next().await {
            let message = format!(
                "Timeout: {key} was changed by other requests during each of {MAX_LOST_RACES} \
                 attempts to write it. Try again, or write it less often."
            );
            return Err(Status::new(Reason::Timeout, message));
        }
        if self.turn.is_none() {
            let options = server.options();
            let attempt = options.clock.monotonic().saturating_sub(self.started);
            let queue = server.0.write_queues.queue(key);
            let has_predecessor = Arc::strong_count(&queue) > 1;
            self.turn = Some(queue.lock_owned().await);
            // The leader's writes reach the log sooner than a follower's, so a queue on the leader
            // would win every race. A random pause of up to twice the duration of an attempt gives
            // the other replicas a chance.
            if has_predecessor {
                let limit = (2 * attempt).min(MAX_PAUSE).as_micros() as u64;
                tokio::time::sleep(Duration::from_micros(options.random.below(limit + 1))).await;
            }
        }
        server.read_barrier(context).await
    }
}
