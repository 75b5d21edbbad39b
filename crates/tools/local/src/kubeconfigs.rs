//! Installs a local cluster's kubeconfig for its user, and removes it when the cluster is deleted.
//!
//! Under sudo, the cluster's kubeconfig belongs to root. The user who called sudo (the "caller")
//! cannot read it, and therefore gets a copy in `~/.kube`.

mod callers_copy;
mod file_list;
mod lock;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use callers_copy::CallersCopy;
use kontiki_client::config::ClientConfig;
use kontiki_client::kubeconfig::{self, KubeconfigArgs, shared};
use kontiki_io::files;

use crate::clusters;
use crate::layout::Layout;
use crate::settings::{Settings, loopback};
use crate::sudo::Caller;

/// The kubeconfig files through which the user can reach the cluster.
#[derive(Debug)]
pub struct Delivery {
    /// A kubeconfig for this cluster alone.
    pub own: PathBuf,
    /// The context, and the file that it was added to.
    pub shared: Option<(String, PathBuf)>,
    /// The error of a step that failed.
    pub problem: Option<anyhow::Error>,
}

/// Makes the cluster the current context of the files in `KUBECONFIG`, or else of `~/.kube/config`.
/// A cluster without a name gets no context.
pub fn deliver(layout: &Layout) -> Delivery {
    let mut delivery = Delivery { own: layout.kubeconfig(), shared: None, problem: None };
    let context = clusters::context(layout);
    let listed = file_list::listed();
    if context.is_none() && !listed.is_empty() {
        return delivery;
    }
    let home = clusters::home();
    let caller = Caller::find();
    // Under sudo, root only writes files in its own home. All others are written as the caller.
    let (own_files, callers_files): (Vec<PathBuf>, Vec<PathBuf>) =
        listed.into_iter().partition(|it| caller.is_none() || it.starts_with(&home));
    let mut result = delivery.add(layout, &or_default(own_files, &home), context.as_deref());
    if let Some(caller) = caller {
        let files = or_default(callers_files, &caller.home);
        result = delivery.copy_for(&caller, layout, files, context.as_deref());
    }
    delivery.problem = result.err();
    delivery
}

impl Delivery {
    fn add(&mut self, layout: &Layout, files: &[PathBuf], context: Option<&str>) -> Result<()> {
        let added = self.add_context(files, context);
        added.and(self.record(layout))
    }

    fn add_context(&mut self, files: &[PathBuf], context: Option<&str>) -> Result<()> {
        self.shared = None;
        let Some(context) = context else {
            return Ok(());
        };
        let Some((name, file)) = file_list::add(files, &self.own, context)? else {
            return Ok(());
        };
        self.shared = Some((name.clone(), file.clone()));
        file_list::ensure_current(files, &file, &self.own, &name)
    }

    /// Records which file got the context. The deletion of the cluster needs this, because
    /// `KUBECONFIG` may have another value by then.
    fn record(&self, layout: &Layout) -> Result<()> {
        let mut files = recorded_files(layout);
        let Some((_, file)) = self.shared.as_ref().filter(|(_, file)| !files.contains(file)) else {
            return Ok(());
        };
        files.push(file.clone());
        files::write_private(&record_path(layout), &serde_json::to_vec(&files)?)
    }

    fn copy_for(
        &mut self,
        caller: &Caller,
        layout: &Layout,
        mut listed: Vec<PathBuf>,
        context: Option<&str>,
    ) -> Result<()> {
        let copy = CallersCopy::new(&caller.home, layout)?;
        let content = files::read(&layout.kubeconfig())?;
        let copied = caller.act(|| copy.write(&content));
        let copy = copied.context("failed to copy the kubeconfig for the user who ran sudo")?;
        // Do not add the context to the copy itself, because the next start overwrites the copy.
        // That could happen if the copy is listed after files that do not exist.
        if listed.iter().position(|it| *it == copy).is_some_and(|idx| idx > 0) {
            listed.retain(|it| *it != copy);
        }
        self.own = copy;
        let added = caller.act(|| self.add_context(&listed, context));
        added.and(self.record(layout))
    }
}

fn or_default(files: Vec<PathBuf>, home: &Path) -> Vec<PathBuf> {
    if files.is_empty() { vec![home.join(".kube/config")] } else { files }
}

fn record_path(layout: &Layout) -> PathBuf {
    layout.configs().join("kubeconfigs.json")
}

