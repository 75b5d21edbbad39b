//! The files of a container's log as one sequence of bytes: the rotated file, then the current one
//! and its successors.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) struct LogFiles {
    path: PathBuf,
    /// The file that was already rotated when the log was opened. It begins at position 0.
    rotated: Option<File>,
    current: File,
    /// The position at which `current` begins.
    current_start: u64,
    /// How long a file can still grow once it has a successor.
    write_delay: Duration,
}

impl LogFiles {
    pub fn open(path: &Path, write_delay: Duration) -> io::Result<Self> {
        // During a rotation, there is a moment without a current file.
        let current =
            File::open(path).or_else(|error| File::open(rotated_path(path)).map_err(|_| error))?;
        let rotated = open_other(&rotated_path(path), &current)?;
        let current_start = match &rotated {
            Some(rotated) => rotated.metadata()?.len(),
            None => 0,
        };
        Ok(Self { path: path.to_owned(), rotated, current, current_start, write_delay })
    }

    /// The position after the last byte of the current file.
    pub fn end(&self) -> io::Result<u64> {
        Ok(self.current_start + self.current.metadata()?.len())
    }

    /// Reads `n_bytes` from a position, or fewer at the end of the current file.
    pub fn read(&self, position: u64, n_bytes: usize) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; n_bytes];
        let mut filled = 0;
        while filled < n_bytes {
            let at = position + filled as u64;
            let rest = &mut buffer[filled..];
            let n_read = match (at.checked_sub(self.current_start), &self.rotated) {
                (Some(offset), _) => self.current.read_at(rest, offset)?,
                (None, Some(rotated)) => rotated.read_at(rest, at)?,
                (None, None) => 0,
            };
            if n_read == 0 {
                break;
            }
            filled += n_read;
        }
        buffer.truncate(filled);
        Ok(buffer)
    }

    /// Handles rotation and truncation after a read at `position` found nothing. From `position`
    /// on, the log continues with the next file if the engine has begun one, or with the beginning
    /// of the current file if that has been truncated. Returns whether there may be more to read.
    pub fn advance(&mut self, position: u64) -> io::Result<bool> {
        // The order matters: once there is a successor, the length of the current file is final.
        let successor = open_other(&self.path, &self.current)?;
        if successor.is_some() {
            std::thread::sleep(self.write_delay);
        }
        let end = self.end()?;
        if end > position && position >= self.current_start {
            return Ok(true);
        }
        if let Some(successor) = successor {
            // The engine may have rotated twice since the last read.
            let between = open_other(&rotated_path(&self.path), &self.current)?;
            self.current = between.unwrap_or(successor);
        } else if end == position {
            return Ok(false);
        }
        self.rotated = None;
        self.current_start = position;
        Ok(true)
    }
}

/// Where the file at `path` is after its rotation.
pub fn rotated_path(path: &Path) -> PathBuf {
    let mut rotated = path.as_os_str().to_owned();
    rotated.push(".1");
    rotated.into()
}

/// Opens the file at a path, unless there is none or it is `known`.
fn open_other(path: &Path, known: &File) -> io::Result<Option<File>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    Ok((file.metadata()?.ino() != known.metadata()?.ino()).then_some(file))
}
