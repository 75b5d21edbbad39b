//! Reads a container's log from its files, in Docker's format or in CRI's.
//!
//! Both formats store a line of more than 16 KiB as several records, which are joined here.

mod files;
mod lines;
mod record;
mod tail;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};

use self::files::LogFiles;
pub use self::files::rotated_path;
use self::lines::Lines;
pub(crate) use self::record::Format;
use self::record::MAX_RECORD_BYTES;
use crate::{Error, LogOptions, Result};

const READ_BYTES: usize = 64 * 1024;
/// A followed log is checked for new records after this pause, which doubles while there are none.
const MIN_POLL: Duration = Duration::from_millis(10);
const MAX_POLL: Duration = Duration::from_millis(200);

pub(crate) type Log = BoxStream<'static, Result<Bytes>>;

/// Opens the log whose current file is at `path`.
pub(crate) async fn open(path: PathBuf, format: Format, options: &LogOptions) -> Result<Reader> {
    let options = options.clone();
    blocking(move || Reader::open(&path, format, &options)).await
}

/// Streams a log. If `ended` is given, the stream waits for new records until that future
/// completes.
pub(crate) fn read(reader: Reader, ended: Option<BoxFuture<'static, ()>>) -> Log {
    let chunks = stream::try_unfold(Some((reader, ended)), |state| async move {
        let Some((mut reader, mut ended)) = state else {
            return Ok(None);
        };
        let mut pause = MIN_POLL;
        loop {
            let text;
            (reader, text) = blocking(move || reader.next().map(|text| (reader, text))).await?;
            match (text, &mut ended) {
                (Some(text), _) => return Ok(Some((text, Some((reader, ended))))),
                (None, None) => return Ok(Some((reader.lines.finish(), None))),
                (None, Some(end)) => {
                    if tokio::time::timeout(pause, end).await.is_ok() {
                        ended = None;
                    }
                    pause = MAX_POLL.min(pause * 2);
                }
            }
        }
    });
    let chunks = chunks.try_filter(|text| std::future::ready(!text.is_empty()));
    chunks.map_ok(Bytes::from).boxed()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error)))
        .map_err(|error| Error::Refused(format!("failed to read the container's log: {error}")))
}

pub(crate) struct Reader {
    format: Format,
    files: LogFiles,
    /// The position of the next read.
    position: u64,
    /// Where to stop, unless the log is followed.
    end: Option<u64>,
    /// For each stream, the position of the first record that is wanted.
    starts: [u64; 2],
    /// The beginning of a record, up to `position`.
    unparsed: Vec<u8>,
    lines: Lines,
}

impl Reader {
    fn open(path: &Path, format: Format, options: &LogOptions) -> io::Result<Self> {
        let files = LogFiles::open(path, format.write_delay())?;
        let end = files.end()?;
        let starts = match options.tail_lines.map(u64::try_from) {
            Some(Ok(n_lines)) => tail::starts(&files, format, end, n_lines)?,
            _ => [0; 2],
        };
        Ok(Self {
            format,
            files,
            position: starts[0].min(starts[1]),
            end: (!options.follow).then_some(end),
            starts,
            unparsed: Vec::new(),
            lines: Lines::new(options),
        })
    }

    /// The text of the next records, which may be empty. `None` if there are no more for now.
    fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let left = self.end.map_or(u64::MAX, |end| end - self.position);
        let n_bytes = left.min(READ_BYTES as u64) as usize;
        let read = self.files.read(self.position, n_bytes)?;
        if read.is_empty() {
            let has_more = self.end.is_none() && self.files.advance(self.position)?;
            return Ok(has_more.then(Vec::new));
        }
        let mut at = self.position - self.unparsed.len() as u64;
        self.position += read.len() as u64;
        self.unparsed.extend_from_slice(&read);
        let last = self.unparsed.iter().rposition(|byte| *byte == b'\n');
        let complete = last.map_or(0, |last| last + 1);
        let mut text = Vec::new();
        for line in self.unparsed[..complete].split_inclusive(|byte| *byte == b'\n') {
            let record = self.format.parse(line).filter(|it| at >= self.starts[it.stream as usize]);
            if let Some(record) = record {
                self.lines.push(&record, &mut text);
            }
            at += line.len() as u64;
        }
        self.unparsed.drain(..complete);
        if self.unparsed.len() > MAX_RECORD_BYTES {
            self.unparsed.clear();
        }
        Ok(Some(text))
    }
}

#[cfg(test)]
mod tests;
