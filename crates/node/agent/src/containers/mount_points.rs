//! Creates the mount points for mounts that are nested in a ConfigMap, Secret, projected or
//! downward API volume (upstream `MakeNestedMountpoints`). The engine cannot create them, because
//! these volumes are read-only in the container.
//!
//! Mount points in other volumes are left to the engine, which creates them inside the container's
//! root.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use kontiki_agent_volumes::atomic_writer;
use kontiki_agent_volumes::dirs::make_dir;
use kontiki_runtime::ContainerSpec;

use super::Error;

/// How many directories deep a mount point may be in its volume.
const MAX_DEPTH: usize = 32;

/// Creates the mount points. `written_sources` are the host paths of the mounts that
/// [`atomic_writer`] fills.
pub fn create(spec: &ContainerSpec, written_sources: &BTreeSet<String>) -> Result<(), Error> {
    // Images have no host path. The engine mounts `/etc/hostname` even if the agent does not.
    let mut sources = BTreeMap::from([(Path::new("/etc/hostname"), Source::File)]);
    sources.extend(spec.images.iter().map(|it| (Path::new(&it.target), Source::Image)));
    sources.extend(spec.mounts.iter().map(|it| (Path::new(&it.target), Source::Host(&it.source))));

    let mut changed = BTreeSet::new();
    // The mounts that enclose the current one. Paths sort by components, so each mount comes right
    // before the mounts below it.
    let mut enclosing: Vec<(&Path, Source<'_>)> = Vec::new();
    let result = sources.into_iter().try_for_each(|(target, source)| {
        while enclosing.pop_if(|(outer, _)| !target.starts_with(outer)).is_some() {}
        if let Some(&(outer, Source::Host(root))) = enclosing.last()
            && written_sources.contains(root)
            && let Ok(within) = target.strip_prefix(outer)
        {
            changed.insert(Path::new(root));
            create_one(Path::new(root), within, source.is_dir())
                .map_err(|error| Error::MountPoint(target.to_owned(), error))?;
        }
        enclosing.push((target, source));
        Ok(())
    });
    // This runs after a failure too, because other containers need the links that were replaced
    // before the failure.
    for root in changed.into_iter().filter(|root| atomic_writer::has_written(root)) {
        atomic_writer::link_names(root).map_err(kontiki_agent_core::files::with_path(root))?;
    }
    result
}

#[derive(Clone, Copy)]
enum Source<'a> {
    Host(&'a str),
    Image,
    File,
}

impl Source<'_> {
    fn is_dir(self) -> bool {
        match self {
            // The engine creates a missing source as a directory, or reports it.
            Self::Host(path) => fs::metadata(path).map_or(true, |it| it.is_dir()),
            Self::Image => true,
            Self::File => false,
        }
    }
}

