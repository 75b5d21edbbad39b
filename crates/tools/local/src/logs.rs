//! Reads the logs of a local cluster's processes, merged by time.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result};

use crate::layout::Layout;

/// A longer line is returned in pieces.
const MAX_LINE_BYTES: usize = 1 << 20;
const BLOCK_BYTES: u64 = 64 * 1024;

/// The names of the processes that have a log, in order.
pub fn names(layout: &Layout) -> Vec<String> {
    let entries = fs::read_dir(layout.logs()).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|it| Some(it.file_name().to_str()?.strip_suffix(".log")?.to_owned()))
        .collect();
    names.sort();
    names
}

/// Several logs that may still grow.
pub struct Logs(Vec<Log>);

struct Log {
    name: String,
    file: BufReader<File>,
    /// The next line, or as much of it as has been written.
    line: Vec<u8>,
    /// The time of the last line that had one. Lines without a time are sorted directly after that
    /// line.
    time: Vec<u8>,
}

impl Logs {
    /// Opens the logs of these processes, each at its last `tail` lines, or else at its beginning.
    pub fn open(layout: &Layout, names: &[String], tail: Option<usize>) -> Result<Self> {
        let open = |name: &String| {
            let path = layout.logs().join(format!("{name}.log"));
            let file = File::open(&path).and_then(|mut file| {
                let start = tail.map_or(Ok(0), |n_lines| start_of_tail(&file, n_lines))?;
                file.seek(SeekFrom::Start(start)).map(|_| file)
            });
            let file = file.with_context(|| format!("cannot read {}", path.display()))?;
            Ok(Log {
                name: name.clone(),
                file: BufReader::new(file),
                line: Vec::new(),
                time: Vec::new(),
            })
        };
        names.iter().map(open).collect::<Result<_>>().map(Self)
    }

    /// The oldest unread line and the name of its process; `None` if there is no complete line at
    /// the moment.
    pub fn next_line(&mut self) -> Result<Option<(&str, String)>> {
        for log in &mut self.0 {
            log.fill().with_context(|| format!("cannot read the log of {}", log.name))?;
        }
        let complete = self.0.iter_mut().filter(|log| log.is_complete());
        let Some(log) = complete.min_by(|a, b| a.time.cmp(&b.time)) else {
            return Ok(None);
        };
        let line = String::from_utf8_lossy(&log.line).trim_end().to_owned();
        log.line.clear();
        Ok(Some((&log.name, line)))
    }
}

impl Log {
    fn is_complete(&self) -> bool {
        self.line.ends_with(b"\n") || self.line.len() >= MAX_LINE_BYTES
    }

    fn fill(&mut self) -> io::Result<()> {
        if self.is_complete() {
            return Ok(());
        }
        let room = (MAX_LINE_BYTES - self.line.len()) as u64;
        let n_read = (&mut self.file).take(room).read_until(b'\n', &mut self.line)?;
        // The file has been truncated, so start again from its beginning.
        if n_read == 0 && self.file.get_ref().metadata()?.len() < self.file.stream_position()? {
            self.file.rewind()?;
            self.line.clear();
        }
        let word = self.line.split(|byte| *byte == b' ').next().unwrap_or_default();
        // Times in the same format can be compared as strings.
        if word.first().is_some_and(u8::is_ascii_digit) && word.ends_with(b"Z") {
            self.time = word.to_vec();
        }
        Ok(())
    }
}

/// The position of the first of the last `n_lines` complete lines.
fn start_of_tail(file: &File, n_lines: usize) -> io::Result<u64> {
    let mut end = file.metadata()?.len();
    let mut n_breaks = 0;
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES);
        let mut block = vec![0; (end - start) as usize];
        file.read_exact_at(&mut block, start)?;
        for (idx, _) in block.iter().enumerate().rev().filter(|(_, it)| **it == b'\n') {
            if n_breaks == n_lines {
                return Ok(start + idx as u64 + 1);
            }
            n_breaks += 1;
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(logs: &mut Logs) -> Vec<String> {
        let next = || Some(logs.next_line().unwrap()?.1);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn logs_are_merged_by_time_and_followed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        fs::create_dir(layout.logs()).unwrap();
        let write = |name: &str, text: &str| fs::write(layout.logs().join(name), text).unwrap();
        write("node-1.log", "2Z b\nno time\n5Z e\n");
        write("server-1.log", "1Z a\n3Z c\n6Z unfin");
        let open = |tail| Logs::open(&layout, &names(&layout), tail).unwrap();
        assert_eq!(drain(&mut open(None)), ["1Z a", "2Z b", "no time", "3Z c", "5Z e"]);
        assert_eq!(drain(&mut open(Some(1))), ["3Z c", "5Z e"]);

        let mut logs = open(Some(0));
        assert!(drain(&mut logs).is_empty());
        write("server-1.log", "1Z a\n3Z c\n6Z unfinished\n");
        assert_eq!(drain(&mut logs), ["6Z unfinished"]);
        write("node-1.log", "7Z new\n");
        assert!(drain(&mut logs).is_empty());
        assert_eq!(drain(&mut logs), ["7Z new"]);
    }
}
