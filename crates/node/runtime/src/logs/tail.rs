//! Finds the last lines of a log by reading it backwards.

use std::io;

use super::READ_BYTES;
use super::files::LogFiles;
use super::record::{Format, MAX_RECORD_BYTES, Record};

/// How far the search for an earlier part of a line goes through the records of the other stream.
const MAX_GAP_BYTES: u64 = 1024 * 1024;

/// For each stream, the position of its first record that belongs to the last `n_lines` lines
/// before `end`.
pub(super) fn starts(
    files: &LogFiles,
    format: Format,
    end: u64,
    n_lines: u64,
) -> io::Result<[u64; 2]> {
    let mut search = Search { n_missing: n_lines, starts: [end; 2], is_in_wanted_line: [None; 2] };
    let mut position = end;
    let mut unparsed = Vec::new();
    while position > 0 && !search.is_done(position + unparsed.len() as u64) {
        let n_bytes = position.min(READ_BYTES as u64);
        position -= n_bytes;
        let mut block = files.read(position, n_bytes as usize)?;
        block.append(&mut unparsed);
        let mut at = position + block.len() as u64;
        for line in block.split_inclusive(|byte| *byte == b'\n').rev() {
            at -= line.len() as u64;
            if at == position && position > 0 {
                // This record may begin in the preceding block.
                if line.len() <= MAX_RECORD_BYTES {
                    unparsed = line.to_vec();
                }
            } else if let Some(record) = format.parse(line) {
                search.visit(&record, at);
            }
        }
    }
    Ok(search.starts)
}

struct Search {
    n_missing: u64,
    starts: [u64; 2],
    /// For each stream, whether the record visited last is wanted. `None` before the first one.
    is_in_wanted_line: [Option<bool>; 2],
}

impl Search {
    fn visit(&mut self, record: &Record<'_>, position: u64) {
        let stream = record.stream as usize;
        let is_wanted = match self.is_in_wanted_line[stream] {
            Some(is_wanted) if !record.ends_line() => is_wanted,
            // The last record of a stream counts as a line even without a line feed.
            _ => {
                let is_wanted = self.n_missing > 0;
                self.n_missing = self.n_missing.saturating_sub(1);
                is_wanted
            }
        };
        self.is_in_wanted_line[stream] = Some(is_wanted);
        if is_wanted {
            self.starts[stream] = position;
        }
    }

    /// Whether no record before `position` can be wanted.
    fn is_done(&self, position: u64) -> bool {
        let mut streams = self.is_in_wanted_line.iter().zip(self.starts);
        self.n_missing == 0
            && streams.all(|(is_wanted, start)| {
                *is_wanted != Some(true) || start.saturating_sub(position) > MAX_GAP_BYTES
            })
    }
}
