//! Limits how often a message is logged.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub struct Throttle {
    interval: Duration,
    state: Mutex<State>,
}

struct State {
    last: Option<Instant>,
    n_suppressed: u64,
}

impl Throttle {
    pub const fn new(interval: Duration) -> Self {
        Self { interval, state: Mutex::new(State { last: None, n_suppressed: 0 }) }
    }

    /// If a message may be logged now, returns how many have been suppressed since the last one.
    pub fn admit(&self) -> Option<u64> {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.last.is_some_and(|last| now < last + self.interval) {
            state.n_suppressed += 1;
            return None;
        }
        state.last = Some(now);
        Some(std::mem::take(&mut state.n_suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suppressed_messages_are_counted() {
        let throttle = Throttle::new(Duration::from_secs(10));
        assert_eq!([throttle.admit(), throttle.admit(), throttle.admit()], [Some(0), None, None]);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!([throttle.admit(), throttle.admit()], [Some(2), None]);
    }
}
