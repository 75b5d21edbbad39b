//! Notices that a pull has stalled. CRI reports no progress, so containerd's activity is sampled.

use std::time::Duration;

/// The samples per timeout.
const SAMPLES: u32 = 4;

/// Completes once `sample` has returned the same value for `timeout`.
pub(super) async fn stalled<T: PartialEq, F: Future<Output = T>>(
    timeout: Duration,
    mut sample: impl FnMut() -> F,
) {
    let mut last = None;
    let mut n_unchanged = 0;
    while n_unchanged < SAMPLES {
        tokio::time::sleep(timeout / SAMPLES).await;
        let current = Some(sample().await);
        n_unchanged = if current == last { n_unchanged + 1 } else { 0 };
        last = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_pull_is_given_up_only_after_its_last_progress() {
        let mut n_samples = 0;
        let bytes = || {
            n_samples += 1;
            std::future::ready((n_samples / SAMPLES).min(100))
        };
        stalled(Duration::from_secs(60), bytes).await;
        assert_eq!(n_samples, 101 * SAMPLES);
    }
}
