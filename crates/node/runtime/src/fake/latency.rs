//! How long a simulated engine takes for its work.

use std::time::Duration;

use kontiki_base::random::{Random as _, SeededRandom};

/// A pull takes as long as this many starts.
const PULL_STEPS: u32 = 10;

/// Random latencies like those of a real engine, which are reproducible from a seed.
pub struct Latency {
    mean: Duration,
    random: SeededRandom,
}

impl Default for Latency {
    fn default() -> Self {
        Self::new(Duration::ZERO, 0)
    }
}

impl Latency {
    /// Starting or stopping a container takes between 40% and 160% of `mean`.
    pub fn new(mean: Duration, seed: u64) -> Self {
        Self { mean, random: SeededRandom::new(seed) }
    }

    pub(super) fn is_instant(&self) -> bool {
        self.mean.is_zero()
    }

    /// Sleeps as long as it takes to start or stop a container.
    pub(super) async fn step(&self) {
        self.take(1).await;
    }

    pub(super) async fn pull(&self) {
        self.take(PULL_STEPS).await;
    }

    async fn take(&self, n_steps: u32) {
        if !self.is_instant() {
            let percent = 40 + self.random.below(121) as u32;
            tokio::time::sleep(self.mean * n_steps * percent / 100).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::SystemClock;
    use tokio::time::Instant;

    use super::*;
    use crate::fake::{Fake, exit_if_once};
    use crate::{ContainerSpec, Runtime as _};

    #[tokio::test(start_paused = true)]
    async fn latency_is_reproducible_from_the_seed() {
        let step = Duration::from_millis(100);
        let mut times = Vec::new();
        for seed in [1, 1, 2] {
            let engine =
                Fake::with_pace(SystemClock::shared(), exit_if_once, Latency::new(step, seed));
            let begun = Instant::now();
            assert!(engine.image("web").await.unwrap().is_none());
            engine.pull("web", None).await.unwrap();
            assert!(engine.image("web").await.unwrap().is_some());
            let pulled = begun.elapsed();
            assert!(pulled >= step * 4 && pulled <= step * 17, "{pulled:?}");
            let id = engine.create(&ContainerSpec::default()).await.unwrap();
            engine.start(&id).await.unwrap();
            engine.kill(&id, "SIGTERM").await.unwrap();
            assert!(!engine.inspect(&id).await.unwrap().state.is_running());
            times.push(begun.elapsed());
        }
        assert_eq!(times[0], times[1]);
        assert_ne!(times[0], times[2]);
    }
}
