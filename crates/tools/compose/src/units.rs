//! Durations and sizes as Compose files write them.

use anyhow::{Context, Result, bail};
use kontiki_apimachinery::duration;

/// Parses a duration such as `1m30s` into seconds, rounded up.
pub fn seconds(text: &str) -> Result<i64> {
    let nanos = match duration::parse_nanos(text) {
        Ok(nanos) => nanos.max(0).unsigned_abs(),
        Err(duration::Error::Invalid) => bail!("invalid duration {text:?}"),
        Err(_) => bail!("invalid duration {text:?}: expected a unit, as in 10s"),
    };
    // The API has 32 bits for most durations.
    Ok(i32::try_from(nanos.div_ceil(1_000_000_000)).unwrap_or(i32::MAX).into())
}

/// Parses a size such as `1.5gb`, `512m` or `1024` into bytes.
pub fn bytes(text: &str) -> Result<i64> {
    let lower = text.trim().to_ascii_lowercase();
    let end = lower.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(lower.len());
    let (number, unit) = lower.split_at(end);
    let number: f64 = number.trim().parse().with_context(|| format!("invalid size {text:?}"))?;
    let power = match unit.trim_end_matches('b').trim_end_matches('i') {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        _ => bail!("invalid size {text:?}: expected the unit b, k, m, g or t"),
    };
    Ok((number * 1024_f64.powi(power)) as i64)
}

/// Escapes `$(NAME)` and `$$`, which Kubernetes would expand and Compose does not.
pub fn literal(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if matches!(c, '$' | '(') && escaped.ends_with('$') {
            escaped.push('$');
        }
        escaped.push(c);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_kubernetes_would_expand_is_escaped() {
        assert_eq!(literal("$HOME $(date) $$ $$(x)"), "$HOME $$(date) $$$ $$$$(x)");
    }

    #[test]
    fn parses_durations_and_sizes() {
        for (text, expected) in [("1m30s", 90), ("500ms", 1), ("2h", 7200), ("0s", 0), ("10µs", 1)]
        {
            assert_eq!(seconds(text).unwrap(), expected, "{text}");
        }
        assert!(seconds("10").is_err());
        for (text, expected) in
            [("1.5g", 1_610_612_736), ("512MB", 536_870_912), ("7", 7), ("2kib", 2048)]
        {
            assert_eq!(bytes(text).unwrap(), expected, "{text}");
        }
        assert!(bytes("1 parsec").is_err());
    }
}
