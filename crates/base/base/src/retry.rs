//! Repeats an operation until it succeeds or its [`Policy`] is exhausted.
//!
//! - [`retry`] repeats an operation that fails with a transient error.
//! - [`retry_per_error`] does the same if the time limit and the delay depend on the error.
//! - [`poll_until`] repeats a check until it has a result.
//! - [`Policy::start`] drives a `while` loop. Use it if the attempts share mutable state.
//!
//! A task that reconnects for as long as the process lives has no policy, because it never gives
//! up. It uses a [`Backoff`] directly.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::backoff::Backoff;
use crate::random::SystemRandom;

/// How many attempts are made, and how long to wait between them. Every policy has a limit.
#[derive(Debug, Clone)]
pub struct Policy {
    limit: Limit,
    delay: Delay,
}

#[derive(Debug, Clone, Copy)]
enum Limit {
    Attempts(u32),
    Time(Duration),
}

#[derive(Debug, Clone)]
enum Delay {
    None,
    Fixed(Duration),
    Growing(Backoff),
}

impl Policy {
    /// Makes at most `max_attempts` attempts, including the first one.
    pub const fn attempts(max_attempts: u32) -> Self {
        Self { limit: Limit::Attempts(max_attempts), delay: Delay::None }
    }

    /// Waits for `interval` between attempts. Once `timeout` has passed, the next failure ends
    /// the retries. The timeout does not interrupt a running attempt.
    pub const fn within(timeout: Duration, interval: Duration) -> Self {
        Self { limit: Limit::Time(timeout), delay: Delay::Fixed(interval) }
    }

    /// Waits for `delay` between attempts.
    pub const fn with_delay(self, delay: Duration) -> Self {
        Self { limit: self.limit, delay: Delay::Fixed(delay) }
    }

    /// Waits for a growing delay between attempts.
    pub const fn with_backoff(self, backoff: Backoff) -> Self {
        Self { limit: self.limit, delay: Delay::Growing(backoff) }
    }

    /// Starts counting attempts and time.
    ///
    /// ```text
    /// let mut attempts = POLICY.start();
    /// while attempts.next().await {
    ///     // Return on success.
    /// }
    /// // The policy is exhausted.
    /// ```
    pub fn start(self) -> Attempts {
        Attempts { policy: self, started: Instant::now(), count: 0 }
    }
}

/// The attempts of one operation.
#[derive(Debug)]
pub struct Attempts {
    policy: Policy,
    started: Instant,
    count: u32,
}

impl Attempts {
    /// Waits until the next attempt is due. Returns false if the policy allows no further attempt.
    /// The first attempt is always allowed, and is due at once.
    pub async fn next(&mut self) -> bool {
        if self.count > 0 {
            if self.is_last() {
                return false;
            }
            match &mut self.policy.delay {
                Delay::None => {}
                Delay::Fixed(delay) => sleep(*delay).await,
                Delay::Growing(backoff) => sleep(backoff.next_delay(&SystemRandom)).await,
            }
        }
        self.count = self.count.saturating_add(1);
        true
    }

    /// Whether the policy allows no attempt after the current one.
    pub fn is_last(&self) -> bool {
        match self.policy.limit {
            Limit::Attempts(max_attempts) => self.count >= max_attempts,
            Limit::Time(timeout) => self.started.elapsed() >= timeout,
        }
    }

    /// The number of attempts so far, including the current one.
    pub fn count(&self) -> u32 {
        self.count
    }
}

/// Repeats `operation` while it fails with an error that `is_transient` accepts. Returns the last
/// error if the policy is exhausted.
pub async fn retry<T, E, F>(
    policy: Policy,
    is_transient: impl Fn(&E) -> bool,
    mut operation: impl FnMut() -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut attempts = policy.start();
    attempts.next().await;
    loop {
        let error = match operation().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if !is_transient(&error) || !attempts.next().await {
            return Err(error);
        }
    }
}

/// The period in which the next attempt may start after a particular error.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    /// The shortest delay before the next attempt, for example from a `Retry-After` header.
    pub min_delay: Duration,
    /// The latest time at which the next attempt may start, counted from the first attempt.
    pub timeout: Duration,
}

/// Repeats `operation` while `classify` returns a window for its error, and the next delay of
/// `backoff` fits into that window. Otherwise returns the error at once.
///
/// `on_retry` runs before each delay. It gets the error, and the time at which the next attempt
/// will start, counted from the first attempt.
pub async fn retry_per_error<T, E, F>(
    mut backoff: Backoff,
    classify: impl Fn(&E) -> Option<Window>,
    mut on_retry: impl FnMut(&E, Duration),
    mut operation: impl FnMut() -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let started = Instant::now();
    loop {
        let error = match operation().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let Some(window) = classify(&error) else {
            return Err(error);
        };
        let delay = backoff.next_delay(&SystemRandom).max(window.min_delay);
        let next_start = started.elapsed().saturating_add(delay);
        if next_start > window.timeout {
            return Err(error);
        }
        on_retry(&error, next_start);
        sleep(delay).await;
    }
}

/// Repeats `check` until it returns a value or an error. Returns `None` if the policy is exhausted.
pub async fn poll_until<T, E, F>(
    policy: Policy,
    mut check: impl FnMut() -> F,
) -> Result<Option<T>, E>
where
    F: Future<Output = Result<Option<T>, E>>,
{
    let mut attempts = policy.start();
    while attempts.next().await {
        if let Some(value) = check().await? {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Retries an operation that succeeds at attempt number `succeeds_at`. Every other attempt
    /// returns its number as the error. Errors up to `last_transient` count as transient.
    async fn retry_counting(
        policy: Policy,
        succeeds_at: u32,
        last_transient: u32,
    ) -> Result<u32, u32> {
        let count = Cell::new(0);
        let operation = || async {
            count.set(count.get() + 1);
            if count.get() == succeeds_at { Ok(count.get()) } else { Err(count.get()) }
        };
        retry(policy, |error| *error <= last_transient, operation).await
    }

    #[tokio::test(start_paused = true)]
    async fn retry_ends_with_success_a_permanent_error_or_the_last_error() {
        assert_eq!(retry_counting(Policy::attempts(3), 3, 9).await, Ok(3));
        assert_eq!(retry_counting(Policy::attempts(3), 3, 1).await, Err(2));
        assert_eq!(retry_counting(Policy::attempts(3), 4, 9).await, Err(3));
        assert_eq!(retry_counting(Policy::within(SECOND * 4, SECOND), 9, 9).await, Err(5));
    }

    #[tokio::test(start_paused = true)]
    async fn there_is_no_delay_before_the_first_attempt_or_after_the_last() {
        let simulated_start = Instant::now();
        let policy = Policy::attempts(3).with_delay(SECOND);
        assert_eq!(retry_counting(policy, 9, 9).await, Err(3));
        assert_eq!(simulated_start.elapsed(), SECOND * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn poll_until_tells_a_value_from_an_error_and_from_exhaustion() {
        let poll = async |results: &[Result<Option<u8>, &'static str>]| {
            let mut results = results.iter().copied();
            let check = || std::future::ready(results.next().unwrap());
            poll_until(Policy::attempts(2), check).await
        };
        assert_eq!(poll(&[Ok(None), Ok(Some(7))]).await, Ok(Some(7)));
        assert_eq!(poll(&[Err("broken")]).await, Err("broken"));
        assert_eq!(poll(&[Ok(None), Ok(None)]).await, Ok(None));
    }
}