/// Creates one mount point, using only real directories. A symbolic link in the path is replaced
/// and never followed, for two reasons:
///
/// - The volume's own links lead into a set of files that the next update deletes, along with any
///   mount in that set.
/// - Other links could lead out of the volume.
///
/// Pods cannot add a link in the meantime, because these volumes are read-only for them.
fn create_one(root: &Path, within: &Path, is_dir: bool) -> io::Result<()> {
    let depth = within.iter().count();
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!(
            "the path is more than {MAX_DEPTH} directories deep"
        )));
    }
    if within.to_string_lossy().starts_with("..") {
        return Err(io::Error::other("names that start with `..` are reserved"));
    }
    let mut path = root.to_owned();
    for (idx, name) in within.iter().enumerate() {
        if name == ".." {
            return Err(io::Error::other("the path must stay within the volume"));
        }
        path.push(name);
        let needs_dir = is_dir || idx + 1 < depth;
        match fs::symlink_metadata(&path) {
            Ok(found) if found.is_symlink() => fs::remove_file(&path)?,
            Ok(found) if found.is_dir() == needs_dir => continue,
            Ok(_) if needs_dir => return Err(io::ErrorKind::NotADirectory.into()),
            Ok(_) => return Err(io::ErrorKind::IsADirectory.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        if needs_dir {
            // The setgid bit passes the pod's `fsGroup` on to the links in the directory.
            make_dir(&path, 0o755 | (fs::metadata(root)?.permissions().mode() & 0o2000))?;
        } else {
            fs::File::create_new(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use kontiki_agent_volumes::atomic_writer::{File, write};
    use kontiki_runtime::{Mount, RecursiveReadOnly};

    use super::*;
    use crate::testing::TempDir;

    /// Mounts `volume` at `/app`, and the other sources at their targets.
    fn mount_below(volume: &Path, inner: &[(&Path, &str)]) -> Result<(), Error> {
        let mount = |&(source, target): &(&Path, &str)| Mount {
            source: source.display().to_string(),
            target: target.to_owned(),
            read_only: true,
            recursion: RecursiveReadOnly::Disabled,
            propagation: "",
        };
        let spec = ContainerSpec {
            mounts: inner.iter().chain(&[(volume, "/app")]).map(mount).collect(),
            ..ContainerSpec::default()
        };
        create(&spec, &BTreeSet::from([volume.display().to_string()]))
    }

    fn write_all(volume: &Path, names: &[&str], content: &str) {
        let file = |name: &&str| ((*name).to_owned(), File::new(content, 0o644));
        write(volume, &names.iter().map(file).collect(), None).unwrap();
    }

    #[test]
    fn mount_points_survive_updates_and_hide_no_other_file() {
        let volume = TempDir::new();
        let other = TempDir::new();
        let file = other.join("file");
        fs::write(&file, "").unwrap();
        write_all(&volume, &["main.conf", "conf.d/a", "conf.d/gone"], "old");
        let inner: [(&Path, _); _] = [
            (&other, "/app/var/cache"),
            (&other, "/app/var/cache/nested"),
            (&other, "/app/conf.d/extra"),
            (&other, "/app-data/x"),
            (&file, "/app/main.conf"),
            (&file, "/app/key"),
        ];
        mount_below(&volume, &inner).unwrap();
        let read = |name: &str| fs::read_to_string(volume.join(name)).unwrap();
        assert_eq!([read("conf.d/a"), read("main.conf")], ["old", "old"]);
        let points = ["var/cache", "conf.d/extra", "main.conf", "key"].map(|it| volume.join(it));
        let identities = || {
            points
                .each_ref()
                .map(|it| fs::symlink_metadata(it).map(|it| (it.ino(), it.is_dir())).unwrap())
        };
        let before = identities();
        assert_eq!(before.map(|(_, is_dir)| is_dir), [true, true, false, false]);
        assert_eq!(fs::read_dir(&points[0]).unwrap().count(), 0);
        assert_eq!(fs::read_dir(&*other).unwrap().count(), 1);

        write_all(&volume, &["main.conf", "conf.d/a", "var/b"], "new");
        mount_below(&volume, &inner).unwrap();
        assert_eq!(identities(), before);
        assert_eq!(["conf.d/a", "var/b", "main.conf"].map(read), ["new"; 3]);
        assert!(fs::symlink_metadata(volume.join("conf.d/gone")).is_err());
        write_all(&volume, &[], "");
        assert_eq!(identities(), before);
        assert_eq!(read("main.conf"), "");
    }

    #[test]
    fn nothing_is_created_outside_of_the_volume() {
        let volume = TempDir::new();
        let outside = TempDir::new();
        let source = TempDir::new();
        let file = source.join("file");
        fs::write(&file, "").unwrap();
        write_all(&volume, &["key"], "value");
        symlink(&*outside, volume.join("folder")).unwrap();
        symlink(outside.join("new"), volume.join("dangling")).unwrap();
        mount_below(&volume, &[(&source, "/app/folder/a/b"), (&file, "/app/dangling")]).unwrap();
        assert!(volume.join("folder/a/b").is_dir() && volume.join("dangling").is_file());
        assert_eq!(fs::read_dir(&*outside).unwrap().count(), 0);

        let too_deep = format!("/app{}", "/d".repeat(MAX_DEPTH + 1));
        for target in ["/app/..data/x", "/app/a/../../x", &too_deep] {
            let error = mount_below(&volume, &[(&source, target)]).unwrap_err();
            assert!(error.to_string().contains(target), "{error}");
        }
        assert_eq!(fs::read(volume.join("key")).unwrap(), b"value");
    }
}
