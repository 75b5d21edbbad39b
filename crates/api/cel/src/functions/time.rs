//! The accessors of timestamps and durations, such as `getHours`.

use std::str::FromStr;

use chrono::{DateTime, Datelike, FixedOffset, TimeDelta, Timelike, Utc};

use super::overload::{CallContext, Implementation, Overload, member, no_such_overload};
use crate::error::EvalError;
use crate::value::{EvalResult, Value};

type Part = fn(&DateTime<FixedOffset>) -> i64;

const PARTS: &[(&str, Part)] = &[
    ("getFullYear", |time| i64::from(time.year())),
    ("getMonth", |time| i64::from(time.month0())),
    ("getDayOfMonth", |time| i64::from(time.day0())),
    ("getDate", |time| i64::from(time.day())),
    ("getDayOfWeek", |time| i64::from(time.weekday().num_days_from_sunday())),
    ("getDayOfYear", |time| i64::from(time.ordinal0())),
    ("getHours", |time| i64::from(time.hour())),
    ("getMinutes", |time| i64::from(time.minute())),
    ("getSeconds", |time| i64::from(time.second())),
    ("getMilliseconds", |time| i64::from(time.nanosecond() / 1_000_000)),
];

pub(super) fn table() -> Vec<Overload> {
    let mut table = vec![
        member("getHours", "duration", "int", |args, _| duration_part(args, TimeDelta::num_hours)),
        member("getMinutes", "duration", "int", |args, _| {
            duration_part(args, TimeDelta::num_minutes)
        }),
        member("getSeconds", "duration", "int", |args, _| {
            duration_part(args, TimeDelta::num_seconds)
        }),
        member("getMilliseconds", "duration", "int", |args, _| {
            duration_part(args, TimeDelta::num_milliseconds)
        }),
    ];
    // Function pointers have no captured variables, so there is an entry for each part.
    let runs: [Implementation; 10] = [
        |args, context| part(args, context, 0),
        |args, context| part(args, context, 1),
        |args, context| part(args, context, 2),
        |args, context| part(args, context, 3),
        |args, context| part(args, context, 4),
        |args, context| part(args, context, 5),
        |args, context| part(args, context, 6),
        |args, context| part(args, context, 7),
        |args, context| part(args, context, 8),
        |args, context| part(args, context, 9),
    ];
    for ((name, _), run) in PARTS.iter().zip(runs) {
        table.push(member(name, "timestamp", "int", run));
        table.push(member(name, "timestamp, string", "int", run));
    }
    table
}

fn duration_part<'a>(args: &[Value<'a>], get: fn(&TimeDelta) -> i64) -> EvalResult<'a> {
    match args {
        [Value::Duration(duration)] => Ok(Value::Int(get(duration))),
        _ => no_such_overload(),
    }
}

fn part<'a>(args: &[Value<'a>], _: &mut CallContext<'_>, i: usize) -> EvalResult<'a> {
    let time = match args {
        [Value::Timestamp(time)] => time.fixed_offset(),
        [Value::Timestamp(time), Value::String(zone)] => in_zone(time, zone)?,
        _ => return no_such_overload(),
    };
    Ok(Value::Int(PARTS[i].1(&time)))
}

/// Converts to a time zone, given as an IANA name or as an offset (`+01:00`, `-8:30`).
fn in_zone(time: &DateTime<Utc>, zone: &str) -> Result<DateTime<FixedOffset>, EvalError> {
    let unknown = || EvalError::failed(format!("unknown time zone {zone}"));
    let Some((hours, minutes)) = zone.split_once(':') else {
        let zone = chrono_tz::Tz::from_str(zone).map_err(|_| unknown())?;
        return Ok(time.with_timezone(&zone).fixed_offset());
    };
    let is_west = hours.starts_with('-');
    let hours: i32 = hours.trim_start_matches(['+', '-']).parse().map_err(|_| unknown())?;
    let minutes: i32 = minutes.parse().map_err(|_| unknown())?;
    if !(0..24).contains(&hours) || !(0..60).contains(&minutes) {
        return Err(unknown());
    }
    let seconds = (hours * 60 + minutes) * 60 * if is_west { -1 } else { 1 };
    let offset = FixedOffset::east_opt(seconds).ok_or_else(unknown)?;
    Ok(time.with_timezone(&offset))
}
