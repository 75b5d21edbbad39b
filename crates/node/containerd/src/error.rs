//! The errors of unpacking, starting and removing the built-in containerd.

use std::io;
use std::path::{Path, PathBuf};

use crate::ARCHIVE_VARIABLE;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {action} {}: {reason}", path.display())]
    File { action: &'static str, path: PathBuf, reason: io::Error },
    #[error(
        "this build of Kontiki carries no containerd. Use a release that includes containerd, or \
         set {ARCHIVE_VARIABLE} to an archive from scripts/runtime-bundle."
    )]
    NoArchive,
    #[error(
        "the archive of containerd in {} is damaged: {reason}. Download or copy the file again.",
        path.display()
    )]
    DamagedArchive { path: PathBuf, reason: String },
    #[error(
        "runc cannot load libraries from {}. The path must be UTF-8, have at most {max_bytes} \
         bytes, and not contain `:`, `;` or `$`. Choose another data directory.",
        path.display()
    )]
    LibraryPath { path: PathBuf, max_bytes: usize },
    #[error("{} does not run on this machine: {reason}", path.display())]
    Program { path: PathBuf, reason: String },
    #[error("invalid config for containerd in {}: {reason}", path.display())]
    DropIn { path: PathBuf, reason: String },
    #[error("containerd did not start: {reason}. See the log {} for details.", log.display())]
    Start { reason: String, log: PathBuf },
    #[error("containerd cannot start a sandbox: {0}")]
    Sandbox(String),
    #[error(
        "{} is on {kind}, which cannot hold the layers of containers. Mount a file system such as \
         ext4 or XFS there, or choose another data directory.",
        path.display()
    )]
    FileSystem { path: PathBuf, kind: &'static str },
    #[error(
        "containerd's store in {} was replaced recently, and is damaged again: {reason}. Check the \
         disk, and then restart the agent.",
        path.display()
    )]
    DamagedAgain { path: PathBuf, reason: String },
    #[error("containerd's process {0} did not exit, even after SIGKILL")]
    Unkillable(i32),
}

/// Names the action and the file of an I/O error.
pub(crate) fn cannot(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |reason| Error::File { action, path, reason }
}
