//! Why a file cannot be used for an upgrade, or a process refuses a step of one.

use std::io;
use std::path::{Path, PathBuf};

use kontiki_io::output::size;

use crate::{MAX_BINARY_BYTES, MAX_TRIAL_S, PART_BYTES};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {action} {}: {reason}", path.display())]
    File { action: &'static str, path: PathBuf, reason: io::Error },
    #[error("the file is neither a 64-bit Linux program nor a .tar or .tar.gz archive")]
    UnknownFormat,
    #[error("the program is incomplete. Download or copy it again.")]
    Truncated,
    #[error(
        "the file is not Kontiki, or is a version from before `kontiki upgrade`. Such a version \
         has to be installed by hand."
    )]
    NotKontiki,
    #[error("the binary is larger than {} MiB", MAX_BINARY_BYTES >> 20)]
    TooLarge,
    #[error("the archive is damaged: {0}")]
    DamagedArchive(io::Error),
    #[error("the archive has {0} files named kontiki, but must have one")]
    NotOneBinary(usize),
    #[error("{0:?} is not a SHA-256 hash")]
    InvalidDigest(String),
    #[error("{} is unusable: {reason}. To run the installed binary instead, delete the directory \
             that contains this file.", path.display())]
    UnusableRecord { path: PathBuf, reason: String },
    #[error("another process is being upgraded in {}", .0.display())]
    InUse(PathBuf),
    #[error("the config of the process has `remote-upgrade = false`")]
    Disabled,
    #[error("the process does not know this request")]
    UnknownRequest,
    #[error("the process is in the middle of another upgrade")]
    Busy,
    #[error(
        "an uploaded chunk must lie within the size of the binary, and have at most \
         {PART_BYTES} bytes"
    )]
    InvalidPart,
    #[error(
        "the trial run of a new binary must last between 1 and {MAX_TRIAL_S} seconds, and have an \
         id of 1 to 64 characters"
    )]
    InvalidTrial,
    #[error("{} needs {} of free space, but has {}", path.display(), size(*needed), size(*free))]
    NoSpace { path: PathBuf, needed: u64, free: u64 },
    #[error("the requested binary has not been uploaded to this process")]
    Missing,
    #[error("the binary was damaged on its way to the machine. Run the upgrade again.")]
    Checksum,
    #[error("the binary is for {0}, but the machine has {arch}", arch = std::env::consts::ARCH)]
    Architecture(String),
    #[error("the new binary does not start on that machine: {0}")]
    Rehearsal(String),
    #[error("the requested trial run of a new binary is not in progress")]
    NoTrial,
    #[error("failed to restart: {0}")]
    Restart(io::Error),
}

/// Names the action and the file of an I/O error.
pub(crate) fn cannot(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    let path = path.to_owned();
    move |reason| Error::File { action, path, reason }
}
