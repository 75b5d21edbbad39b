//! Durations in the format of the Gateway API: `1h30m`, `10s`, `500ms`.

/// Parses a duration into milliseconds. `None` if it is invalid.
pub fn parse_duration_ms(mut text: &str) -> Option<u64> {
    let mut total = 0u64;
    while !text.is_empty() {
        let n_digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, rest) = text.split_at(n_digits);
        let n_letters = rest.bytes().take_while(u8::is_ascii_lowercase).count();
        let (unit, rest) = rest.split_at(n_letters);
        let unit_ms = match unit {
            "h" => 3_600_000,
            "m" => 60_000,
            "s" => 1000,
            "ms" => 1,
            _ => return None,
        };
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(unit_ms)?)?;
        text = rest;
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use super::parse_duration_ms;

    #[test]
    fn units_add_up() {
        assert_eq!(parse_duration_ms("1h1m1s1ms"), Some(3_661_001));
        assert_eq!(parse_duration_ms("0s"), Some(0));
        for text in ["1", "s", "1d", "-1s", "1.5s", "99999999999999999999s"] {
            assert_eq!(parse_duration_ms(text), None, "{text}");
        }
    }
}
