//! `Time` and `MicroTime`: seconds and nanoseconds since 1970, and RFC 3339 in JSON.

use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::fmt::strtime;
use serde_json::Value;

use super::Error;
use super::table::Content;
use super::wire::{Reader, Writer as _};

/// Go's zero time, 0001-01-01T00:00:00Z, which its JSON shows as null.
const ZERO: i64 = -62_135_596_800;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    Seconds,
    Micros,
}

pub(super) struct WireTime {
    seconds: i64,
    /// The fraction of the second; never negative.
    nanos: i32,
}

/// Decodes a time. Go's zero time becomes null.
pub(super) fn decode(bytes: &[u8], precision: Precision) -> Result<Value, Error> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let mut seconds = 0;
    let mut nanos = 0;
    let mut reader = Reader::new(bytes);
    while let Some((number, raw)) = reader.next()? {
        match number {
            1 => seconds = raw.varint("seconds")? as i64,
            2 => nanos = raw.varint("nanos")? as i32,
            _ => {}
        }
    }
    let (nanos, format) = match precision {
        // JSON has whole seconds only, so upstream drops the fraction of a protobuf time too.
        Precision::Seconds => (0, "%Y-%m-%dT%H:%M:%SZ"),
        Precision::Micros => (nanos / 1000 * 1000, "%Y-%m-%dT%H:%M:%S%.6fZ"),
    };
    if seconds == ZERO && nanos == 0 {
        return Ok(Value::Null);
    }
    let out_of_range = || Error::new(format!("time {seconds} is outside of the years 1 to 9999"));
    if seconds < ZERO {
        return Err(out_of_range());
    }
    let time = Timestamp::new(seconds, nanos).map_err(|_| out_of_range())?;
    let text = strtime::format(format, time).map_err(|_| out_of_range())?;
    Ok(text.into())
}

/// Parses an RFC 3339 time.
pub(super) fn parse(text: &str) -> Result<WireTime, Error> {
    const SECOND: i128 = 1_000_000_000;
    let time: Timestamp = text.parse().map_err(|_| Error::new(format!("parsing time {text:?}")))?;
    let nanos = time.as_nanosecond();
    Ok(WireTime {
        // Neither cast truncates, given the range of `Timestamp`.
        seconds: nanos.div_euclid(SECOND) as i64,
        nanos: nanos.rem_euclid(SECOND) as i32,
    })
}

impl WireTime {
    pub fn write(&self, content: &Content, out: &mut Vec<u8>) {
        let nanos = match content {
            Content::MicroTime => self.nanos / 1000 * 1000,
            _ => 0,
        };
        out.varint(1, self.seconds as u64);
        out.varint(2, nanos as u64);
    }
}
