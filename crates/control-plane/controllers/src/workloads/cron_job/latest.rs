//! Computes the latest scheduled time that has passed, without iterating over all earlier ones.

use kontiki_kinds::batch::cron::Schedule;

/// The latest scheduled time in `(from, now]`, and an estimate of how many there were.
pub fn latest(schedule: &Schedule, from_ms: u64, now_ms: u64) -> Option<(u64, u64)> {
    let first = schedule.next_after(from_ms).filter(|first| *first <= now_ms)?;
    let Some(second) = schedule.next_after(first).filter(|second| *second <= now_ms) else {
        return Some((first, 1));
    };
    let period = (second - first).max(1);
    let missed = (now_ms - first) / period + 1;
    // Search a widening window that ends now, to avoid iterating over a year of minutes.
    let mut window = period * 2;
    loop {
        // Start a whole number of periods after the first time, because `@every` counts from the
        // given start.
        let start = match now_ms.saturating_sub(window).checked_sub(first) {
            Some(since) => first + since / period * period,
            None => from_ms,
        };
        let mut last = None;
        let mut cursor = start;
        while let Some(next) = schedule.next_after(cursor).filter(|next| *next <= now_ms) {
            last = Some(next);
            cursor = next;
        }
        match last {
            Some(last) => return Some((last, missed)),
            None if start == from_ms => return None,
            None => window = window.saturating_mul(4),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_latest_of_a_year_of_missed_times() {
        let schedule = Schedule::parse("* * * * *", None).unwrap();
        let minute = 60_000;
        assert_eq!(latest(&schedule, 0, minute / 2), None);
        assert_eq!(latest(&schedule, 0, minute), Some((minute, 1)));
        let year = 365 * 24 * 60 * minute;
        let (cursor, missed) = latest(&schedule, 0, year + 5).unwrap();
        assert_eq!((cursor, missed), (year, 365 * 24 * 60));
    }

    #[test]
    fn every_schedule_keeps_its_phase() {
        let schedule = Schedule::parse("@every 1h", None).unwrap();
        let hour = 3_600_000;
        let from = hour / 2;
        let found = latest(&schedule, from, from + 5 * hour + 7_000);
        assert_eq!(found, Some((from + 5 * hour, 5)));
    }

    #[test]
    fn irregular_schedules_look_back_far_enough() {
        // 00:00 and 00:01 on the first of January only.
        let schedule = Schedule::parse("0,1 0 1 1 *", None).unwrap();
        let day = 24 * 3_600_000;
        let (cursor, _) = latest(&schedule, day, 300 * day + 366 * day).unwrap();
        assert_eq!(cursor, 365 * day + 60_000, "1971 began after 365 days");
    }
}
