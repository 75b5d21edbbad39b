//! Unpacks the archive of containerd and runc into a directory that is named after the archive's
//! hash. Also removes the directories of versions that are no longer used.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::archive::{self, Archive, MANIFEST, Manifest};
use crate::error::{Error, cannot};
use crate::paths::{self, Paths};

pub(crate) const CONTAINERD: &str = "bin/containerd";
pub(crate) const RUNC: &str = "bin/runc";
/// The file that marks a directory as completely unpacked. It contains the directory's path. That
/// path is also patched into runc, so a directory that was moved must be unpacked again.
const COMPLETE: &str = "complete";
const NAME_DIGITS: usize = 16;

/// Unpacks an archive if necessary, and returns the directory of its programs.
pub(crate) fn unpack(paths: &Paths, archive: &Archive) -> Result<PathBuf, Error> {
    let directory = paths.programs().join(&archive.sha256()?[..NAME_DIGITS]);
    let location = directory.to_string_lossy();
    // The lock is needed during an upgrade, when the trial run of the new binary unpacks its
    // archive while the running agent removes unused directories.
    let lock = open_lock(paths)?;
    lock.lock().map_err(cannot("lock", &paths.programs()))?;
    if fs::read_to_string(directory.join(COMPLETE)).is_ok_and(|it| it == location) {
        return Ok(directory);
    }
    paths::remove(&directory)?;
    // Remove a partly unpacked directory, because it may have filled the disk.
    fill(&directory, archive).inspect_err(|_| drop(paths::remove(&directory)))?;
    paths::write(&directory.join(COMPLETE), &location)?;
    Ok(directory)
}

fn open_lock(paths: &Paths) -> Result<File, Error> {
    let dir = paths.programs();
    fs::create_dir_all(&dir).and_then(|()| File::open(&dir)).map_err(cannot("create", &dir))
}

fn fill(directory: &Path, archive: &Archive) -> Result<(), Error> {
    archive.verify()?;
    let manifest = archive.manifest()?;
    archive.tar().and_then(|mut tar| tar.unpack(directory)).map_err(|error| {
        match error.kind() {
            ErrorKind::Other | ErrorKind::UnexpectedEof => archive.damaged(error),
            // The message of `tar` only names the entry.
            kind => cannot("unpack containerd into", directory)(kind.into()),
        }
    })?;
    for (name, expected) in &manifest.files {
        let path = directory.join(name);
        let hash = || {
            let file = File::open(&path)?;
            file.sync_all()?;
            archive::sha256(file)
        };
        if hash().map_err(cannot("read", &path))? != *expected {
            return Err(archive.damaged(format!("the checksum of {name} is wrong")));
        }
    }
    set_library_path(directory, &manifest.library_path_placeholder, archive)?;
    [CONTAINERD, RUNC].iter().try_for_each(|program| check_runs(&directory.join(program)))
}

/// Patches runc's library path to point to the bundled libseccomp. runc starts a copy of itself
/// that has no path and no environment, so neither `$ORIGIN` nor `LD_LIBRARY_PATH` would work.
fn set_library_path(directory: &Path, placeholder: &str, archive: &Archive) -> Result<(), Error> {
    // A statically linked runc has no search path.
    if placeholder.is_empty() {
        return Ok(());
    }
    let runc = directory.join(RUNC);
    let path = directory.join("lib");
    let max_bytes = placeholder.len();
    let is_usable = |text: &&str| text.len() <= max_bytes && !text.contains([':', ';', '$']);
    let Some(text) = path.to_str().filter(is_usable) else {
        return Err(Error::LibraryPath { path, max_bytes });
    };
    let content = fs::read(&runc).map_err(cannot("read", &runc))?;
    let offset = memchr::memmem::find(&content, placeholder.as_bytes()).ok_or_else(|| {
        archive
            .damaged("runc does not contain the library path placeholder that the manifest names")
    })?;
    let mut padded = text.as_bytes().to_vec();
    padded.resize(max_bytes, 0);
    let write = || {
        let file = File::options().write(true).open(&runc)?;
        file.write_all_at(&padded, offset as u64)?;
        file.sync_all()
    };
    write().map_err(cannot("write", &runc))
}

fn check_runs(program: &Path) -> Result<(), Error> {
    let reason = match Command::new(program).arg("--version").stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => {
            format!("{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status)
        }
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            format!("{error}. The data directory must not be mounted with noexec.")
        }
        Err(error) => error.to_string(),
    };
    Err(Error::Program { path: program.to_owned(), reason })
}

pub(crate) fn manifest(directory: &Path) -> Result<Manifest, Error> {
    let path = directory.join(MANIFEST);
    fs::read(&path)
        .and_then(|text| Ok(serde_json::from_slice(&text)?))
        .map_err(cannot("read", &path))
}

/// Points the link `current` to a directory of programs.
pub(crate) fn select(paths: &Paths, directory: &Path) -> Result<(), Error> {
    paths::link(&paths.current(), directory.strip_prefix(&paths.directory).unwrap_or(directory))
}

/// Removes all directories of programs except the current one, `running`, and those that shims were
/// started from. A shim needs the runc in its directory, and containerd runs the shim's binary once
/// more to clean up after the shim has died.
pub(crate) fn remove_unused(paths: &Paths, running: &Path) -> Result<(), Error> {
    let lock = open_lock(paths)?;
    if lock.try_lock().is_err() {
        return Ok(());
    }
    let shim = |bundle: &PathBuf| fs::read_to_string(bundle.join("shim-binary-path")).ok();
    let mut used: Vec<PathBuf> = paths.bundles().iter().filter_map(shim).map(Into::into).collect();
    used.push(running.to_owned());
    used.extend(paths.current().canonicalize());
    for directory in paths::list(&paths.programs()) {
        if !used.iter().any(|path| path.starts_with(&directory)) {
            paths::remove(&directory.join(COMPLETE))?;
            paths::remove(&directory)?;
        }
    }
    Ok(())
}
