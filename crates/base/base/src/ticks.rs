//! Timers for the periodic checks of a replica.
//!
//! Waking a thread costs an idle process more than most checks do. So all periods are counted from
//! one origin, and checks whose periods divide each other share their wake-ups.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Waits for the next multiple of `period`, so for at most that long.
pub async fn next(period: Duration) {
    sleep_until(next_after(*ORIGIN, Instant::now(), period)).await;
}

fn next_after(origin: Instant, now: Instant, period: Duration) -> Instant {
    let into_period_ns = now.duration_since(origin).as_nanos() % period.as_nanos();
    now + period - Duration::from_nanos(into_period_ns as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_fall_on_later_multiples_of_their_period() {
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        for (now_ms, period_s, tick_ms) in
            [(0, 1, 1000), (1, 1, 1000), (999, 1, 1000), (1000, 1, 2000), (1500, 2, 2000)]
        {
            assert_eq!(next_after(origin, at(now_ms), Duration::from_secs(period_s)), at(tick_ms));
        }
    }
}
