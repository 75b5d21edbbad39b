//! Writes the files of a volume into a new directory and switches to it by one rename (upstream
//! `pkg/volume/util/atomic_writer.go`).
//!
//! A reader sees all old files or all new ones.
//!
//! ```text
//! ..set_7/      the files
//! ..data        link to the current set
//! ..pin_main    link to the set of which the container `main` has mounted a directory (`subPath`)
//! app.conf      link to ..data/app.conf
//! certs/        a mount point of another volume; these are the only visible entries that are not links
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use super::dirs::{make_dir, make_volume_root};

/// The symbolic link to the current set of files.
const CURRENT: &str = "..data";
const SET_PREFIX: &str = "..set_";
const PIN_PREFIX: &str = "..pin_";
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
        Self { bytes: bytes.into(), mode, owner: None }
    }
}

pub fn has_written(root: &Path) -> bool {
    fs::symlink_metadata(root.join(CURRENT)).is_ok()
}

/// Replaces the files of the volume at `root`, unless they are the same.
pub fn write(root: &Path, files: &Files, group: Option<i64>) -> io::Result<()> {
    let current = root.join(CURRENT);
    if is_current(&current, files) {
        // An earlier write may have been interrupted between the switch and the links.
        return link_names(root);
    }
    // With a group, the root has the setgid bit, so all directories and links inherit the group.
    make_volume_root(root, group)?;
    let old = fs::read_link(&current).ok();
    let last = old
        .as_ref()
        .map(|old| old.to_string_lossy())
        .and_then(|last| last.trim_start_matches(SET_PREFIX).parse::<u64>().ok());
    let name = format!("{SET_PREFIX}{}", last.unwrap_or(0) + 1);
    let fresh = root.join(&name);
    // An interrupted write may have left this directory. If its files cannot be removed, writing
    // them again fails.
    let _ = fs::remove_dir_all(&fresh);
    make_dir(&fresh, if group.is_some() { 0o2755 } else { 0o755 })?;
    for (path, file) in files {
        let is_within = |part| matches!(part, Component::Normal(_));
        if !Path::new(path).components().all(is_within) {
            return Err(io::Error::other(format!("path {path:?} must stay within the volume")));
        }
        write_file(&fresh.join(path), file, group)?;
    }
    replace_link(root, CURRENT, Path::new(&name))?;
    link_names(root)?;
    remove_unused_sets(root)
}

/// The path of a container's `subPath` within the volume at `root`. Such a mount gets no updates,
/// so if it is a directory, its set of files is kept until the container starts again.
pub fn pin_sub_path(root: &Path, sub_path: &str, container: &str) -> io::Result<String> {
    let mut parts =
        Path::new(sub_path).components().filter(|part| *part != Component::CurDir).peekable();
    let is_below = parts.peek().is_some() && parts.all(|part| matches!(part, Component::Normal(_)));
    let in_set = format!("{CURRENT}/{sub_path}");
    if !is_below || !root.join(&in_set).exists() {
        return Ok(sub_path.to_owned());
    }
    if root.join(&in_set).is_dir() {
        let set = fs::read_link(root.join(CURRENT))?;
        replace_link(root, &format!("{PIN_PREFIX}{container}"), &set)?;
    }
    Ok(in_set)
}

fn replace_link(root: &Path, name: &str, target: &Path) -> io::Result<()> {
    let temporary = root.join("..data_tmp");
    // An interrupted write may have left this link. If it cannot be removed, `symlink` fails.
    let _ = fs::remove_file(&temporary);
    symlink(target, &temporary)?;
    fs::rename(&temporary, root.join(name))
}

fn remove_unused_sets(root: &Path) -> io::Result<()> {
    let mut sets = Vec::new();
    let mut used = BTreeSet::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(SET_PREFIX) {
            sets.push(PathBuf::from(name));
        } else if (name == CURRENT || name.starts_with(PIN_PREFIX))
            && entry.file_type()?.is_symlink()
        {
            used.insert(fs::read_link(entry.path())?);
        }
    }
    sets.iter()
        .filter(|set| !used.contains(*set))
        .try_for_each(|set| fs::remove_dir_all(root.join(set)))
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
    let mut file = options.write(true).create_new(true).mode(PRIVATE_MODE).open(path)?;
    io::Write::write_all(&mut file, bytes)
}

