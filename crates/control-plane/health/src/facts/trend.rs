//! Estimates how fast a disk fills up, from samples of its free space.
//!
//! The recent past is split into segments, and the estimate is the rate of the slowest segment. A
//! burst such as an image pull therefore does not count as a trend, however large it is.

use std::collections::VecDeque;
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const SEGMENTS: u64 = 5;
/// Samples are at least this far apart, which bounds their number.
const SAMPLE_MS: u64 = 30_000;

struct Window {
    segment_ms: u64,
    /// How far into the future the growth rate of this window is extrapolated.
    horizon_ms: u64,
}

/// The short window finds a runaway writer within minutes. The long window detects slow growth, and
/// warns a day before the disk is full.
const WINDOWS: [Window; 2] = [
    Window { segment_ms: MINUTE_MS, horizon_ms: HOUR_MS },
    Window { segment_ms: 30 * MINUTE_MS, horizon_ms: 24 * HOUR_MS },
];
const RETENTION_MS: u64 = (SEGMENTS + 1) * WINDOWS[1].segment_ms;

/// Recent samples of a disk. Each sample has a time in milliseconds and the free bytes.
#[derive(Debug, Default)]
pub struct Trend(VecDeque<(u64, u64)>);

/// The steady growth of a disk's usage in each window, in bytes per hour.
#[derive(Debug, Clone, Copy, Default)]
pub struct Growth([Option<u64>; 2]);

impl Trend {
    /// Adds a sample, and returns the current growth. `now_ms` must come from a monotonic clock.
    pub fn record(&mut self, now_ms: u64, free_bytes: u64) -> Growth {
        if self.0.back().is_none_or(|(at_ms, _)| now_ms >= at_ms + SAMPLE_MS) {
            self.0.push_back((now_ms, free_bytes));
        }
        while self.0.front().is_some_and(|(at_ms, _)| at_ms + RETENTION_MS < now_ms) {
            self.0.pop_front();
        }
        Growth(WINDOWS.each_ref().map(|window| self.rate(window, (now_ms, free_bytes))))
    }

    /// Returns the bytes per hour of the window's slowest segment, or `None` unless the free space
    /// has shrunk in every segment.
    fn rate(&self, window: &Window, newest: (u64, u64)) -> Option<u64> {
        let mut end = newest;
        let mut slowest = u64::MAX;
        for n in 1..=SEGMENTS {
            let start_ms = newest.0.checked_sub(n * window.segment_ms)?;
            let n_earlier = self.0.partition_point(|(at_ms, _)| *at_ms <= start_ms);
            let start = self.0[n_earlier.checked_sub(1)?];
            let used_bytes = start.1.checked_sub(end.1)?;
            slowest = slowest.min(used_bytes.saturating_mul(HOUR_MS).checked_div(end.0 - start.0)?);
            end = start;
        }
        (slowest > 0).then_some(slowest)
    }
}

impl Growth {
    /// If `room_bytes` will be used up soon, returns the growth in bytes per hour and the time that
    /// is left.
    pub fn uses_up(self, room_bytes: u64) -> Option<(u64, Duration)> {
        self.0.into_iter().zip(&WINDOWS).find_map(|(rate, window)| {
            let left_ms = u128::from(room_bytes) * u128::from(HOUR_MS) / u128::from(rate?);
            let left_ms = u64::try_from(left_ms).ok().filter(|it| *it <= window.horizon_ms)?;
            Some((rate?, Duration::from_millis(left_ms)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Whether any forecast says that a disk of 100 GiB will be full soon. `used` returns the used
    /// bytes at a given second.
    fn warns(duration_s: u64, period_s: usize, used: impl Fn(u64) -> u64) -> bool {
        let mut trend = Trend::default();
        (0..=duration_s).step_by(period_s).any(|at_s| {
            let free = 100 * GIB - used(at_s);
            trend.record(at_s * 1000, free).uses_up(free).is_some()
        })
    }

    #[test]
    fn steady_growth_is_a_trend_if_it_soon_fills_the_disk() {
        assert!(warns(310, 10, |at_s| at_s * 2 * GIB / 60));
        assert!(!warns(290, 10, |at_s| at_s * 2 * GIB / 60), "the window is not complete");
        for period_s in [10, 780] {
            assert!(warns(4 * 3600, period_s, |at_s| at_s * 5 * GIB / 3600));
            assert!(!warns(4 * 3600, period_s, |at_s| at_s * GIB / 3600));
        }
    }

    #[test]
    fn burst_is_no_trend() {
        let pull = |at_s: u64| at_s.saturating_sub(3 * 3600).min(150) * GIB / 2;
        assert!(!warns(6 * 3600, 10, |at_s| pull(at_s) + at_s * 1000));
    }

    #[test]
    fn history_is_bounded() {
        let mut trend = Trend::default();
        for at_s in 0..24 * 3600 {
            trend.record(at_s * 1000, GIB);
        }
        assert_eq!(trend.0.len() as u64, RETENTION_MS / SAMPLE_MS);
    }
}
