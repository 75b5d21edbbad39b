//! Manages the copy of a cluster's kubeconfig in `~/.kube`. A user who starts a cluster with sudo
//! gets this copy, because the original belongs to root.
//!
//! The user may keep the kubeconfig of another cluster in `~/.kube/kontiki.yaml`. A file is
//! therefore only replaced or deleted if it is recognized as a copy.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kontiki_client::config::ClientConfig;
use kontiki_client::kubeconfig::{self, shared};
use kontiki_io::files;

use crate::clusters;
use crate::layout::Layout;
use crate::settings::Settings;

/// The first line of a copy. It identifies the copy even after the cluster's CAs have changed.
const HEADER: &str = "# Written by `kontiki start`, and removed by `kontiki delete`.\n";

/// The copy for one cluster. Call `new` as root, because it reads the cluster's files. Call the
/// other methods with the rights of the user who called sudo.
pub struct CallersCopy {
    paths: [PathBuf; 2],
    /// The cluster's original kubeconfig. It is `None` if that file is damaged, which must not
    /// prevent the deletion of the cluster.
    own: Option<ClientConfig>,
}

impl CallersCopy {
    pub fn new(home: &Path, layout: &Layout) -> Result<Self> {
        let name = match clusters::context(layout) {
            Some(context) => context,
            None => {
                let settings: Settings = kontiki_config::load(&layout.settings())?;
                format!("kontiki-{}", settings.cluster_id)
            }
        };
        Ok(Self { paths: paths(home, &name), own: kubeconfig::read(&layout.kubeconfig()).ok() })
    }

    /// Returns the path of the copy, if a copy exists.
    pub fn find(&self) -> Option<PathBuf> {
        self.paths.iter().find(|path| self.is_copy(path)).cloned()
    }

    /// Creates or refreshes the copy, and returns its path.
    pub fn write(&self, content: &str) -> Result<PathBuf> {
        let free = || self.paths.iter().find(|path| path.symlink_metadata().is_err()).cloned();
        let path = self.find().or_else(free).with_context(|| {
            let [usual, fallback] = self.paths.each_ref().map(|path| path.display());
            format!("{usual} and {fallback} belong to other clusters. Rename one of these files.")
        })?;
        if let Some(dir) = path.parent() {
            files::create_private_dir(dir)?;
        }
        files::write_private(&path, format!("{HEADER}{content}").as_bytes())?;
        Ok(path)
    }

    /// Recognizes a copy by its header, or else by its server and CA. The header may be missing,
    /// because kubectl drops it when it edits the file, and earlier releases wrote none.
    fn is_copy(&self, path: &Path) -> bool {
        if files::read(path).is_ok_and(|text| text.starts_with(HEADER)) {
            return true;
        }
        let (Some(own), Ok(other)) = (&self.own, kubeconfig::read(path)) else {
            return false;
        };
        other.server == own.server && super::shares_authority(own, &other)
    }
}

/// Returns the two possible paths of the copy for a kubeconfig context: the usual path, and a
/// fallback for when another cluster's file is already there.
pub fn paths(home: &Path, context: &str) -> [PathBuf; 2] {
    shared::possible_names(context).map(|name| home.join(format!(".kube/{name}.yaml")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::configs;

    fn cluster(dir: &Path) -> Layout {
        let layout = Layout::new(dir);
        let settings = Settings::choose("c".into(), 1, 0, 0).unwrap();
        configs::write(&layout, &settings, None).unwrap();
        layout
    }

    #[test]
    fn kubeconfig_of_another_cluster_is_not_taken_for_the_copy() {
        let home = tempfile::tempdir().unwrap();
        let own = cluster(&home.path().join("own"));
        let other = cluster(&home.path().join("other"));
        let copy = CallersCopy::new(home.path(), &own).unwrap();
        let [usual, fallback] = &copy.paths;
        let content = files::read(&own.kubeconfig()).unwrap();
        assert_eq!(copy.write(&content).unwrap(), *usual);
        fs::copy(own.kubeconfig(), usual).unwrap();
        assert_eq!(copy.find().as_ref(), Some(usual), "a copy without the header counts");

        fs::copy(other.kubeconfig(), usual).unwrap();
        assert_eq!(copy.find(), None);
        assert_eq!(copy.write(&content).unwrap(), *fallback);
        assert_eq!(copy.find().as_ref(), Some(fallback));
        assert_eq!(fs::read(usual).unwrap(), fs::read(other.kubeconfig()).unwrap());
    }
}
