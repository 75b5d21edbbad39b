//! Finds out whether this command runs in a container, such as a devcontainer or Kontiki's own
//! image. It also translates paths in that container to the paths that the Docker Engine sees.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kontiki_runtime::docker::{Docker, SystemDetails, SystemMount};

/// The environment variable that Kontiki's own container image sets to `1`. Other values are
/// ignored, because a user's script may store an image name in a variable with the same name.
pub const RELEASE_IMAGE: &str = "KONTIKI_IMAGE";

/// Whether this process runs in a container of Kontiki's own image.
pub fn is_in_release_image() -> bool {
    std::env::var_os(RELEASE_IMAGE).is_some_and(|value| value == "1")
}

/// Returns the container in which this process runs. Returns `None` if the process runs in no
/// container, or in a container of another engine.
pub async fn find(engine: &Docker) -> Result<Option<SystemDetails>> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    match container_id(&mounts) {
        Some(id) => Ok(engine.details(id).await?),
        None => Ok(None),
    }
}

/// Finds the ID of this container in its mount table. Docker mounts `/etc/hostname` from a
/// directory that is named after the ID.
fn container_id(mountinfo: &str) -> Option<&str> {
    mountinfo.lines().find_map(|line| {
        let mut fields = line.split(' ').skip(3);
        let source = fields.next()?;
        let target = fields.next()?;
        let id = source.rsplit('/').nth(1)?;
        let is_id = id.len() == 64 && id.bytes().all(|it| it.is_ascii_hexdigit());
        (target == "/etc/hostname" && is_id).then_some(id)
    })
}

/// Translates a path inside a container to the path on the engine's machine. `mounts` are the
/// container's mounts. Fails if the path is not within one of the mounts.
pub fn engine_path(mounts: &[SystemMount], path: &Path) -> Result<PathBuf> {
    let containing = mounts.iter().filter(|it| path.starts_with(&it.target));
    // A tmpfs mount has no source path, so the engine cannot reach its files.
    let innermost =
        containing.max_by_key(|it| it.target.len()).filter(|it| it.source.starts_with('/'));
    let mount = innermost.with_context(|| {
        format!(
            "{} exists only in this container. Mount it into the container as a directory or a \
             volume.",
            path.display()
        )
    })?;
    let rest = path.strip_prefix(&mount.target)?;
    Ok(Path::new(&mount.source).components().chain(rest.components()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_is_found_by_its_hostname_file() {
        let id = "0a".repeat(32);
        let line =
            |source: &str, target| format!("9 1 8:1 {source} {target} rw - ext4 /dev/a rw\n");
        let file = format!("/var/lib/docker/containers/{id}/hostname");
        let others = line("/", "/") + &line(&file, "/mnt/name") + &line("/a/b", "/etc/hostname");
        assert_eq!(container_id(&others), None);
        assert_eq!(container_id(&(others + &line(&file, "/etc/hostname"))), Some(id.as_str()));
    }

    #[test]
    fn paths_are_translated_by_the_innermost_mount() {
        let mounts = [("/home/a/app", "/work"), ("/volumes/db", "/work/db"), ("", "/work/tmp")]
            .map(|(source, target)| SystemMount { source: source.into(), target: target.into() });
        for (path, expected) in [
            ("/work", Some("/home/a/app")),
            ("/work/src", Some("/home/a/app/src")),
            ("/work/db/a", Some("/volumes/db/a")),
            ("/work/tmp/a", None),
            ("/works", None),
        ] {
            let translated = engine_path(&mounts, Path::new(path)).ok();
            assert_eq!(translated, expected.map(PathBuf::from), "{path}");
        }
    }
}
