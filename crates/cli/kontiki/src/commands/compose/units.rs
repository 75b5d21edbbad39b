//! Durations and sizes as Compose files write them.

use anyhow::{Context, Result, bail};

/// Seconds of `1m30s`, rounded up.
pub fn seconds(text: &str) -> Result<i64> {
    let (mut total_ms, mut rest) = (0.0, text);
    while !rest.is_empty() {
        let end = rest
            .find(|c: char| c.is_ascii_alphabetic())
            .unwrap_or(rest.len());
        let number: f64 = rest[..end]
            .parse()
            .with_context(|| format!("{text:?} is no duration"))?;
        rest = &rest[end..];
        let units = [
            ("ms", 1.0),
            ("us", 1e-3),
            ("s", 1e3),
            ("m", 6e4),
            ("h", 3.6e6),
        ];
        let Some((unit, ms)) = units.into_iter().find(|(unit, _)| rest.starts_with(unit)) else {
            bail!("{text:?} is no duration: a unit is missing, such as 10s");
        };
        rest = &rest[unit.len()..];
        total_ms += number * ms;
    }
    Ok((total_ms / 1000.0).ceil() as i64)
}

/// Bytes of `1.5gb`, `512m` or `1024`.
pub fn bytes(text: &str) -> Result<i64> {
    let lower = text.trim().to_ascii_lowercase();
    let end = lower
        .find(|c: char| c.is_ascii_alphabetic())
        .unwrap_or(lower.len());
    let (number, unit) = lower.split_at(end);
    let number: f64 = number
        .trim()
        .parse()
        .with_context(|| format!("{text:?} is no size"))?;
    let power = match unit.trim_end_matches('b').trim_end_matches('i') {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        _ => bail!("{text:?} is no size: the unit is b, k, m, g or t"),
    };
    Ok((number * 1024_f64.powi(power)) as i64)
}

/// Text in which Kubernetes replaces nothing: `$(NAME)` is literal in Compose.
pub fn literal(text: &str) -> String {
    text.replace("$(", "$$(")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_are_read() {
        for (text, wanted) in [("1m30s", 90), ("500ms", 1), ("2h", 7200), ("0s", 0)] {
            assert_eq!(seconds(text).unwrap(), wanted, "{text}");
        }
        assert!(seconds("10").is_err());
        for (text, wanted) in [
            ("1.5g", 1_610_612_736),
            ("512MB", 536_870_912),
            ("7", 7),
            ("2kib", 2048),
        ] {
            assert_eq!(bytes(text).unwrap(), wanted, "{text}");
        }
        assert!(bytes("1 parsec").is_err());
    }
}
