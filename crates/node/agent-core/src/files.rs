//! Helpers for the files that the agent keeps on its machine.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::de::DeserializeOwned;

#[derive(Debug, thiserror::Error)]
#[error("{0}: {1}")]
pub struct PathError(PathBuf, #[source] io::Error);

/// For `map_err`: adds the path to an I/O error.
pub fn with_path(path: &Path) -> impl Fn(io::Error) -> PathError + Copy {
    move |error| PathError(path.to_owned(), error)
}

/// The paths in a directory; none if it cannot be read.
pub fn list(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Reads a JSON file, and logs any failure other than a missing file.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    // serde's own message is left out, because it may quote credentials.
    let corrupt = |error: serde_json::Error| {
        let kind = error.classify();
        let line = error.line();
        let column = error.column();
        io::Error::other(format!("{kind:?} error at line {line}, column {column}"))
    };
    let value = fs::read(path).and_then(|json| serde_json::from_slice(&json).map_err(corrupt));
    value.inspect_err(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, path = %path.display(), "ignoring a corrupt or unreadable JSON file");
        }
    })
}
