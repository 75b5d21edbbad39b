//! The records of Docker's `json-file` log driver.

use std::borrow::Cow;

use serde::Deserialize;

/// A longer record counts as corrupt. A record has at most 16 KiB of text, which JSON's escapes can
/// make six times as long.
pub(super) const MAX_RECORD_BYTES: usize = 256 * 1024;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

/// A line, or a part of a long one.
#[derive(Deserialize)]
pub(super) struct Record<'a> {
    #[serde(borrow, default)]
    pub log: Cow<'a, str>,
    pub stream: Stream,
    /// In RFC 3339 format.
    pub time: &'a str,
}

impl<'a> Record<'a> {
    /// `None` for a damaged record. A crash of the machine can leave zeros before an intact one.
    pub fn parse(json: &'a [u8]) -> Option<Self> {
        let start = json.iter().position(|byte| *byte != 0)?;
        serde_json::from_slice(&json[start..]).ok()
    }

    pub fn ends_line(&self) -> bool {
        self.log.ends_with('\n')
    }
}
