//! The local clusters of a user: the default one in `~/.kontiki`, and named ones in
//! `~/.kontiki-clusters`.

use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use kontiki_apimachinery::names;
use kontiki_io::files;
use nix::unistd::{Uid, User};

use crate::layout::Layout;
use crate::process::Process;
use crate::settings::Settings;
use crate::sudo::Caller;

/// The name of the cluster that commands use without `--name`.
pub const DEFAULT: &str = "default";
/// Named clusters are not below the default one, because a purge deletes its whole directory.
const NAMED: &str = kontiki_client::kubeconfig::NAMED_CLUSTERS;

/// The home directory of this process's user. If sudo has kept the caller's `HOME`, root's home is
/// returned instead: in the caller's home, the caller could not read root's cluster, but could
/// redirect root's writes with symbolic links.
pub(crate) fn home() -> PathBuf {
    let mut home = files::default_data_dir();
    home.pop();
    if Caller::find().is_none_or(|caller| caller.home != home) {
        return home;
    }
    let root = User::from_uid(Uid::from_raw(0)).ok().flatten();
    root.map_or_else(|| "/root".into(), |root| root.dir)
}

fn default_dir() -> PathBuf {
    let usual = files::default_data_dir();
    // Earlier versions created the directory in the caller's home under `sudo -E`.
    let is_roots = usual.symlink_metadata().is_ok_and(|it| it.is_dir() && it.uid() == 0);
    if is_roots { usual } else { home().join(".kontiki") }
}

/// The cluster of this name, whether it exists or not.
pub fn named(name: &str) -> Result<Layout> {
    if name == DEFAULT {
        return Ok(Layout::new(&default_dir()));
    }
    ensure!(
        names::dns1123_label(name).is_empty(),
        "invalid cluster name {name:?}: use up to 63 lower-case letters, digits and inner hyphens"
    );
    Ok(Layout::new(&home().join(NAMED).join(name)))
}

/// All existing clusters: the default one and the named ones.
pub fn all() -> Vec<Layout> {
    let mut named: Vec<PathBuf> = std::fs::read_dir(home().join(NAMED))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    named.sort();
    let all = [default_dir()].into_iter().chain(named);
    // A directory that cannot be read may hold a cluster.
    all.filter(|dir| dir.is_dir())
        .map(|dir| Layout::new(&dir))
        .filter(|layout| layout.has_cluster().unwrap_or(true))
        .collect()
}

/// The cluster's name; `None` for a cluster in a directory of the user's choice.
pub fn name(layout: &Layout) -> Option<String> {
    let name = layout.dir().file_name()?.to_str()?;
    let is_this = |name: &&str| named(name).is_ok_and(|it| it.dir() == layout.dir());
    [DEFAULT, name].into_iter().find(is_this).map(String::from)
}

/// The name of the cluster's context in `~/.kube/config`, if it gets one.
pub fn context(layout: &Layout) -> Option<String> {
    name(layout).map(|name| match name.as_str() {
        DEFAULT => "kontiki".to_owned(),
        name => format!("kontiki-{name}"),
    })
}

/// The cluster's name and directory, for messages.
pub fn describe(layout: &Layout) -> String {
    let dir = layout.dir().display();
    match name(layout) {
        Some(name) => format!("the cluster \"{name}\" in {dir}"),
        None => format!("the cluster in {dir}"),
    }
}

/// The flag that selects the cluster, with a space before it; empty for the default cluster.
pub fn flag(layout: &Layout) -> String {
    match name(layout).as_deref() {
        Some(DEFAULT) => String::new(),
        Some(name) => format!(" --name {name}"),
        None => format!(" --data-dir {}", layout.dir().display()),
    }
}

/// Removes the directory of named clusters once the last of them has been deleted.
pub fn remove_empty_parent(layout: &Layout) {
    let is_named = |dir: &&Path| dir.ends_with(NAMED);
    if let Some(parent) = layout.dir().parent().filter(is_named) {
        // This fails while other clusters are there.
        let _ = std::fs::remove_dir(parent);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Running,
    /// Some of the processes have ended.
    Degraded,
    Stopped,
}

impl State {
    pub fn of(layout: &Layout, settings: &Settings) -> Self {
        let processes = Process::all(layout);
        let running: Vec<&Process> = processes.iter().filter(|it| it.pid().is_some()).collect();
        let n_nodes = running.iter().filter(|it| it.is_node()).count();
        // Replicas are not counted, because those that have left the cluster are stopped on
        // purpose.
        if running.is_empty() {
            Self::Stopped
        } else if running.len() == processes.len() && n_nodes == settings.nodes as usize {
            Self::Running
        } else {
            Self::Degraded
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_select_directories_and_contexts() {
        for (name, expected, option) in
            [(DEFAULT, "kontiki", ""), ("dev", "kontiki-dev", " --name dev")]
        {
            let layout = named(name).unwrap();
            assert_eq!(context(&layout).unwrap(), expected);
            assert_eq!(flag(&layout), option);
        }
        assert_eq!(context(&Layout::new(Path::new("/srv/dev"))), None);
        for name in ["", "..", "a/b", "Dev", "-a"] {
            assert!(named(name).is_err(), "{name}");
        }
    }
}
