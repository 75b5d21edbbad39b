//! The records of log files, one in each line.

use std::borrow::Cow;
use std::time::Duration;

use serde::Deserialize;

/// A longer record counts as corrupt. A record has at most 16 KiB of text, which JSON's escapes can
/// make six times as long.
pub(super) const MAX_RECORD_BYTES: usize = 256 * 1024;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Format {
    /// The JSON of Docker's `json-file` log driver.
    Docker,
    /// `TIME STREAM TAGS TEXT`. The first tag is `F` if the text ends a line, otherwise `P`.
    Cri,
}

impl Format {
    /// How long to wait for further records after a file's rotation or a container's end.
    /// containerd does not wait for its writers before it reports either.
    pub fn write_delay(self) -> Duration {
        match self {
            Self::Docker => Duration::ZERO,
            Self::Cri => Duration::from_millis(100),
        }
    }

    /// `None` for a damaged record. A crash of the machine can leave zeros before an intact one.
    pub(super) fn parse(self, line: &[u8]) -> Option<Record<'_>> {
        let line = &line[line.iter().position(|byte| *byte != 0)?..];
        match self {
            Self::Docker => parse_json(line),
            Self::Cri => parse_cri(line),
        }
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

/// A line, or a part of a long one.
pub(super) struct Record<'a> {
    pub log: Cow<'a, [u8]>,
    pub stream: Stream,
    /// In RFC 3339 format.
    pub time: &'a str,
}

impl Record<'_> {
    pub fn ends_line(&self) -> bool {
        self.log.ends_with(b"\n")
    }
}

fn parse_json(line: &[u8]) -> Option<Record<'_>> {
    #[derive(Deserialize)]
    struct Json<'a> {
        #[serde(default)]
        log: String,
        stream: Stream,
        time: &'a str,
    }
    let Json { log, stream, time } = serde_json::from_slice(line).ok()?;
    Some(Record { log: log.into_bytes().into(), stream, time })
}

fn parse_cri(line: &[u8]) -> Option<Record<'_>> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    let time = std::str::from_utf8(fields.next()?).ok()?;
    let stream = match fields.next()? {
        b"stdout" => Stream::Stdout,
        b"stderr" => Stream::Stderr,
        _ => return None,
    };
    let tags = fields.next()?;
    let text = fields.next()?;
    // A record without a line feed is still being written.
    let part = text.strip_suffix(b"\n")?;
    let log = if tags.starts_with(b"P") { part } else { text };
    Some(Record { log: log.into(), stream, time })
}
