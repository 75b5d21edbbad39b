//! Parses and formats durations and timestamps.

use chrono::{DateTime, NaiveDate, NaiveTime, SecondsFormat, TimeDelta, Utc};
use kontiki_apimachinery::duration;

/// Parses Go's notation: `1h30m`, `-1.5s`, `100ms`.
pub(crate) fn parse_duration(text: &str) -> Option<TimeDelta> {
    duration::parse_nanos(text).ok().map(TimeDelta::nanoseconds)
}

/// The units of the schema format `duration`. Each entry has the abbreviations, the start of the
/// full name, and the length in nanoseconds.
const SCHEMA_UNITS: [(&[&str], &str, i64); 8] = [
    (&["ns"], "nano", 1),
    (&["us", "µs"], "micro", 1_000),
    (&["ms"], "milli", 1_000_000),
    (&["s"], "sec", 1_000_000_000),
    (&["m"], "min", 60_000_000_000),
    (&["h", "hr"], "hour", 3_600_000_000_000),
    (&["d"], "day", 86_400_000_000_000),
    (&["w", "wk"], "week", 604_800_000_000_000),
];

/// Parses a string with a schema's format `duration`: Go's notation, or whole numbers with units,
/// such as `1 day 2h`. As upstream, any other text between these terms is skipped.
pub fn parse_schema_duration(text: &str) -> Option<TimeDelta> {
    if let Some(duration) = parse_duration(text) {
        return Some(duration);
    }
    let mut total = None;
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let after_number = rest[start..].trim_start_matches(|c: char| c.is_ascii_digit());
        let number = &rest[start..rest.len() - after_number.len()];
        let word = after_number.trim_ascii_start();
        rest = word.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == 'µ');
        let unit = word[..word.len() - rest.len()].to_ascii_lowercase();
        let mut units = SCHEMA_UNITS.iter();
        let found =
            units.find(|(short, long, _)| short.contains(&&*unit) || unit.starts_with(long));
        if let Some((_, _, nanos)) = found {
            let nanos = number.parse::<i64>().ok()?.saturating_mul(*nanos);
            total = Some(nanos.saturating_add(total.unwrap_or(0)));
        }
    }
    total.map(TimeDelta::nanoseconds)
}

/// Parses a string with a schema's format `date-time` or `date`.
pub(crate) fn parse_schema_timestamp(text: &str) -> Option<DateTime<Utc>> {
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return Some(time.to_utc());
    }
    let date = NaiveDate::parse_from_str(text, "%Y-%m-%d").ok()?;
    Some(date.and_time(NaiveTime::MIN).and_utc())
}

/// Formats a duration in seconds, like protobuf's JSON mapping.
pub(crate) fn format_duration(duration: TimeDelta) -> String {
    let nanos = duration.num_nanoseconds().unwrap_or(i64::MAX);
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    let seconds = nanos / 1_000_000_000;
    let rest = nanos % 1_000_000_000;
    if rest == 0 {
        return format!("{sign}{seconds}s");
    }
    let fraction = format!("{rest:09}");
    format!("{sign}{seconds}.{}s", fraction.trim_end_matches('0'))
}

/// Formats a timestamp as RFC 3339, with fractional digits only if needed.
pub(crate) fn format_timestamp(time: &DateTime<Utc>) -> String {
    let text = time.to_rfc3339_opts(SecondsFormat::Nanos, true);
    let digits = text.trim_end_matches('Z').trim_end_matches('0');
    format!("{}Z", digits.trim_end_matches('.'))
}