/// Makes the files of the current set visible, through links. Mount points stay, because removing
/// one would unmount it in its container; a directory that leads to one gets links for its own
/// entries.
pub fn link_names(root: &Path) -> io::Result<()> {
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        let in_set = Path::new(CURRENT).join(&dir);
        let mut unlinked: BTreeSet<_> = kontiki_agent_core::files::list(&root.join(&in_set))
            .filter_map(|path| Some(path.file_name()?.to_owned()))
            .collect();
        for entry in fs::read_dir(root.join(&dir))? {
            let entry = entry?;
            let name = entry.file_name();
            let kind = entry.file_type()?;
            let is_in_set = unlinked.remove(&name);
            if dir.as_os_str().is_empty() && name.as_encoded_bytes().starts_with(b"..") {
                continue;
            }
            if kind.is_dir() {
                pending.push(dir.join(name));
            } else if kind.is_file() {
                copy_in_place(&root.join(&in_set).join(name), &entry.path())?;
            } else if !is_in_set {
                fs::remove_file(entry.path())?;
            }
        }
        let to_root: PathBuf = dir.iter().map(|_| Component::ParentDir).collect();
        for name in unlinked {
            symlink(to_root.join(&in_set).join(&name), root.join(&dir).join(&name))?;
        }
    }
    Ok(())
}

/// Gives a file that is a mount point the content of the file that it hides, for the containers
/// that mount nothing on it.
fn copy_in_place(original: &Path, mount_point: &Path) -> io::Result<()> {
    let Some(metadata) = fs::metadata(original).ok().filter(fs::Metadata::is_file) else {
        return overwrite(mount_point, b"");
    };
    chown(mount_point, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(mount_point, metadata.permissions())?;
    let bytes = fs::read(original)?;
    if fs::read(mount_point)? != bytes {
        overwrite(mount_point, &bytes)?;
    }
    Ok(())
}

/// Unlike `fs::write`, this does not use `O_CREAT`, which `fs.protected_regular` denies even to
/// root for another user's file in a sticky directory.
fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).truncate(true).open(path)?;
    io::Write::write_all(&mut file, bytes)
}

fn is_current(current: &Path, files: &Files) -> bool {
    current.exists()
        && count_files(current) == files.len()
        && files
            .iter()
            .all(|(path, file)| fs::read(current.join(path)).is_ok_and(|there| there == file.bytes))
}

fn count_files(dir: &Path) -> usize {
    kontiki_agent_core::files::list(dir)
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

    #[test]
    fn directory_of_a_sub_path_is_kept_until_its_container_restarts() {
        let root = TempDir::new();
        let update = |content: &str| {
            let files = Files::from([("conf.d/a".into(), File::new(content, 0o644))]);
            write(&root, &files, None).unwrap();
        };
        let pin = |sub_path| pin_sub_path(&root, sub_path, "main").unwrap();
        update("one");
        let mounted = root.join(pin("./conf.d")).canonicalize().unwrap();
        update("two");
        assert_eq!(fs::read(mounted.join("a")).unwrap(), b"one");
        pin("conf.d");
        update("three");
        assert!(!mounted.exists());
        for unchanged in [".", "missing", "../conf.d", "/conf.d"] {
            assert_eq!(pin(unchanged), unchanged);
        }
    }

    #[test]
    fn links_of_an_interrupted_write_are_completed() {
        let root = TempDir::new();
        let files = Files::from([("token".into(), File::new("one", 0o644))]);
        write(&root, &files, None).unwrap();
        fs::remove_file(root.join("token")).unwrap();
        write(&root, &files, None).unwrap();
        assert_eq!(fs::read(root.join("token")).unwrap(), b"one");
    }

    #[test]
    fn directories_and_links_have_the_kubelets_modes_and_group() {
        let dir = TempDir::new();
        let files = Files::from([("a/b".into(), File::new("x", 0o644))]);
        let stat = |path: &str| fs::symlink_metadata(dir.join(path)).unwrap();
        let mode = |path: &str| stat(path).mode() & 0o7777;
        write(&dir.join("disk"), &files, None).unwrap();
        assert_eq!([mode("disk"), mode("disk/..set_1")], [0o777, 0o755]);

        // Only root may choose a group other than its own.
        let group = if stat("disk").uid() == 0 { 4000 } else { stat("disk").gid() };
        make_dir(&dir.join("memory"), 0o1777).unwrap();
        write(&dir.join("memory"), &files, Some(group.into())).unwrap();
        assert_eq!([mode("memory"), mode("memory/..set_1")], [0o3777, 0o2755]);
        assert_eq!(mode("memory/..set_1/a") & 0o2000, 0o2000);
        for path in ["memory", "memory/..data", "memory/a", "memory/..set_1/a"] {
            assert_eq!(stat(path).gid(), group, "{path}");
        }
    }
}
