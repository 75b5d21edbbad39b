//! Defines what "the host" means for pods if their agent runs in a node container. The host's
//! network is then that of a container, and some host paths stand for directories of the user's
//! machine.
//!
//! A process runs in at most one container, so the container is a global setting.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

static CURRENT: OnceLock<NodeContainer> = OnceLock::new();

#[derive(Debug, Clone, Default)]
pub struct NodeContainer {
    /// The name of the container whose network namespace the agent has joined.
    pub network: String,
    /// The path of each mounted directory as pods name it, and its path for the engine.
    pub folders: Vec<(PathBuf, PathBuf)>,
}

impl NodeContainer {
    /// Records that this process runs in this container.
    pub fn make_current(self) {
        CURRENT.get_or_init(|| self);
    }

    /// Translates a pod's path to the engine's, by the innermost directory that contains it.
    fn translate(&self, path: &Path) -> Option<PathBuf> {
        let containing = self.folders.iter().filter(|(at, _)| path.starts_with(at));
        let (at, source) = containing.max_by_key(|(at, _)| at.components().count())?;
        let rest = path.strip_prefix(at).ok()?;
        Some(source.components().chain(rest.components()).collect())
    }
}

/// The engine's path for the path of a `hostPath` or `local` volume.
pub fn host_path(path: &str) -> PathBuf {
    CURRENT.get().and_then(|it| it.translate(Path::new(path))).unwrap_or_else(|| path.into())
}

/// Docker's network mode for pods with `hostNetwork`.
pub(crate) fn host_network_mode() -> String {
    CURRENT.get().map_or_else(|| "host".into(), |it| format!("container:{}", it.network))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_below_mounted_folders_are_translated() {
        let folders = [("/src", "/mnt/app"), ("/src/data", "/mnt/db")];
        let container = NodeContainer {
            folders: folders.map(|(at, to)| (at.into(), to.into())).into(),
            ..NodeContainer::default()
        };
        for (path, expected) in [
            ("/src", Some("/mnt/app")),
            ("/src/main.py", Some("/mnt/app/main.py")),
            ("/src/data/a", Some("/mnt/db/a")),
            ("/srcs", None),
        ] {
            let translated = container.translate(Path::new(path));
            assert_eq!(translated.as_ref().and_then(|it| it.to_str()), expected);
        }
    }
}
