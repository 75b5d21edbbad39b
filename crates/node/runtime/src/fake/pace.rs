//! How long a simulated engine takes for its work.

use std::time::Duration;

use kontiki_base::random::{Random as _, SeededRandom};

/// A pull takes as long as so many starts.
const PULL_STEPS: u32 = 10;

/// Times that vary like those of a real engine, and are the same for the same seed.
pub struct Pace {
    mean: Duration,
    random: SeededRandom,
}

impl Default for Pace {
    /// Everything happens at once.
    fn default() -> Self {
        Self::new(Duration::ZERO, 0)
    }
}

impl Pace {
    /// To start or end a container takes between 40% and 160% of `mean`.
    pub fn new(mean: Duration, seed: u64) -> Self {
        Self {
            mean,
            random: SeededRandom::new(seed),
        }
    }

    /// Whether everything happens at once.
    pub(super) fn is_instant(&self) -> bool {
        self.mean.is_zero()
    }

    /// Takes the time in which a container starts or ends.
    pub(super) async fn step(&self) {
        self.take(1).await;
    }

    /// Takes the time in which an image is pulled.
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
    use crate::fake::{Fake, once_ends};
    use crate::{ContainerSpec, Runtime as _};

    #[tokio::test(start_paused = true)]
    async fn an_engine_takes_the_same_time_for_the_same_seed() {
        let step = Duration::from_millis(100);
        let mut times = Vec::new();
        for seed in [1, 1, 2] {
            let engine = Fake::with_pace(SystemClock::shared(), once_ends, Pace::new(step, seed));
            let begun = Instant::now();
            assert!(engine.image("web").await.unwrap().is_none());
            engine.pull("web", None).await.unwrap();
            assert!(engine.image("web").await.unwrap().is_some());
            let pulled = begun.elapsed();
            assert!(pulled >= step * 4 && pulled <= step * 17, "{pulled:?}");
            let id = engine.create(&ContainerSpec::default()).await.unwrap();
            engine.start(&id).await.unwrap();
            engine.kill(&id, "SIGTERM").await.unwrap();
            assert!(!engine.inspect(&id).await.unwrap().run.is_running());
            times.push(begun.elapsed());
        }
        assert_eq!(times[0], times[1]);
        assert_ne!(times[0], times[2]);
    }
}
