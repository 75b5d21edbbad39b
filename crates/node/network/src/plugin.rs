//! The files by which the pod network is a CNI plugin: the program `kontiki`, and a configuration
//! list that names it. Add-ons append their plugins to that list, or delegate to it.
//!
//! Neither file depends on the node or its version, so all agents of a machine share them.

pub(crate) mod lists;
pub(crate) mod shared_file;

use std::fs;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};

use crate::container;

/// The file name of the program, and its `type` in a list.
pub const NAME: &str = "kontiki";
pub const LIST_NAME: &str = "10-kontiki.conflist";
pub const LIST: &str = r#"{
  "cniVersion": "1.0.0",
  "name": "kontiki",
  "plugins": [
    {
      "type": "kontiki"
    }
  ]
}
"#;
pub(crate) static PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/plugin"));

const CONFIG_DIR: &str = "/etc/cni/net.d";
/// Files that a kubelet or kubeadm writes, and an agent does not.
const KUBELET_FILES: [&str; 3] = [
    "/var/lib/kubelet/cpu_manager_state",
    "/var/lib/kubelet/config.yaml",
    "/etc/kubernetes/kubelet.conf",
];
/// The directory in the data directory that holds the private directories and `CHOICE_FILE`.
const PRIVATE_DIR: &str = "network";
const CHOICE_FILE: &str = "directories.json";

/// Why a node uses a private directory in place of each of the machine's; `None` if it does not.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Choice {
    private_config_dir: Option<String>,
    private_bin_dir: Option<String>,
}

/// The directories of a node's CNI configuration and of its plugins, for the keys `cni-config-dir`
/// and `cni-bin-dir`.
///
/// Without `config_dir`, a node uses the machine's directories unless they are read-only or serve
/// another network. The first call records that choice in the data directory, because add-ons write
/// their own lists later.
pub fn directories(
    data_dir: &Path,
    config_dir: Option<&Path>,
    bin_dir: &Path,
) -> (PathBuf, PathBuf) {
    match config_dir {
        Some(config_dir) => (config_dir.to_owned(), bin_dir.to_owned()),
        None => resolve(data_dir, Path::new(CONFIG_DIR), bin_dir, &KUBELET_FILES.map(Path::new)),
    }
}

/// Whether `cni-config-dir` replaces the built-in pod network. It does unless one of its lists
/// names the built-in plugin.
pub fn replaces_network(config_dir: &Path) -> bool {
    lists::built_in(config_dir).is_none()
}

/// Logs why a node does not use the machine's directories, where add-ons look for its list.
pub(crate) fn log_choice(data_dir: &Path) {
    let private = data_dir.join(PRIVATE_DIR);
    let Choice { private_config_dir, private_bin_dir } = read_choice(&private).unwrap_or_default();
    for (name, reason) in [("net.d", private_config_dir), ("bin", private_bin_dir)] {
        if let Some(reason) = reason {
            tracing::info!(
                reason,
                dir = %private.join(name).display(),
                "this node uses a private CNI directory instead of the standard one, so CNI \
                 add-ons must be configured with its path. To switch to the standard directory, \
                 fix the problem given in `reason`, delete {CHOICE_FILE} next to the private \
                 directory, and restart the agent."
            );
        }
    }
}

fn resolve(
    data_dir: &Path,
    config_dir: &Path,
    bin_dir: &Path,
    kubelet_files: &[&Path],
) -> (PathBuf, PathBuf) {
    // The container runtime has another working directory.
    let private = std::path::absolute(data_dir).unwrap_or(data_dir.to_owned()).join(PRIVATE_DIR);
    let choice = read_choice(&private).unwrap_or_else(|| {
        let choice = Choice {
            private_config_dir: other_network(config_dir, kubelet_files)
                .or_else(|| why_unusable(config_dir)),
            private_bin_dir: why_unusable(bin_dir),
        };
        if let Err(error) = write_choice(&private, &choice) {
            tracing::warn!(%error, dir = %private.display(), "failed to record the CNI directories");
        }
        choice
    });
    let pick = |reason: Option<String>, name: &str, shared: &Path| match reason {
        Some(_) => private.join(name),
        None => shared.to_owned(),
    };
    (
        pick(choice.private_config_dir, "net.d", config_dir),
        pick(choice.private_bin_dir, "bin", bin_dir),
    )
}

