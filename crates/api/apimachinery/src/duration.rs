//! Durations in Go's notation, such as `1h15m30.5s`, `-2m` or `100ms`.
//!
//! Not here: the ages that kubectl prints ([`crate::time`]), and the stricter notations of the
//! Gateway API and of Kontiki's config files.

use std::time::Duration;

/// Go's units, with their nanoseconds. Microseconds take the micro sign or the Greek letter mu.
const UNITS: [(&str, i64); 8] = [
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ns", 1),
];

/// Further digits of a fraction are below the precision of nanoseconds.
const MAX_FRACTION_DIGITS: usize = 18;

/// Why a text is not a duration, in the words of Go's errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A number is malformed, or the duration is out of range.
    #[error("invalid duration")]
    Invalid,
    #[error("missing unit in duration")]
    MissingUnit,
    #[error("unknown unit in duration")]
    UnknownUnit,
}

/// Parses a duration that must not be negative.
pub fn parse(text: &str) -> Result<Duration, Error> {
    u64::try_from(parse_nanos(text)?).map(Duration::from_nanos).map_err(|_| Error::Invalid)
}

/// Parses a duration into nanoseconds, like Go's `time.ParseDuration`.
pub fn parse_nanos(text: &str) -> Result<i64, Error> {
    parse_nanos_with_units(text, &[])
}

/// Like [`parse_nanos`], but also accepts `extra_units`, which are names with their nanoseconds.
pub fn parse_nanos_with_units(text: &str, extra_units: &[(&str, i64)]) -> Result<i64, Error> {
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0_i128;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (digits, scale) = parse_decimal(number).ok_or(Error::Invalid)?;
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        if unit.is_empty() {
            return Err(Error::MissingUnit);
        }
        let find_in = |units: &[(&str, i64)]| units.iter().find(|it| it.0 == unit).map(|it| it.1);
        let unit_nanos = find_in(&UNITS).or(find_in(extra_units)).ok_or(Error::UnknownUnit)?;
        total = digits
            .checked_mul(i128::from(unit_nanos))
            .and_then(|scaled| total.checked_add(scaled / scale))
            .ok_or(Error::Invalid)?;
        if tail.is_empty() {
            let signed = if text.starts_with('-') { -total } else { total };
            return i64::try_from(signed).map_err(|_| Error::Invalid);
        }
        rest = tail;
    }
}

/// Parses a number such as `1.5` into its digits and their divisor: 15 and 10.
fn parse_decimal(number: &str) -> Option<(i128, i128)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let n_decimals = fraction.len().min(MAX_FRACTION_DIGITS);
    let mut digits = 0_i128;
    for digit in whole.chars().chain(fraction.chars().take(n_decimals)) {
        digits = digits.checked_mul(10)?.checked_add(i128::from(digit.to_digit(10)?))?;
    }
    Some((digits, 10_i128.pow(n_decimals as u32)))
}

/// Like Go's `Duration.String`: a single unit below one second; hours, minutes and seconds above.
pub fn format(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    let in_unit = |nanos: u64, unit: u64, name: &str| {
        let digits = unit.ilog10() as usize;
        let fraction = format!("{:0digits$}", nanos % unit);
        let fraction = fraction.trim_end_matches('0');
        let point = if digits == 0 || fraction.is_empty() { "" } else { "." };
        let fraction = if digits == 0 { "" } else { fraction };
        format!("{}{point}{fraction}{name}", nanos / unit)
    };
    let minute = 60_000_000_000;
    let second = 1_000_000_000;
    let text = match nanos {
        0 => "0s".to_owned(),
        1..1_000 => in_unit(nanos, 1, "ns"),
        1_000..1_000_000 => in_unit(nanos, 1_000, "µs"),
        1_000_000..1_000_000_000 => in_unit(nanos, 1_000_000, "ms"),
        _ => {
            let seconds = in_unit(nanos % minute, second, "s");
            match (nanos / minute / 60, nanos / minute % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    };
    format!("{sign}{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip_in_go_notation() {
        for (nanos, text) in [
            (0, "0s"),
            (1, "1ns"),
            (1_100, "1.1µs"),
            (2_200_000, "2.2ms"),
            (3_300_000_000, "3.3s"),
            (245_000_000_000, "4m5s"),
            (18_367_001_000_000, "5h6m7.001s"),
            (-30_000_000_000, "-30s"),
            (i64::MAX, "2562047h47m16.854775807s"),
        ] {
            assert_eq!(format(nanos), text);
            assert_eq!(parse_nanos(text), Ok(nanos), "{text}");
        }
    }

    #[test]
    fn every_spelling_of_go_is_parsed() {
        for (text, ms) in [
            ("0", 0),
            ("+10s", 10_000),
            ("250ms", 250),
            ("1m0.5s", 60_500),
            ("1h0m1.5s", 3_601_500),
            ("1.5h", 5_400_000),
            ("1.h.5m", 3_630_000),
            ("1000us1000\u{b5}s1000\u{3bc}s", 3),
            ("1.0000000000000000000000000000000000000000001s", 1000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse_nanos("-9223372036854775808ns"), Ok(i64::MIN));
        assert_eq!(parse_nanos_with_units("1.5x1ns", &[("x", 10)]), Ok(16));
    }

    #[test]
    fn invalid_durations_are_rejected_with_their_cause() {
        let too_long = ["9999999h", "99999999999999999999h", "9223372036854775808ns"];
        for text in ["", "-", "s", ".", ".s", "1.2.3s", "ten s"].into_iter().chain(too_long) {
            assert_eq!(parse_nanos(text), Err(Error::Invalid), "{text}");
        }
        for text in ["3", "1h1"] {
            assert_eq!(parse_nanos(text), Err(Error::MissingUnit), "{text}");
        }
        assert_eq!(parse_nanos("1d"), Err(Error::UnknownUnit));
        assert_eq!(parse("-1s"), Err(Error::Invalid));
    }

    #[test]
    fn mutated_durations_round_trip() {
        let corpus = ["1h15m30.5s", "-2m", "100ms", "2562047h47m16.854775807s"];
        let tokens = ["h", "m", "s", "ns", "\u{b5}s", ".", "0", "9", "-"];
        kontiki_base::fuzz::run(&corpus, &tokens, 20_000, |input| {
            if let Ok(nanos) = parse_nanos(&String::from_utf8_lossy(input)) {
                assert_eq!(parse_nanos(&format(nanos)), Ok(nanos));
            }
        });
    }
}
