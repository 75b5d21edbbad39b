//! Repeats an operation while the destination is throttling or down.

use std::time::Duration;

use anyhow::{Error, Result};
use kontiki_base::backoff::Backoff;
use kontiki_base::retry::{Window, retry_per_error};

/// How long an outage is retried. No attempt starts later than this after the first one.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long an error is retried that is probably a mistake in the configuration.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(15));

/// How long an operation is retried after an error.
pub(crate) enum Retry {
    Never,
    Briefly,
    /// Retry until `OUTAGE_TIMEOUT`, and wait at least this long first, as the destination has
    /// asked.
    After(Duration),
}

pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(
    classify: impl Fn(&Error) -> Retry,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let window = |error: &Error| match classify(error) {
        Retry::Never => None,
        Retry::Briefly => Some(Window { min_delay: Duration::ZERO, timeout: BRIEF_TIMEOUT }),
        Retry::After(min_delay) => Some(Window { min_delay, timeout: OUTAGE_TIMEOUT }),
    };
    let mut has_warned = false;
    let warn_once = |error: &Error, waited: Duration| {
        if waited > BRIEF_TIMEOUT && !has_warned {
            has_warned = true;
            tracing::warn!("waiting for the destination of backups: {error:#}");
        }
    };
    retry_per_error(BACKOFF, window, warn_once, attempt).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::Instant;

    use super::*;

    /// Whether an operation outlasts an outage, and how many attempts it makes.
    async fn outlasts(outage_s: u64, policy: fn() -> Retry) -> (bool, u32) {
        let start = Instant::now();
        let n_attempts = Cell::new(0);
        let attempt = || async {
            n_attempts.set(n_attempts.get() + 1);
            anyhow::ensure!(start.elapsed().as_secs() >= outage_s, "down");
            Ok(())
        };
        (retry(|_| policy(), attempt).await.is_ok(), n_attempts.get())
    }

    #[tokio::test(start_paused = true)]
    async fn retries_last_ten_minutes_and_wait_as_long_as_the_server_asks() {
        assert!(outlasts(570, || Retry::After(Duration::ZERO)).await.0);
        assert!(!outlasts(610, || Retry::After(Duration::ZERO)).await.0);
        assert_eq!(outlasts(300, || Retry::After(Duration::from_secs(100))).await, (true, 4));
        assert_eq!(outlasts(1, || Retry::After(Duration::MAX)).await, (false, 1));
        assert_eq!(outlasts(1, || Retry::Never).await, (false, 1));
        assert!(outlasts(1, || Retry::Briefly).await.0 && !outlasts(5, || Retry::Briefly).await.0);
    }
}
