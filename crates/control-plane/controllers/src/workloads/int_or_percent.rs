//! Numbers that can also be percentages, like `maxUnavailable: 25%`.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::Error;

#[derive(Debug, Clone, Copy)]
pub enum IntOrPercent {
    Int(i32),
    Percent(i64),
}

impl IntOrPercent {
    /// Parses a field, or returns `default` if it is absent.
    pub fn parse(value: Option<&IntOrString>, default: Self) -> Result<Self, Error> {
        match value {
            None => Ok(default),
            Some(IntOrString::Int(number)) => Ok(Self::Int(*number)),
            Some(IntOrString::String(text)) => text
                .strip_suffix('%')
                .and_then(|digits| digits.parse().ok())
                .map(Self::Percent)
                .ok_or_else(|| Error::Invalid(format!("{text:?} is not a percentage"))),
        }
    }

    /// The number, or the percentage of `total`.
    pub fn scaled(self, total: i32, round_up: bool) -> i32 {
        match self {
            Self::Int(number) => number,
            Self::Percent(percent) => {
                let product = i128::from(percent) * i128::from(total);
                let rounded = (product + if round_up { 99 } else { 0 }).div_euclid(100);
                i32::try_from(rounded).unwrap_or(i32::MAX)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_as_upstream() {
        let percent = |text: &str| IntOrString::String(text.into());
        for (value, total, up, down) in [
            (percent("25%"), 10, 3, 2),
            (percent("25%"), 4, 1, 1),
            (percent("25%"), 1, 1, 0),
            (percent("100%"), 7, 7, 7),
            (percent("0%"), 7, 0, 0),
            (percent("9223372036854775807%"), 7, i32::MAX, i32::MAX),
            (IntOrString::Int(3), 10, 3, 3),
        ] {
            let value = IntOrPercent::parse(Some(&value), IntOrPercent::Int(0)).unwrap();
            assert_eq!(value.scaled(total, true), up, "{value:?} of {total} up");
            assert_eq!(value.scaled(total, false), down, "{value:?} of {total}");
        }
        assert!(IntOrPercent::parse(Some(&percent("25")), IntOrPercent::Int(0)).is_err());
    }
}
