//! Joins the records of a log into lines, each with one timestamp.

use chrono::{DateTime, SecondsFormat};

use super::record::Record;
use crate::LogOptions;

/// An unfinished line is held back up to this size, so that the other stream's lines do not appear
/// in its middle.
pub(super) const MAX_HELD_BYTES: usize = 1024 * 1024;

pub(super) struct Lines {
    timestamps: bool,
    since_unix_ms: Option<i64>,
    /// For each stream, the line that has begun and not ended.
    unfinished: [Option<Line>; 2],
}

struct Line {
    is_wanted: bool,
    held: Vec<u8>,
}

impl Lines {
    pub fn new(options: &LogOptions) -> Self {
        Self {
            timestamps: options.timestamps,
            since_unix_ms: options.since_unix_ms,
            unfinished: [None, None],
        }
    }

    /// Takes the next record, and appends to `text` what can be shown now.
    pub fn push(&mut self, record: &Record<'_>, text: &mut Vec<u8>) {
        let stream = record.stream as usize;
        let unfinished = self.unfinished[stream].take();
        let mut line = unfinished.unwrap_or_else(|| self.begin(record.time));
        if line.is_wanted {
            if record.ends_line() || line.held.len() + record.log.len() > MAX_HELD_BYTES {
                text.append(&mut line.held);
                text.extend_from_slice(&record.log);
            } else {
                line.held.extend_from_slice(&record.log);
            }
        }
        self.unfinished[stream] = (!record.ends_line()).then_some(line);
    }

    /// The unfinished lines at the end of the log.
    pub fn finish(self) -> Vec<u8> {
        self.unfinished.into_iter().flatten().flat_map(|line| line.held).collect()
    }

    fn begin(&self, time: &str) -> Line {
        let mut line = Line { is_wanted: true, held: Vec::new() };
        if self.timestamps || self.since_unix_ms.is_some() {
            let time = DateTime::parse_from_rfc3339(time).unwrap_or_default();
            let since = self.since_unix_ms.unwrap_or(i64::MIN);
            line.is_wanted = time.timestamp_millis() >= since;
            if self.timestamps && line.is_wanted {
                line.held = time.to_utc().to_rfc3339_opts(SecondsFormat::Nanos, true).into();
                line.held.push(b' ');
            }
        }
        line
    }
}