fn read_choice(private: &Path) -> Option<Choice> {
    serde_json::from_slice(&fs::read(private.join(CHOICE_FILE)).ok()?).ok()
}

fn write_choice(private: &Path, choice: &Choice) -> std::io::Result<()> {
    fs::create_dir_all(private)?;
    shared_file::replace(&private.join(CHOICE_FILE), &serde_json::to_vec(choice)?, 0o644)
}

/// The evidence that the machine's configuration directory belongs to another network.
fn other_network(config_dir: &Path, kubelet_files: &[&Path]) -> Option<String> {
    if let Some(file) = kubelet_files.iter().find(|file| file.exists()) {
        return Some(format!("{} shows that the machine has a kubelet", file.display()));
    }
    let first = lists::paths(config_dir).into_iter().next()?;
    (!lists::is_built_in(&first)).then(|| format!("{} configures another network", first.display()))
}

fn why_unusable(dir: &Path) -> Option<String> {
    if container::root().is_some() {
        return Some("the node runs in a container".to_owned());
    }
    let existing = dir.ancestors().find(|it| it.exists())?;
    let error = access(existing, AccessFlags::W_OK).err()?;
    Some(format!("{} is not writable: {}", existing.display(), error.desc()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PODMAN: &str = r#"{"name": "podman", "plugins": [{"type": "bridge"}]}"#;
    const MULTUS: &str = r#"{"type": "multus", "delegates": [{"plugins": [{"type": "kontiki"}]}]}"#;

    #[test]
    fn machine_directory_is_used_unless_it_serves_another_network() {
        for (files, is_private) in [
            (vec![], false),
            (vec![(LIST_NAME, LIST), ("87-podman.conflist", PODMAN)], false),
            (vec![("00-multus.conf", MULTUS), (LIST_NAME, LIST)], false),
            (vec![("87-podman.conflist", PODMAN)], true),
            (vec![("10-flannel.conflist", "{"), (LIST_NAME, LIST)], true),
            (vec![("kubelet", "")], true),
        ] {
            let root = tempfile::tempdir().unwrap();
            let shared = root.path();
            let data = root.path().join("data");
            for (name, text) in &files {
                fs::write(shared.join(name), text).unwrap();
            }
            let bin = shared.join("bin");
            let config = if is_private { data.join("network/net.d") } else { shared.to_owned() };
            let found = resolve(&data, shared, &bin, &[&shared.join("kubelet")]);
            assert_eq!(found, (config, bin), "{files:?}");
        }
    }

    #[test]
    fn choice_outlasts_its_cause() {
        let root = tempfile::tempdir().unwrap();
        let shared = root.path();
        let config_dir = |node: &str| resolve(&shared.join(node), shared, shared, &[]).0;
        assert_eq!(config_dir("early"), shared);
        fs::write(shared.join("10-calico.conflist"), PODMAN).unwrap();
        assert_eq!(config_dir("early"), shared);
        let private = config_dir("late");
        fs::remove_file(shared.join("10-calico.conflist")).unwrap();
        assert_eq!(config_dir("late"), private);
        assert_ne!(private, shared);
    }

    #[test]
    fn choice_keeps_its_format() {
        const GOLDEN: &str = r#"{"privateConfigDir":"a reason","privateBinDir":null}"#;
        let data = tempfile::tempdir().unwrap();
        let private = data.path().join("network");
        let shared = data.path().join("shared");
        let choice = Choice { private_config_dir: Some("a reason".into()), private_bin_dir: None };
        write_choice(&private, &choice).unwrap();
        assert_eq!(fs::read_to_string(private.join("directories.json")).unwrap(), GOLDEN);
        assert_eq!(resolve(data.path(), &shared, &shared, &[]), (private.join("net.d"), shared));
    }

    #[test]
    fn configured_directory_replaces_the_network_unless_it_names_the_plugin() {
        let dir = tempfile::tempdir().unwrap();
        assert!(replaces_network(dir.path()));
        let similar = r#"{"name": "kontiki", "plugins": [{"type": "bridge"}]}"#;
        fs::write(dir.path().join("10-a.conflist"), similar).unwrap();
        assert!(replaces_network(dir.path()));
        fs::write(dir.path().join("20-b.conflist"), format!("\u{feff}{LIST}")).unwrap();
        assert!(!replaces_network(dir.path()));
    }
}