/// Returns the files to which the cluster's context was added. The list is empty if there is no
/// context, or if an earlier release added it.
fn recorded_files(layout: &Layout) -> Vec<PathBuf> {
    let json = std::fs::read(record_path(layout)).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// Returns all files that may contain the cluster's context, for the user with this home directory.
fn possible_files(layout: &Layout, home: &Path) -> Vec<PathBuf> {
    [vec![home.join(".kube/config")], file_list::listed(), recorded_files(layout)].concat()
}

/// Returns the name of the cluster's context, if one of the user's kubeconfigs contains it. Under
/// sudo, the caller's kubeconfigs are searched.
pub fn added_context(layout: &Layout) -> Option<String> {
    let context = clusters::context(layout)?;
    let find_in = |files: &[PathBuf], own: &Path| {
        shared::possible_names(&context).into_iter().find(|name| {
            files.iter().any(|it| it.is_file() && shared::contains(it, own, name).unwrap_or(false))
        })
    };
    match Caller::find() {
        Some(caller) => {
            let files = possible_files(layout, &caller.home);
            let copy = CallersCopy::new(&caller.home, layout).ok()?;
            caller.act(|| Ok(copy.find().and_then(|copy| find_in(&files, &copy)))).ok()?
        }
        None => find_in(&possible_files(layout, &clusters::home()), &layout.kubeconfig()),
    }
}

/// Returns the user's current context if it leads to another Kontiki cluster than this one. Under
/// sudo, the caller's context is checked.
pub fn other_current_context(layout: &Layout) -> Option<String> {
    other_context(layout, None)
}

/// Whether the usual name of this cluster's context leads the user to another Kontiki cluster.
pub fn is_usual_context_taken(layout: &Layout) -> bool {
    clusters::context(layout).is_some_and(|usual| other_context(layout, Some(&usual)).is_some())
}

fn other_context(layout: &Layout, context: Option<&str>) -> Option<String> {
    let (name, current) = match Caller::find() {
        Some(caller) => {
            caller.act(|| Ok(kubeconfig::kontiki_context(&caller.home, context))).ok()?
        }
        None => kubeconfig::kontiki_context(&clusters::home(), context),
    }?;
    // If the cluster's files are damaged, only the context's name can be compared.
    let is_same = leads_to(&current, layout).unwrap_or_else(|| is_possible_context(layout, &name));
    (!is_same).then_some(name)
}

/// Whether the cluster's context may have this name.
pub fn is_possible_context(layout: &Layout, name: &str) -> bool {
    let usual = clusters::context(layout);
    usual.is_some_and(|usual| shared::possible_names(&usual).iter().any(|it| it == name))
}

/// Returns the local clusters that a kubeconfig may lead to. Clusters whose directory contains one
/// of the kubeconfig files come first, followed by the other clusters of the user.
pub fn candidate_clusters(args: &KubeconfigArgs) -> Vec<Layout> {
    let mut found = clusters::all();
    for file in args.files().iter().rev().filter_map(|it| std::path::absolute(it).ok()) {
        let Some(dir) = file.parent() else { continue };
        let Ok(real) = dir.canonicalize() else { continue };
        // If the cluster is already in the list, reuse that entry. The cluster's name is derived
        // from the path, and this path may be spelled differently.
        let listed = found.iter().position(|it| it.dir().canonicalize().is_ok_and(|it| it == real));
        let layout = listed.map_or_else(|| Layout::new(dir), |idx| found.remove(idx));
        found.insert(0, layout);
    }
    found
}

/// The local cluster of a context. No server is contacted, so the cluster may be stopped.
pub fn cluster_of_context(args: &KubeconfigArgs) -> Result<Layout> {
    let name = args.context_name()?;
    let server = args.anonymous_config()?;
    let mut found = candidate_clusters(args);
    found.retain(|layout| leads_to(&server, layout) == Some(true));
    match found.as_slice() {
        [] => bail!(
            "the context {name:?} does not lead to a local cluster that `kontiki list` shows. \
             Choose the cluster with --name or --data-dir."
        ),
        [_] => Ok(found.remove(0)),
        [first, second, ..] => bail!(
            "the context {name:?} matches both {} and {}. Choose one with --name or --data-dir.",
            clusters::describe(first),
            clusters::describe(second)
        ),
    }
}

/// Returns whether the server of a kubeconfig is this cluster, or `None` if the cluster's files
/// cannot be read. Both the port and the CA must match: stopped clusters may share a port, and a
/// restored copy of a cluster has the same CA.
fn leads_to(server: &ClientConfig, layout: &Layout) -> Option<bool> {
    let settings: Settings = kontiki_config::load(&layout.settings()).ok()?;
    let own = kubeconfig::read(&layout.kubeconfig()).ok()?;
    let mut ports = settings.server_ports.iter().map(|(api, _)| *api).chain([settings.port]);
    let has_port = ports.any(|port| loopback(port).to_string() == server.endpoint());
    Some(has_port && shares_authority(&own, server))
}

fn shares_authority(own: &ClientConfig, other: &ClientConfig) -> bool {
    kontiki_pki::each_pem(&own.ca_pem).any(|it| other.ca_pem.contains(it.trim()))
}

/// Undoes [`deliver`].
pub fn withdraw(layout: &Layout) -> Result<()> {
    let context = clusters::context(layout);
    let home = clusters::home();
    let caller = Caller::find();
    let mut files = possible_files(layout, &home);
    files.retain(|it| caller.is_none() || it.starts_with(&home));
    let own = context
        .as_deref()
        .map_or(Ok(()), |context| file_list::remove(&files, &layout.kubeconfig(), context));
    if context.is_some() {
        remove_empty_dir(&home);
    }
    match caller {
        Some(caller) => withdraw_from(&caller, layout, context.as_deref()).and(own),
        None => own,
    }
}

fn withdraw_from(caller: &Caller, layout: &Layout, context: Option<&str>) -> Result<()> {
    // A cluster without settings has never been started.
    let Ok(copy) = CallersCopy::new(&caller.home, layout) else {
        return Ok(());
    };
    let files = possible_files(layout, &caller.home);
    caller.act(|| {
        let Some(copy) = copy.find() else {
            return Ok(());
        };
        let removed = context.map_or(Ok(()), |context| file_list::remove(&files, &copy, context));
        std::fs::remove_file(&copy).with_context(|| format!("cannot remove {}", copy.display()))?;
        remove_empty_dir(&caller.home);
        removed
    })
}

fn remove_empty_dir(home: &Path) {
    let _ = std::fs::remove_dir(home.join(".kube"));
}

/// Returns whether this user has started a cluster of the same name with sudo. Such a cluster
/// belongs to root.
pub fn was_started_with_sudo(layout: &Layout) -> bool {
    let has_copy =
        |name: String| callers_copy::paths(&clusters::home(), &name).iter().any(|it| it.exists());
    clusters::context(layout).is_some_and(has_copy)
}

#[cfg(test)]
#[cfg(system_tests)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

    use super::*;
    use crate::configs;

    const USER: u32 = 54_321;

    /// Needs root, like the tests of the node.
    #[test]
    fn caller_of_sudo_owns_the_kubeconfig_and_cannot_redirect_it() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        let layout = Layout::new(&dir.path().join("cluster"));
        let settings = Settings::choose("c".into(), 1, 0, 0).unwrap();
        configs::write(&layout, &settings, None).unwrap();
        let caller = Caller { uid: USER.into(), gid: USER.into(), home: dir.path().join("home") };
        fs::create_dir(&caller.home).unwrap();
        chown(&caller.home, Some(USER), Some(USER)).unwrap();
        let deliver = || {
            let mut delivery = Delivery { own: layout.kubeconfig(), shared: None, problem: None };
            let result = delivery.copy_for(
                &caller,
                &layout,
                or_default(Vec::new(), &caller.home),
                Some("kontiki"),
            );
            result.map(|()| delivery)
        };

        let delivery = deliver().unwrap();
        let (_, shared) = delivery.shared.unwrap();
        for path in [&delivery.own, &shared] {
            let file = path.metadata().unwrap();
            assert_eq!((file.uid(), file.gid(), file.mode() & 0o777), (USER, USER, 0o600));
        }
        let roots = dir.path().join("roots-file");
        fs::write(&roots, "{}").unwrap();
        fs::remove_file(&shared).unwrap();
        symlink(&roots, &shared).unwrap();
        assert!(deliver().is_err());
        assert_eq!(fs::read_to_string(&roots).unwrap(), "{}");

        fs::remove_file(&shared).unwrap();
        deliver().unwrap();
        withdraw_from(&caller, &layout, Some("kontiki")).unwrap();
        assert_eq!(fs::read_dir(&caller.home).unwrap().count(), 0);
    }
}
