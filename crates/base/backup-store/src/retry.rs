//! Retries an operation while the storage that holds the backups is down or throttles requests.

use std::time::Duration;

use anyhow::{Error, Result};
use kontiki_base::backoff::Backoff;
use kontiki_base::retry::{Window, retry_per_error};

/// How long to keep retrying during an outage, counted from the first attempt.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long to keep retrying if the error is probably caused by a mistake in the configuration.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(3);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(15));

/// How long an operation is retried after an error.
pub(crate) enum Retry {
    Never,
    Briefly,
    /// Retry until `OUTAGE_TIMEOUT`. The value is the minimum delay before the next attempt, which
    /// the storage has asked for.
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

    /// Retries an operation that fails for the first `outage_s` seconds. Returns whether it finally
    /// succeeded, and the number of attempts.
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
