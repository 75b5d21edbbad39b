//! Limits how many sessions are opened at once. Thousands of agents reconnect together after the
//! loss of a replica, and if all were served concurrently, all would time out.
//!
//! Queued agents wait without a timeout, because they would only retry. So a replica that cannot
//! serve them must reject them.

use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;
use tonic::{Code, Status};

const MAX_CONCURRENT_OPENS: usize = 256;
/// The time limit for opening one session, which takes two quorum round trips.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct SessionAdmissionQueue {
    permits: Semaphore,
    /// Notified when an opening session finds this replica unavailable.
    unavailable: Notify,
}

impl SessionAdmissionQueue {
    pub(crate) fn new() -> Self {
        Self { permits: Semaphore::new(MAX_CONCURRENT_OPENS), unavailable: Notify::new() }
    }

    /// Runs `opening` once a permit is free. If it fails with `Unavailable`, all queued agents are
    /// sent to another replica.
    pub(crate) async fn run<T>(
        &self,
        opening: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let _permit = tokio::select! {
            biased;
            () = self.unavailable.notified() => {
                return Err(Status::unavailable("this replica cannot open sessions now"));
            }
            permit = self.permits.acquire() => permit,
        };
        timeout(OPEN_TIMEOUT, opening)
            .await
            .unwrap_or_else(|_| Err(Status::unavailable("timed out waiting for a quorum")))
            .inspect_err(|status| {
                if status.code() == Code::Unavailable {
                    self.unavailable.notify_waiters();
                }
            })
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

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
        let opened = join_all((0..4 * limit).map(|idx| queue.run(opening(idx)))).await;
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
            assert_eq!(opened.unwrap_err().code(), Code::Unavailable);
        }
        assert_eq!(start.elapsed(), OPEN_TIMEOUT);
    }
}
