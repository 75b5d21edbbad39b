//! Renders histograms as text bar charts, one below the other.

use std::fmt;

use crate::{Histogram, bucket};

/// The length of the longest bar, in characters.
const MAX_BAR_LEN: u64 = 50;

/// A list of named histograms.
#[derive(Debug, Clone, Default)]
pub struct AsciiChart {
    series: Vec<(String, Histogram)>,
}

impl AsciiChart {
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn add(mut self, name: impl Into<String>, histogram: Histogram) -> Self {
        self.series.push((name.into(), histogram));
        self
    }

    /// Returns the chart for printing. There is only one level of detail.
    pub fn detailed(&self) -> &Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, histogram) in &self.series {
            writeln!(f, "{name}: {} samples", histogram.total())?;
            let max_count = histogram.counts.iter().copied().max().unwrap_or_default();
            for (idx, count) in histogram.counts.iter().enumerate() {
                if *count > 0 {
                    let length =
                        u128::from(*count) * u128::from(MAX_BAR_LEN) / u128::from(max_count);
                    let bar = "█".repeat(length.max(1) as usize);
                    writeln!(f, "{:>20} {bar} {count}", bucket::values(idx).start())?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_lengths_are_proportional_to_counts() {
        let mut histogram = Histogram::new();
        histogram.record_n(3, 100);
        histogram.record_n(40, 50);
        histogram.record_n(5000, 1);
        let chart = AsciiChart::new().add("sizes", histogram).detailed().to_string();
        let bars: Vec<usize> = chart.lines().map(|line| line.matches('█').count()).collect();
        assert_eq!(bars, [0, 50, 25, 1]);
        assert!(chart.starts_with("sizes: 151 samples\n"));
    }
}
