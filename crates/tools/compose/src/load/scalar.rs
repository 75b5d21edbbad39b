//! Decides what an unquoted YAML scalar means to Compose, and converts it back to text for a
//! variable or a label.
//!
//! Compose's parser mixes YAML 1.2 (`yes` is a string) with 1.1 (`022` is octal, `1_000` a number,
//! `2024-01-31` a time).

use std::sync::LazyLock;

use anyhow::{Result, bail};
use regex::Regex;
use serde_json::Value;

/// The value of an unquoted scalar that is not a [`timestamp`].
pub fn resolve(text: &str) -> Result<Value> {
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => true.into(),
        "false" | "False" | "FALSE" => false.into(),
        "-0" => (-0.0).into(),
        _ if is_infinite_or_nan(text) => bail!("{text} is not a finite number. Put it in quotes."),
        _ => number(text).unwrap_or_else(|| text.into()),
    })
}

fn is_infinite_or_nan(text: &str) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    matches!(unsigned, ".inf" | ".Inf" | ".INF") || matches!(text, ".nan" | ".NaN" | ".NAN")
}

fn number(text: &str) -> Option<Value> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let text = text.replace('_', "").to_ascii_lowercase();
    // Rust's syntax of floats is YAML's, but for `inf` and `nan`, which are not finite.
    let float = || text.parse().ok().filter(|it: &f64| it.is_finite());
    integer(&text).or_else(|| float().map(Value::from))
}

fn integer(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    // `from_str_radix` would accept a second sign.
    if digits.starts_with('+') {
        return None;
    }
    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    if text.starts_with('-') {
        0_i64.checked_sub_unsigned(magnitude).map(Value::from)
    } else {
        Some(magnitude.into())
    }
}

/// The text that Compose makes of an unquoted date or time; `None` if the scalar is neither.
pub fn timestamp(text: &str) -> Option<String> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        let time = r"([Tt]| +)(\d\d?):(\d\d?):(\d\d?)(?:[.,](\d+))?(Z|[+-]\d\d:\d\d)?";
        Regex::new(&format!(r"(?-u)^(\d{{4}})-(\d\d?)-(\d\d?)(?:{time})?$"))
            .expect("the pattern is valid")
    });
    if text.as_bytes().get(4) != Some(&b'-') {
        return None;
    }
    let found = PATTERN.captures(text)?;
    let part = |idx: usize| found.get(idx).map_or("", |it| it.as_str());
    let [year, month, day, hour, minute, second] =
        [1, 2, 3, 5, 6, 7].map(|idx| part(idx).parse::<u32>().unwrap_or(0));
    chrono::NaiveDate::from_ymd_opt(year as i32, month, day)?.and_hms_opt(hour, minute, second)?;
    // A zone is required after `T`, and not allowed after a space.
    if part(4).eq_ignore_ascii_case("t") == part(9).is_empty() {
        return None;
    }
    let fraction = format!(".{:.9}", part(8));
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    let zone = match part(9).replace(':', "").as_str() {
        "" | "Z" | "+0000" | "-0000" => "+0000 UTC".to_owned(),
        offset => format!("{offset} {offset}"),
    };
    Some(format!(
        "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction} {zone}"
    ))
}

/// A scalar as text, with numbers as Go prints them. `null` is the empty string.
pub fn to_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Number(number) if number.is_f64() => float_text(number.as_f64().unwrap_or_default()),
        other => other.to_string(),
    }
}

fn float_text(number: f64) -> String {
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse().unwrap_or(0) {
        -4..6 => number.to_string(),
        exponent => format!("{digits}e{exponent:+03}"),
    }
}
