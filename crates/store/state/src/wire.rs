//! The encoding of everything that is persisted or sent: a version byte, followed by postcard.
//!
//! Variants and fields may only be appended. Any other change needs a new version byte, and the old decoder must be kept.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version that this build writes.
pub(crate) const VERSION: u8 = 1;

/// Why bytes are no command, result or object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Nothing there.
    #[error("no bytes to decode")]
    Empty,
    /// Written by a newer build.
    #[error("encoding version {0} is unknown: this build reads version 1")]
    Version(u8),
    /// Larger than this system takes.
    #[error("{size_bytes} bytes exceed the limit of {limit_bytes}")]
    TooLarge {
        /// Size of the input.
        size_bytes: usize,
        /// Largest size accepted.
        limit_bytes: usize,
    },
    /// Damaged or foreign.
    #[error("malformed: {0}")]
    Malformed(String),
    /// Well formed, but against a limit or rule.
    #[error("refused: {0}")]
    Refused(String),
}

pub(crate) fn encode<T: Serialize>(value: &T, size_hint: usize) -> Vec<u8> {
    encode_behind(value, 0, size_hint)
}

/// Like `encode`, but the result begins with `room` bytes for the caller to fill.
pub(crate) fn encode_behind<T: Serialize>(value: &T, room: usize, size_hint: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(room + size_hint + 64);
    out.resize(room, 0);
    out.push(VERSION);
    postcard::to_io(value, out).expect("writing to memory cannot fail")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (&version, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if version != VERSION {
        return Err(DecodeError::Version(version));
    }
    let (value, rest) = postcard::take_from_bytes(body)
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(DecodeError::Malformed(format!(
            "{} bytes too many",
            rest.len()
        )))
    }
}
