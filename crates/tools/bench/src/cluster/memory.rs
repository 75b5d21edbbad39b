//! The resident memory of the replicas over time.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::report::Row;

/// Resident bytes by process name.
pub type Sample = BTreeMap<String, f64>;

/// Samples with their time in seconds, by process name.
#[derive(Default)]
pub struct Trend(BTreeMap<String, Vec<(f64, f64)>>);

pub fn growth(before: &Sample, after: &Sample) -> Sample {
    after
        .iter()
        .filter_map(|(name, bytes)| Some((name.clone(), bytes - before.get(name)?)))
        .collect()
}

impl Trend {
    pub fn record(&mut self, time: Duration, sample: Sample) {
        for (name, bytes) in sample {
            self.0.entry(name).or_default().push((time.as_secs_f64(), bytes));
        }
    }

    /// The last and the largest sample of each process, and its growth in the last third of the
    /// time.
    pub fn rows(&self) -> Vec<(String, Row)> {
        let row = |points: &[(f64, f64)]| {
            let sizes = points.iter().map(|(_, bytes)| *bytes);
            let last_third = &points[points.len() * 2 / 3..];
            vec![
                ("residentBytes", sizes.clone().next_back().unwrap_or_default()),
                ("peakBytes", sizes.fold(0.0, f64::max)),
                ("lateGrowthBytesPerMinute", 60.0 * slope(last_third)),
            ]
        };
        self.0.iter().map(|(name, points)| (name.clone(), row(points))).collect()
    }
}

/// The slope of the least-squares line. The difference of just two samples would mostly reflect
/// when RocksDB has flushed.
fn slope(points: &[(f64, f64)]) -> f64 {
    let mean_x = points.iter().map(|(x, _)| x).sum::<f64>() / points.len() as f64;
    let variance: f64 = points.iter().map(|(x, _)| (x - mean_x).powi(2)).sum();
    let covariance: f64 = points.iter().map(|(x, y)| (x - mean_x) * y).sum();
    if variance > 0.0 { covariance / variance } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_that_of_the_last_third() {
        let mut trend = Trend::default();
        for (second, bytes) in (0..).zip([10, 900, 50, 50, 50, 50, 100, 102, 104]) {
            let sample = Sample::from([("server-1".to_owned(), f64::from(bytes))]);
            trend.record(Duration::from_secs(second), sample);
        }
        let values: Vec<f64> = trend.rows()[0].1.iter().map(|(_, value)| *value).collect();
        assert_eq!(values, [104.0, 900.0, 120.0]);
        assert_eq!(slope(&[(1.0, 5.0)]), 0.0);
    }
}
