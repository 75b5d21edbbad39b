//! The copy of a cluster's kubeconfig that the caller of sudo gets in `~/.kube`.
//!
//! `~/.kube/kontiki.yaml` is also a natural place for the kubeconfig of another cluster, so a file
//! is only replaced or deleted if it is such a copy.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use kontiki_client::config::ClientConfig;
use kontiki_client::kubeconfig::{self, shared};
use kontiki_io::files;

use crate::clusters;
use crate::layout::Layout;
use crate::settings::Settings;

/// The first line of a copy. It identifies a copy whose cluster has other authorities by now.
const HEADER: &str = "# Written by `kontiki start`, and removed by `kontiki delete`.\n";

/// Created with root's rights. The methods are called with the caller's rights.
pub struct CallersCopy {
    paths: [PathBuf; 2],
    /// `None` if the cluster's own kubeconfig is damaged, which must not prevent a deletion.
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

    /// The path of the existing copy.
    pub fn find(&self) -> Option<PathBuf> {
        self.paths.iter().find(|path| self.is_copy(path)).cloned()
    }

    /// Creates or refreshes the copy, and returns its path.
    pub fn write(&self, content: &str) -> Result<PathBuf> {
        let free = || self.paths.iter().find(|path| path.symlink_metadata().is_err()).cloned();
        let path = self.find().or_else(free).with_context(|| {
            let [usual, fallback] = self.paths.each_ref().map(|path| path.display());
            format!("{usual} and {fallback} belong to other clusters; rename one of them")
        })?;
        if let Some(dir) = path.parent() {
            files::create_private_dir(dir)?;
        }
        files::write_private(&path, format!("{HEADER}{content}").as_bytes())?;
        Ok(path)
    }

    /// kubectl drops the header when it edits the file, and earlier releases wrote none.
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

/// The paths that the copy for a context may have, the usual one first.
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
