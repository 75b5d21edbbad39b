//! Unpacks a tar archive from a container. The container may be hostile, so the archive is not
//! trusted.
//!
//! Nothing is written outside of the destination: each entry must lie within the file or directory
//! that was requested, and no symbolic link below the destination is followed.

use std::cell::Cell;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_io::output;
use tar::{Archive, Entry, EntryType};

/// The size limit for the headers of one entry. It is needed because long names and attributes are
/// held in memory. The limit also applies to the padding after the last entry.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// The permissions that a directory needs while it is filled.
const OWNER_ACCESS: u32 = 0o700;

/// Unpacks `member`, the requested file or directory in the archive, into `directory` as `name`. If
/// `name` is empty, the contents of `member` go directly into `directory`.
pub fn read(reader: impl Read, member: &Path, directory: &Path, name: &Path) -> Result<()> {
    let left = Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(Limited { inner: reader, left: &left });
    let mut destination = Destination { member, directory, name, restricted: Vec::new() };
    let mut is_empty = true;
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        left.set(u64::MAX);
        destination.add(&mut entry, &path).with_context(|| format!("cannot unpack {path:?}"))?;
        left.set(MAX_HEADER_BYTES);
        is_empty = false;
    }
    ensure!(!is_empty, "the container has sent no files");
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    for (path, mode) in destination.restricted.iter().rev() {
        fs::set_permissions(path, Permissions::from_mode(*mode))?;
    }
    Ok(())
}

struct Destination<'a> {
    member: &'a Path,
    directory: &'a Path,
    name: &'a Path,
    /// The directories whose modes would prevent writes. They get these modes at the end.
    restricted: Vec<(PathBuf, u32)>,
}

impl Destination<'_> {
    fn add(&mut self, entry: &mut Entry<'_, impl Read>, path: &Path) -> Result<()> {
        let target = self.locate(path)?;
        let type_ = entry.header().entry_type();
        let existing = match target.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found?),
        };
        if target == self.directory {
            ensure!(type_.is_dir(), "expected a directory");
            return Ok(());
        }
        // As with Docker, a directory neither replaces another type of file nor is replaced by one.
        if existing.as_ref().is_some_and(|it| it.is_dir() != type_.is_dir()) {
            bail!(
                "cannot replace {}: a directory and a file cannot replace each other",
                target.display()
            );
        }
        match type_ {
            EntryType::Directory => {
                if existing.is_none() {
                    fs::create_dir(&target)?;
                }
                let mode = entry.header().mode()? & 0o777;
                fs::set_permissions(&target, Permissions::from_mode(mode | OWNER_ACCESS))?;
                if mode & OWNER_ACCESS != OWNER_ACCESS {
                    self.restricted.push((target, mode));
                }
            }
            EntryType::Link => {
                let original =
                    self.locate(&entry.link_name()?.context("the link has no target")?)?;
                if existing.is_some() {
                    fs::remove_file(&target)?;
                }
                fs::hard_link(original, &target)?;
            }
            // `unpack` replaces an existing file or link instead of writing through it, and drops
            // the setuid and setgid bits.
            EntryType::Regular | EntryType::Symlink => drop(entry.unpack(&target)?),
            _ => output::warn(&format!("{path:?} is not copied: it is a pipe or device")),
        }
        Ok(())
    }

    /// The local path for a name in the archive.
    fn locate(&self, path: &Path) -> Result<PathBuf> {
        let is_plain = |it: Component<'_>| matches!(it, Component::Normal(_));
        let relative =
            path.strip_prefix(self.member).ok().filter(|it| it.components().all(is_plain));
        let relative = relative.with_context(|| format!("{path:?} is outside of the source"))?;
        let mut target = self.directory.to_owned();
        for (depth, component) in self.name.components().chain(relative.components()).enumerate() {
            let is_directory = depth == 0 || target.symlink_metadata()?.is_dir();
            ensure!(is_directory, "{} is not a directory", target.display());
            target.push(component);
        }
        Ok(target)
    }
}

/// A reader that fails after `left` bytes.
struct Limited<'a, R> {
    inner: R,
    left: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        let left = self.left.get().checked_sub(length as u64);
        self.left.set(left.ok_or_else(|| io::Error::other("a header exceeds 1 MiB"))?);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use tar::EntryType::{Directory, Link, Regular, Symlink};
    use tar::{Builder, Header};

    use super::*;
    use crate::cp::pack;

    #[test]
    fn packed_tree_arrives_under_its_new_name() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        let long = format!("sub/{}", "x".repeat(150));
        fs::create_dir_all(source.join("sub")).unwrap();
        fs::write(source.join(&long), "text").unwrap();
        fs::set_permissions(source.join(&long), Permissions::from_mode(0o4755)).unwrap();
        std::os::unix::fs::symlink("../missing", source.join("link")).unwrap();
        let mut archive = Vec::new();
        pack::write(&mut archive, &source, Path::new("app")).unwrap();
        // The second round overwrites the first copy, and the third copies only the contents.
        for name in ["copy", "copy", ""] {
            read(&archive[..], Path::new("app"), dir.path(), Path::new(name)).unwrap();
            let copy = dir.path().join(name);
            assert_eq!(fs::read_to_string(copy.join(&long)).unwrap(), "text");
            assert_eq!(copy.join(&long).metadata().unwrap().permissions().mode() & 0o7777, 0o755);
            assert_eq!(fs::read_link(copy.join("link")).unwrap(), Path::new("../missing"));
        }
    }

    /// An archive of empty entries, whose names are not validated.
    fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        for (type_, name, link) in entries {
            let mut header = Header::new_gnu();
            header.set_entry_type(*type_);
            header.set_size(0);
            header.set_mode(0o755);
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
            header.set_cksum();
            archive.append(&header, io::empty()).unwrap();
        }
        archive.into_inner().unwrap()
    }

    #[test]
    fn nothing_is_written_outside_of_the_destination() {
        let root = (Directory, "./", "");
        for (entries, is_accepted) in [
            (&[root, (Regular, "./../kept", "")][..], false),
            (&[root, (Regular, "kept", "")], false),
            (&[(Symlink, ".", "."), (Regular, "./kept", "")], false),
            (&[root, (Symlink, "./up", ".."), (Regular, "./up/kept", "")], false),
            (&[root, (Symlink, "./up", ".."), (Directory, "./up", "")], false),
            (&[root, (Symlink, "./up", ".."), (Link, "./a", "./up/kept")], false),
            (&[root, (Link, "./a", "./../kept")], false),
            (&[root, (Symlink, "./a", "../kept"), (Regular, "./a", "")], true),
            (&[root, (Regular, "./a", ""), (Link, "./b", "./a")], true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("kept"), "text").unwrap();
            let result = read(&archive(entries)[..], Path::new("."), dir.path(), Path::new("copy"));
            assert_eq!(result.is_ok(), is_accepted, "{entries:?}: {result:?}");
            assert_eq!(fs::read_to_string(dir.path().join("kept")).unwrap(), "text");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        }
    }

    #[test]
    fn huge_header_is_refused() {
        let mut archive = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_size(0);
        let name = "x".repeat(2 * MAX_HEADER_BYTES as usize);
        archive.append_data(&mut header, name, io::empty()).unwrap();
        let archive = archive.into_inner().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let error = read(&archive[..], Path::new("."), dir.path(), Path::new("")).unwrap_err();
        assert!(error.to_string().contains("exceeds 1 MiB"), "{error}");
    }
}
