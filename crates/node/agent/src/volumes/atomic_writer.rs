//! Writes the files of a volume into a new directory and switches to it by one rename (upstream
//! `pkg/volume/util/atomic_writer.go`).
//!
//! A reader sees all old files or all new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::{Component, Path};
use std::{fs, io};

use super::dirs::make_dir;

/// The symbolic link to the current set of files.
const CURRENT: &str = "..data";
/// The mode of a file while it is being written.
const PRIVATE_MODE: u32 = 0o600;

pub type Files = BTreeMap<String, File>;

pub struct File {
    pub bytes: Vec<u8>,
    pub mode: u32,
    /// The owner's uid; `None` for the agent's user.
    pub owner: Option<u32>,
}

impl File {
    pub fn new(bytes: impl Into<Vec<u8>>, mode: u32) -> Self {
        Self {
            bytes: bytes.into(),
            mode,
            owner: None,
        }
    }
}

pub fn has_written(root: &Path) -> bool {
    fs::symlink_metadata(root.join(CURRENT)).is_ok()
}

/// Replaces the files of the volume at `root`, unless they are the same.
pub fn write(root: &Path, files: &Files, group: Option<i64>) -> io::Result<()> {
    let current = root.join(CURRENT);
    if is_current(&current, files) {
        return Ok(());
    }
    make_dir(root, 0o755)?;
    let old = fs::read_link(&current).ok();
    let last = old.as_ref().map(|old| old.to_string_lossy());
    let last = last.and_then(|last| last.trim_start_matches("..set_").parse::<u64>().ok());
    let name = format!("..set_{}", last.unwrap_or(0) + 1);
    let fresh = root.join(&name);
    let _ = fs::remove_dir_all(&fresh);
    make_dir(&fresh, 0o755)?;
    for (path, file) in files {
        let is_within = |part| matches!(part, Component::Normal(_));
        if !Path::new(path).components().all(is_within) {
            let message = format!("path {path:?} must stay within the volume");
            return Err(io::Error::other(message));
        }
        write_file(&fresh.join(path), file, group)?;
    }
    let temporary = root.join("..data_tmp");
    let _ = fs::remove_file(&temporary);
    symlink(&name, &temporary)?;
    fs::rename(&temporary, &current)?;
    link_names(root, files)?;
    if let Some(old) = old {
        fs::remove_dir_all(root.join(old))?;
    }
    Ok(())
}

fn write_file(path: &Path, file: &File, group: Option<i64>) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    write_private(path, &file.bytes)?;
    let group = group.map(|group| group as u32);
    if file.owner.is_some() || group.is_some() {
        chown(path, file.owner, group)?;
    }
    let readable = if group.is_some() { 0o440 } else { 0 };
    fs::set_permissions(path, fs::Permissions::from_mode(file.mode | readable))
}

/// Creates a file that only its owner can read.
fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(PRIVATE_MODE)
        .open(path)?;
    io::Write::write_all(&mut file, bytes)
}

/// The visible names are links into the current set.
fn link_names(root: &Path, files: &Files) -> io::Result<()> {
    let first = |path: &String| path.split('/').next().unwrap_or("").to_owned();
    let names: BTreeSet<String> = files.keys().map(first).collect();
    for name in &names {
        let link = root.join(name);
        if fs::symlink_metadata(&link).is_err() {
            symlink(Path::new(CURRENT).join(name), &link)?;
        }
    }
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with("..") && !names.contains(&name) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn is_current(current: &Path, files: &Files) -> bool {
    current.exists()
        && count_files(current) == files.len()
        && files
            .iter()
            .all(|(path, file)| fs::read(current.join(path)).is_ok_and(|there| there == file.bytes))
}

fn count_files(dir: &Path) -> usize {
    crate::files::list(dir)
        .map(|path| if path.is_dir() { count_files(&path) } else { 1 })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn write_replaces_all_files_atomically() {
        let root = TempDir::new();
        let mut files = Files::new();
        files.insert("token".into(), File::new("one", 0o600));
        files.insert("a/b".into(), File::new("deep", 0o644));
        write(&root, &files, None).unwrap();
        let first = fs::read_link(root.join("..data")).unwrap();
        write(&root, &files, None).unwrap();
        assert_eq!(fs::read_link(root.join("..data")).unwrap(), first);

        files.remove("a/b");
        files.insert("token".into(), File::new("two", 0o600));
        write(&root, &files, None).unwrap();
        assert_eq!(fs::read(root.join("token")).unwrap(), b"two");
        let mode = fs::metadata(root.join("token")).unwrap().permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
        assert!(!root.join("a").exists() && !root.join(first).exists());
    }
}
