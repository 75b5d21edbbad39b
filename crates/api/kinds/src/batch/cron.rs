//! Cron schedules of CronJobs: five fields or a descriptor, evaluated in one time zone.
//!
//! The grammar and error messages follow robfig/cron, which upstream uses. Fields are expanded to
//! lists of values before croner computes the next time, so that croner's extensions (`L`, `W`,
//! `#`, seconds, `7`) are not accepted. This module never reads the clock.

use std::str::FromStr;

use chrono::{DateTime, SecondsFormat, TimeZone, Utc};
use chrono_tz::Tz;
use croner::Cron;
use kontiki_apimachinery::duration;

/// An invalid schedule or time zone. The message is shown to users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Schedule(String),
    #[error("unknown time zone {0}")]
    TimeZone(String),
}

#[derive(Debug, Clone)]
pub struct Schedule {
    recurrence: Recurrence,
    tz: Tz,
}

#[derive(Debug, Clone)]
enum Recurrence {
    Cron(Box<Cron>),
    /// `@every`: a period in milliseconds.
    Every(u64),
    /// A date that never occurs, such as 30 February.
    Never,
}

struct Bounds {
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MONTHS: &[&str] =
    &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const FIELDS: [Bounds; 5] = [
    Bounds { min: 0, max: 59, names: &[] },
    Bounds { min: 0, max: 23, names: &[] },
    Bounds { min: 1, max: 31, names: &[] },
    Bounds { min: 1, max: 12, names: MONTHS },
    Bounds { min: 0, max: 6, names: DAYS },
];

impl Schedule {
    /// Parses `schedule` in time zone `tz`, or in UTC if there is none.
    pub fn parse(schedule: &str, tz: Option<&str>) -> Result<Self, Error> {
        let tz = match tz {
            None => Tz::UTC,
            Some(name) => {
                Tz::from_str(name).map_err(|_unknown| Error::TimeZone(name.to_owned()))?
            }
        };
        let recurrence = parse_recurrence(schedule.trim()).map_err(Error::Schedule)?;
        Ok(Self { recurrence, tz })
    }

    /// The first scheduled time strictly after `unix_ms`, or `None` if the schedule never fires.
    pub fn next_after(&self, unix_ms: u64) -> Option<u64> {
        let second = unix_ms / 1000;
        match &self.recurrence {
            Recurrence::Never => None,
            Recurrence::Every(period_ms) => (second * 1000).checked_add(*period_ms),
            Recurrence::Cron(cron) => {
                let start: DateTime<Tz> =
                    self.tz.timestamp_opt(i64::try_from(second).ok()?, 0).single()?;
                let next = cron.find_next_occurrence(&start, false).ok()?;
                u64::try_from(next.with_timezone(&Utc).timestamp_millis()).ok()
            }
        }
    }

