//! Durations in config files.

use std::time::Duration;

use anyhow::Result;

/// Parses numbers with units, as in `1h30m`.
pub fn parse_duration(text: &str) -> Result<Duration> {
    Ok(kontiki_settings::period(text)?)
}
