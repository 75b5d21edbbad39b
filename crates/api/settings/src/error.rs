//! Why a key or a value of the settings is refused.

use crate::{NAMESPACE, keys};

const MAX_SHOWN_CHARS: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("unknown key: expected one of {}", keys().into_keys().collect::<Vec<_>>().join(", "))]
    UnknownKey,
    #[error("credentials belong in the Secret {NAMESPACE}/{0}")]
    Credentials(&'static str),
    #[error("invalid value {text:?}: expected {expected}")]
    Invalid { text: String, expected: &'static str },
    #[error("invalid duration {0:?}: expected whole numbers with s, m, h or d, as in 1h30m")]
    InvalidPeriod(String),
    #[error("must be between a second and a year")]
    PeriodOutOfRange,
    #[error("more than {0} entries")]
    TooMany(usize),
}

/// An error that quotes the beginning of the invalid text.
pub(crate) fn invalid(text: &str, expected: &'static str) -> Error {
    Error::Invalid { text: text.chars().take(MAX_SHOWN_CHARS).collect(), expected }
}
