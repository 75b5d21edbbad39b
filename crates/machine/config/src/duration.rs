//! Durations in config files.

use std::time::Duration;

use anyhow::{Result, bail, ensure};

const MAX_DURATION: Duration = Duration::from_secs(366 * 86_400);

/// Parses numbers with units, as in `1h30m`.
pub fn parse_duration(text: &str) -> Result<Duration> {
    let mut seconds = 0_u64;
    for part in text.split_inclusive(char::is_alphabetic) {
        let units = [("s", 1), ("m", 60), ("h", 3600), ("d", 86_400)];
        let parsed = units.into_iter().find_map(|(unit, unit_s)| {
            let number: u32 = part.strip_suffix(unit)?.parse().ok()?;
            Some(u64::from(number) * unit_s)
        });
        let Some(part_s) = parsed else {
            bail!(
                "invalid duration {text:?}: expected whole numbers with s, m, h or d, as in 1h30m"
            );
        };
        seconds = seconds.saturating_add(part_s);
    }
    let duration = Duration::from_secs(seconds);
    ensure!(!duration.is_zero() && duration <= MAX_DURATION, "must be between a second and a year");
    Ok(duration)
}