    /// Formats a time as RFC 3339 in the schedule's time zone.
    pub fn format_rfc3339(&self, unix_ms: u64) -> Option<String> {
        let second = i64::try_from(unix_ms / 1000).ok()?;
        let time = self.tz.timestamp_opt(second, 0).single()?;
        Some(time.to_rfc3339_opts(SecondsFormat::Secs, true))
    }
}

fn parse_recurrence(schedule: &str) -> Result<Recurrence, String> {
    if schedule.is_empty() {
        return Err("empty spec string".to_owned());
    }
    let fields: Vec<&str> = match schedule {
        "@yearly" | "@annually" => vec!["0", "0", "1", "1", "*"],
        "@monthly" => vec!["0", "0", "1", "*", "*"],
        "@weekly" => vec!["0", "0", "*", "*", "0"],
        "@daily" | "@midnight" => vec!["0", "0", "*", "*", "*"],
        "@hourly" => vec!["0", "*", "*", "*", "*"],
        descriptor if descriptor.starts_with('@') => return parse_every(descriptor),
        fields => fields.split_whitespace().collect(),
    };
    if fields.len() != 5 {
        return Err(format!(
            "expected exactly 5 fields, found {}: [{}]",
            fields.len(),
            fields.join(" ")
        ));
    }
    let mut sets = [0u64; 5];
    let mut pattern = String::from("0");
    for ((field, bounds), set) in fields.iter().zip(&FIELDS).zip(&mut sets) {
        let star;
        (*set, star) = parse_field(field, bounds)?;
        pattern.push(' ');
        if star {
            pattern.push('*');
        } else {
            let values: Vec<String> = (bounds.min..=bounds.max)
                .filter(|v| *set >> v & 1 == 1)
                .map(|v| v.to_string())
                .collect();
            pattern.push_str(&values.join(","));
        }
    }
    if never_fires(&sets, pattern.ends_with('*')) {
        return Ok(Recurrence::Never);
    }
    let cron = Cron::from_str(&pattern).map_err(|error| error.to_string())?;
    Ok(Recurrence::Cron(Box::new(cron)))
}

/// Whether none of the scheduled months has a scheduled day. A schedule that restricts weekdays
/// always fires eventually.
fn never_fires(sets: &[u64; 5], any_weekday: bool) -> bool {
    const LENGTHS: [u32; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let first_day = sets[2].trailing_zeros();
    any_weekday && (1..=12).filter(|m| sets[3] >> m & 1 == 1).all(|m| first_day > LENGTHS[m - 1])
}

/// Returns a field's values as a bit set, and whether the field is a bare `*`.
fn parse_field(field: &str, bounds: &Bounds) -> Result<(u64, bool), String> {
    let mut set = 0;
    let mut star = false;
    for part in field.split(',').filter(|part| !part.is_empty()) {
        let (bits, part_star) = parse_range(part, bounds)?;
        set |= bits;
        star |= part_star;
    }
    Ok((set, star))
}

fn parse_range(part: &str, bounds: &Bounds) -> Result<(u64, bool), String> {
    let (range, step) = match part.split_once('/') {
        Some((_, step)) if step.contains('/') => return Err(format!("too many slashes: {part}")),
        Some((range, step)) => (range, Some(parse_number(step)?)),
        None => (part, None),
    };
    let mut star = false;
    let (start, end) = match range.split_once('-') {
        // Upstream ignores whatever follows a star and a hyphen.
        _ if matches!(range.split('-').next(), Some("*" | "?")) => {
            star = step.is_none_or(|step| step <= 1);
            (bounds.min, bounds.max)
        }
        Some((_, end)) if end.contains('-') => return Err(format!("too many hyphens: {part}")),
        Some((start, end)) => (parse_value(start, bounds)?, parse_value(end, bounds)?),
        None => {
            let value = parse_value(range, bounds)?;
            (value, if step.is_some() { bounds.max } else { value })
        }
    };
    let Bounds { min, max, .. } = bounds;
    if start < *min {
        return Err(format!("beginning of range ({start}) below minimum ({min}): {part}"));
    }
    if end > *max {
        return Err(format!("end of range ({end}) above maximum ({max}): {part}"));
    }
    if start > end {
        return Err(format!("beginning of range ({start}) beyond end of range ({end}): {part}"));
    }
    let step = step.unwrap_or(1);
    if step == 0 {
        return Err(format!("step of range should be a positive number: {part}"));
    }
    let bits = (start..=end).step_by(step as usize).fold(0u64, |bits, value| bits | 1 << value);
    Ok((bits, star))
}

fn parse_value(text: &str, bounds: &Bounds) -> Result<u32, String> {
    match bounds.names.iter().position(|name| text.eq_ignore_ascii_case(name)) {
        Some(position) => Ok(bounds.min + position as u32),
        None => parse_number(text),
    }
}

fn parse_number(text: &str) -> Result<u32, String> {
    if text.starts_with('-') && text[1..].parse::<u32>().is_ok() {
        return Err(format!("negative number ({text}) not allowed: {text}"));
    }
    text.parse().map_err(|_error| {
        format!("failed to parse int from {text}: strconv.Atoi: parsing {text:?}: invalid syntax")
    })
}

/// Parses `@every 1h30m`, with Go's duration syntax. The period is at least one second.
fn parse_every(descriptor: &str) -> Result<Recurrence, String> {
    let Some(text) = descriptor.strip_prefix("@every ") else {
        return Err(format!("unrecognized descriptor: {descriptor}"));
    };
    let period = duration::parse(text).map_err(|error| {
        format!("failed to parse duration {descriptor}: time: {error} {text:?}")
    })?;
    Ok(Recurrence::Every(period.as_secs().max(1) * 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(text: &str) -> u64 {
        DateTime::parse_from_rfc3339(text).unwrap().timestamp_millis() as u64
    }

    #[test]
    #[rustfmt::skip]
    fn next_after_finds_the_next_run() {
        for (schedule, tz, from, next) in [
            ("*/15 * * * *", None, "2026-01-01T00:00:00Z", "2026-01-01T00:15:00Z"),
            ("* * * * *", None, "2026-01-01T00:00:59.9Z", "2026-01-01T00:01:00Z"),
            ("*-5 * * * *", None, "2026-01-01T00:26:00Z", "2026-01-01T00:27:00Z"),
            ("5/20 * * * *", None, "2026-01-01T00:26:00Z", "2026-01-01T00:45:00Z"),
            ("@hourly", None, "2026-01-01T00:00:00Z", "2026-01-01T01:00:00Z"),
            ("@weekly", None, "2026-01-01T00:00:00Z", "2026-01-04T00:00:00Z"),
            ("0 9 * * MON-fri", None, "2026-01-02T10:00:00Z", "2026-01-05T09:00:00Z"),
            // Day of month or day of week, when both are given.
            ("0 0 13 * 5", None, "2026-01-03T00:00:00Z", "2026-01-09T00:00:00Z"),
            ("0 3 * * *", Some("Europe/Berlin"), "2026-07-01T12:00:00Z", "2026-07-02T01:00:00Z"),
            ("0 0 29 2 *", None, "2026-01-01T00:00:00Z", "2028-02-29T00:00:00Z"),
            ("@every 1h30m", None, "2026-01-01T00:00:00.7Z", "2026-01-01T01:30:00Z"),
        ] {
            let parsed = Schedule::parse(schedule, tz).unwrap();
            assert_eq!(parsed.next_after(ms(from)), Some(ms(next)), "{schedule}");
        }
        assert_eq!(
            Schedule::parse("0 0 30 2 *", None).unwrap().next_after(0),
            None
        );
    }

    #[test]
    fn times_are_formatted_in_the_schedule_time_zone() {
        for (tz, written) in
            [(None, "2026-07-02T01:00:00Z"), (Some("Europe/Berlin"), "2026-07-02T03:00:00+02:00")]
        {
            let schedule = Schedule::parse("0 3 * * *", tz).unwrap();
            let time = schedule.format_rfc3339(ms("2026-07-02T01:00:00.1Z"));
            assert_eq!(time.as_deref(), Some(written));
        }
    }

    #[test]
    #[rustfmt::skip]
    fn parse_errors_match_upstream() {
        for (schedule, tz, error) in [
            ("", None, "empty spec string"),
            ("* * *", None, "expected exactly 5 fields, found 3: [* * *]"),
            ("* * * * * *", None, "expected exactly 5 fields, found 6: [* * * * * *]"),
            ("60 * * * *", None, "end of range (60) above maximum (59): 60"),
            ("* * 0 * *", None, "beginning of range (0) below minimum (1): 0"),
            ("* * * * 7", None, "end of range (7) above maximum (6): 7"),
            ("*/0 * * * *", None, "step of range should be a positive number: */0"),
            ("x * * * *", None, "failed to parse int from x: strconv.Atoi: parsing \"x\": invalid syntax"),
            ("L * * * *", None, "failed to parse int from L: strconv.Atoi: parsing \"L\": invalid syntax"),
            ("@every 5", None, "failed to parse duration @every 5: time: missing unit in duration \"5\""),
            ("@fortnightly", None, "unrecognized descriptor: @fortnightly"),
            ("* * * * *", Some("Mars/Olympus"), "unknown time zone Mars/Olympus"),
        ] {
            assert_eq!(
                Schedule::parse(schedule, tz).unwrap_err().to_string(),
                error
            );
        }
    }
}
