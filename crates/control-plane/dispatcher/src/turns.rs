//! The turns in which sessions are opened. If thousands of agents come at once, as after the loss of a replica, they wait in line.
//! Served together, all of them would take so long that none gets through.
//!
//! Agents wait patiently for their turn, because they would only come again. So a replica that cannot serve them has to say so.

use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;
use tonic::{Code, Status};

/// Sessions that are opened at the same time.
const TURNS: usize = 256;
/// The longest turn. It needs a quorum twice.
const TURN_TIMEOUT: Duration = Duration::from_secs(15);

/// The line of one replica.
pub(crate) struct Turns {
    free: Semaphore,
    /// A turn has found this replica unavailable.
    unavailable: Notify,
}

impl Turns {
    pub(crate) fn new() -> Self {
        Self {
            free: Semaphore::new(TURNS),
            unavailable: Notify::new(),
        }
    }

    /// Runs `opening` in its turn. If it finds this replica unavailable, all that wait are sent away too, to find another.
    pub(crate) async fn take<T>(
        &self,
        opening: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let _turn = tokio::select! {
            biased;
            () = self.unavailable.notified() => {
                return Err(Status::unavailable("this replica cannot open sessions now"));
            }
            turn = self.free.acquire() => turn,
        };
        let opened = timeout(TURN_TIMEOUT, opening).await;
        let opened = opened.unwrap_or_else(|_| Err(Status::unavailable("no quorum answers")));
        opened.inspect_err(|status| {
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
    async fn a_long_line_is_served_in_turn_and_a_refusal_concerns_nobody_else() {
        let (turns, begun) = (Turns::new(), Instant::now());
        let step = TURN_TIMEOUT / 2;
        let opening = |idx: usize| async move {
            sleep(step).await;
            match idx {
                0 => Err(Status::invalid_argument("no node")),
                _ => Ok(begun.elapsed()),
            }
        };
        let opened = join_all((0..4 * TURNS).map(|idx| turns.take(opening(idx)))).await;
        let times: Vec<Duration> = opened.into_iter().flatten().collect();
        let n_opened = |n_steps: u32| times.iter().filter(|it| **it == n_steps * step).count();
        assert_eq!([1, 2, 3, 4].map(n_opened), [TURNS - 1, TURNS, TURNS, TURNS]);
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_quorum_the_whole_line_is_sent_away_after_one_turn() {
        let (turns, begun) = (Turns::new(), Instant::now());
        let openings = (0..4 * TURNS).map(|_| turns.take(pending::<Result<(), Status>>()));
        for opened in join_all(openings).await {
            assert_eq!(opened.unwrap_err().code(), Code::Unavailable);
        }
        assert_eq!(begun.elapsed(), TURN_TIMEOUT);
    }
}
