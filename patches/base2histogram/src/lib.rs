//! A replacement for the part of the `base2histogram` crate that openraft uses, without 22 MiB of
//! tables in every process.
//!
//! openraft only uses histograms to report its batch sizes, never to make decisions. On first use,
//! the published crate fills lookup tables for sixteen resolutions, of which one is needed (see
//! `docs/design/dependencies.md`). This crate computes a bucket from the value's bits instead.
//!
//! Sample counts per bucket are exact. A percentile is estimated within its bucket, and never falls
//! outside of it. Sliding windows and other resolutions are not supported.

mod bucket;
mod chart;
mod percentile;

use std::marker::PhantomData;

use bucket::BUCKETS;
pub use chart::AsciiChart;
pub use percentile::PercentileStats;

/// Counts samples in logarithmic buckets. `T` is the published crate's per-window metadata, and is
/// unused here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Box<[u64]>,
    total: u64,
    window: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Self { counts: vec![0; BUCKETS].into_boxed_slice(), total: 0, window: PhantomData }
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records a value `count` times.
    pub fn record_n(&mut self, value: u64, count: u64) {
        let bucket = &mut self.counts[bucket::index(value)];
        *bucket = bucket.saturating_add(count);
        self.total = self.total.saturating_add(count);
    }

    /// The number of recorded samples.
    pub fn total(&self) -> u64 {
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sample_is_counted_once_and_in_its_bucket() {
        let mut histogram = Histogram::<()>::new();
        histogram.record(5);
        histogram.record_n(21, 3);
        histogram.record(u64::MAX);
        assert_eq!(histogram.total(), 5);
        assert_eq!(histogram.counts.iter().sum::<u64>(), 5);
        assert_eq!(histogram.counts[bucket::index(21)], 3);
        assert_eq!(histogram.counts[BUCKETS - 1], 1);
    }

    #[test]
    fn counts_saturate_instead_of_wrapping() {
        let mut histogram = Histogram::<()>::new();
        histogram.record_n(7, u64::MAX);
        histogram.record(7);
        assert_eq!(histogram.total(), u64::MAX);
        assert_eq!(histogram.counts[7], u64::MAX);
    }

    #[test]
    fn equal_samples_make_equal_histograms() {
        let (mut one, mut other) = (Histogram::<()>::new(), Histogram::<()>::default());
        assert_eq!(one, other);
        one.record_n(9, 2);
        other.record(9);
        assert_ne!(one, other);
        other.record(9);
        assert_eq!(one, other);
    }
}
