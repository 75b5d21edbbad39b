//! Reads and writes JSON files that contain a list of items and the version of the file format.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_io::atomic_file::{self, Durability, Mode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    items: Vec<T>,
}

/// The items of a file; `None` if it is missing or unreadable.
pub fn read<T: DeserializeOwned>(path: &Path) -> Option<Vec<T>> {
    let Versioned { version, items } = files::read_json(path).ok()?;
    if version != VERSION {
        tracing::warn!(version, path = %path.display(), "ignoring a file of an unknown version");
        return None;
    }
    Some(items)
}

pub fn write<T: Serialize>(path: &Path, items: Vec<T>) -> Result<(), PathError> {
    let written = || -> io::Result<()> {
        let json = serde_json::to_vec(&Versioned { version: VERSION, items })?;
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let temporary = path.with_extension("tmp");
        atomic_file::replace(path, &temporary, Mode::DEFAULT, Durability::SyncFile, |file| {
            file.write_all(&json)
        })
    };
    written().map_err(with_path(path))
}
