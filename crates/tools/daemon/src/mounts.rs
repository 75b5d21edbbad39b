//! Reads mount points from `/etc/fstab` and from the kernel's mount table, which has the same
//! format (`fstab(5)`).

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

pub(crate) const TABLE: &str = "/proc/self/mounts";
/// How many symbolic links are followed in one path. Linux has the same limit.
const MAX_LINKS: usize = 40;

/// The directories and files on which something is mounted now.
pub fn current() -> Result<Vec<PathBuf>> {
    let table = fs::read(TABLE).context("cannot list the mounts")?;
    Ok(points(&String::from_utf8_lossy(&table)))
}

/// The mount points that an fstab file mounts at each boot, with symbolic links resolved.
pub(crate) fn at_boot(fstab: &Path) -> Result<Vec<PathBuf>> {
    let table = match fs::read(fstab) {
        Ok(table) => table,
        // Containers may have no such file, and hardened systems hide it from ordinary users.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            return Ok(Vec::new());
        }
        Err(error) => return Err(error).context(format!("cannot read {}", fstab.display())),
    };
    // Resolve only the parent of a mount point, because accessing the mount point itself would hang
    // if it is an unreachable network share. A mount point that is a symbolic link is resolved
    // completely.
    let real = |point: PathBuf| match (point.parent(), point.file_name()) {
        (Some(parent), Some(name)) if point.read_link().is_err() => real_path(parent).join(name),
        _ => real_path(&point),
    };
    Ok(points(&String::from_utf8_lossy(&table)).into_iter().map(real).collect())
}

/// The mount points in a table, except for swap space and entries with the option `noauto`.
pub fn points(table: &str) -> Vec<PathBuf> {
    let point = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let source = fields.next()?;
        let point = fields.next()?;
        let is_manual =
            fields.nth(1).is_some_and(|options| options.split(',').any(|it| it == "noauto"));
        let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
        let unescape = |text: String, (escape, plain)| text.replace(escape, plain);
        (!source.starts_with('#') && point.starts_with('/') && !is_manual)
            .then(|| escapes.into_iter().fold(point.to_owned(), unescape).into())
    };
    table.trim_start_matches('\u{feff}').lines().filter_map(point).collect()
}

/// Like `canonicalize`, but the path does not have to exist. This also follows a link whose target
/// is on a disk that is not mounted yet.
pub(crate) fn real_path(path: &Path) -> PathBuf {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for _ in 0..MAX_LINKS {
        let Some((parent, rest)) = path
            .ancestors()
            .find_map(|it| Some((it.canonicalize().ok()?, path.strip_prefix(it).ok()?)))
        else {
            break;
        };
        let mut names = rest.components();
        let Some(missing) = names.next() else { return parent };
        match parent.join(missing).read_link() {
            Ok(target) => path = parent.join(target).join(names),
            Err(_) => return parent.join(rest),
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn fstab_is_read_as_people_write_it() {
        let table = "\u{feff}# /old ext4\r\n\r\n  UUID=1\t/my\\040data/  ext4 defaults,nofail 0 2\r\n\
                     /swapfile none swap sw\n/dev/sr0 /media udf user,noauto\r\n/dev/b /short\nbroken\n";
        assert_eq!(points(table), ["/my data", "/short"].map(PathBuf::from));
    }

    #[test]
    fn dangling_links_are_followed_and_loops_end() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().canonicalize().unwrap();
        symlink("disk/kontiki", dir.join("link")).unwrap();
        assert_eq!(real_path(&dir.join("link/server")), dir.join("disk/kontiki/server"));
        symlink("loop", dir.join("loop")).unwrap();
        assert_eq!(real_path(&dir.join("loop/server")), dir.join("loop/server"));
    }
}
