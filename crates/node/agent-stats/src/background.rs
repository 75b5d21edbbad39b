//! Runs measurements in tasks that can outlast their scrape, so that the next scrape finds the
//! result cached.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use tokio::sync::Semaphore;
use tokio::time::timeout;

const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_MEASUREMENTS: usize = 16;

pub struct BackgroundMeasurements(Arc<Semaphore>);

impl Default for BackgroundMeasurements {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_MEASUREMENTS)))
    }
}

impl BackgroundMeasurements {
    /// The result of a measurement; `None` if it fails or takes longer than `max_wait`.
    pub async fn unless_slow<T: Send + 'static>(
        &self,
        max_wait: Duration,
        measure: impl Future<Output = kontiki_runtime::Result<T>> + Send + 'static,
    ) -> Option<T> {
        let run = async {
            let permit = Arc::clone(&self.0).acquire_owned().await.ok()?;
            let task = spawn(TaskKind::Request, async move {
                let _permit = permit;
                timeout(MEASUREMENT_TIMEOUT, measure).await
            });
            task.await.ok()?.ok()
        };
        let measured = timeout(max_wait, run).await.ok()??;
        measured.inspect_err(|error| tracing::debug!(%error, "failed to measure disk usage")).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_measurement_starts_while_too_many_hang() {
        let background = BackgroundMeasurements::default();
        let max_wait = Duration::from_secs(1);
        for _ in 0..MAX_MEASUREMENTS {
            assert_eq!(background.unless_slow::<u8>(max_wait, pending()).await, None);
        }
        assert_eq!(background.unless_slow(max_wait, ready(Ok(1))).await, None);
        assert_eq!(background.unless_slow(MEASUREMENT_TIMEOUT, ready(Ok(1))).await, Some(1));
    }
}
