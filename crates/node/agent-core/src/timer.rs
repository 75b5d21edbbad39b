//! Records durations in histograms.

use std::sync::Arc;

use kontiki_base::metrics::Histogram;
use tokio::time::Instant;

/// Measures the time from its creation until it is dropped, and records that time in a histogram.
#[must_use]
pub struct Timer(Arc<Histogram>, Instant);

impl Timer {
    pub fn start(histogram: Arc<Histogram>) -> Self {
        Self(histogram, Instant::now())
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.observe(self.1.elapsed());
    }
}
