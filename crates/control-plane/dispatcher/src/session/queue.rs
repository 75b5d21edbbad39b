//! Limits how many sessions are opened, and receive their complete assignment, at once. Thousands
//! of agents reconnect together after the loss of a replica, and if all were served concurrently,
//! all would time out.
//!
//! Queued agents wait without a timeout, because they would only retry. So a replica that cannot
//! serve them must reject them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

pub(crate) const MAX_CONCURRENT_OPENS: usize = 256;
/// The time limit for opening one session, which takes two quorum round trips.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an open session keeps its permit while it sends its complete assignment. After that it
/// continues without one, so that slow or stuck agents cannot block the queue.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct SessionAdmissionQueue {
    permits: Arc<Semaphore>,
    /// Notified when an opening session finds this replica unavailable.
    unavailable: Notify,
}

/// The place of an open session among the admitted ones. Dropping it admits the next session.
pub(crate) struct Permit {
    _permit: OwnedSemaphorePermit,
    /// When the session must drop the permit, even if its agent still lacks data.
    pub(crate) deadline: Instant,
}

impl SessionAdmissionQueue {
    pub(crate) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_CONCURRENT_OPENS)), unavailable: Notify::new() }
    }

    /// Whether a further session would have to wait.
    pub(crate) fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Runs `opening` once a permit is free, and returns its result with the permit. If it fails
    /// with `Unavailable`, all queued agents are sent to another replica.
    pub(crate) async fn run<T>(
        &self,
        opening: impl Future<Output = Result<T, Status>>,
    ) -> Result<(T, Permit), Status> {
        let permit = tokio::select! {
            biased;
            () = self.unavailable.notified() => {
                return Err(Status::unavailable("this replica cannot open sessions now"));
            }
            permit = Arc::clone(&self.permits).acquire_owned() => {
                permit.expect("the semaphore is never closed")
            }
        };
        let opened = timeout(OPEN_TIMEOUT, opening)
            .await
            .unwrap_or_else(|_| Err(Status::unavailable("timed out waiting for a quorum")))
            .inspect_err(|status| {
                if status.code() == Code::Unavailable {
                    self.unavailable.notify_waiters();
                }
            })?;
        Ok((opened, Permit { _permit: permit, deadline: Instant::now() + SYNC_TIMEOUT }))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::TryFutureExt as _;
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn queue_limits_concurrency_and_isolates_failures() {
        let queue = SessionAdmissionQueue::new();
        let start = Instant::now();
        let step = OPEN_TIMEOUT / 2;
        let opening = |idx: usize| async move {
            sleep(step).await;
            match idx {
                0 => Err(Status::invalid_argument("no node")),
                _ => Ok(start.elapsed()),
            }
        };
        let limit = MAX_CONCURRENT_OPENS;
        let run = |idx| queue.run(opening(idx)).map_ok(|(time, _permit)| time);
        let opened = join_all((0..4 * limit).map(run)).await;
        let times: Vec<Duration> = opened.into_iter().flatten().collect();
        let n_opened = |n_steps: u32| times.iter().filter(|it| **it == n_steps * step).count();
        assert_eq!([1, 2, 3, 4].map(n_opened), [limit - 1, limit, limit, limit]);
    }

    #[tokio::test(start_paused = true)]
    async fn whole_queue_is_rejected_after_one_timeout() {
        let queue = SessionAdmissionQueue::new();
        let start = Instant::now();
        let openings = (0..4 * MAX_CONCURRENT_OPENS).map(|_| queue.run(pending::<Result<(), _>>()));
        for opened in join_all(openings).await {
            assert_eq!(opened.err().unwrap().code(), Code::Unavailable);
        }
        assert_eq!(start.elapsed(), OPEN_TIMEOUT);
    }
}
