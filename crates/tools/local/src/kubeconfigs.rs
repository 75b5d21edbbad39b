//! Installs a local cluster's kubeconfig for its user, and removes it when the cluster is deleted.
//!
//! Under sudo, the caller cannot read the cluster's own file, so the caller gets a copy in
//! `~/.kube`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use kontiki_client::kubeconfig::{self, shared};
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

/// Adds the cluster to `~/.kube/config`, unless it has no name, or the user has set `KUBECONFIG`
/// and so does not use that file.
pub fn deliver(layout: &Layout) -> Delivery {
    let mut delivery = Delivery { own: layout.kubeconfig(), shared: None, problem: None };
    let has_own_config = std::env::var_os("KUBECONFIG").is_some_and(|paths| !paths.is_empty());
    let context = clusters::context(layout);
    if context.is_none() && has_own_config {
        return delivery;
    }
    let context = context.filter(|_| !has_own_config);
    let mut result = delivery.add(&clusters::home(), context.as_deref());
    if let Some(caller) = Caller::find() {
        result = delivery.copy_for(&caller, layout, context.as_deref());
    }
    delivery.problem = result.err();
    delivery
}

impl Delivery {
    fn add(&mut self, home: &Path, context: Option<&str>) -> Result<()> {
        self.shared = None;
        let Some(context) = context else {
            return Ok(());
        };
        let file = shared_file(home);
        let not_added = || format!("the context {context} was not added to {}", file.display());
        let is_added = shared::add_as(&file, &self.own, context).with_context(not_added)?;
        ensure!(is_added, "{}: another cluster has that name", not_added());
        self.shared = Some((context.to_owned(), file));
        Ok(())
    }

    fn copy_for(&mut self, caller: &Caller, layout: &Layout, context: Option<&str>) -> Result<()> {
        let (content, copy) = (files::read(&layout.kubeconfig())?, copy_path(caller, layout)?);
        let copied = caller.act(|| {
            files::create_private_dir(&caller.home.join(".kube"))?;
            files::write_private(&copy, content.as_bytes())
        });
        copied.context("the user who called sudo did not get the kubeconfig")?;
        self.own = copy;
        caller.act(|| self.add(&caller.home, context))
    }
}

/// The cluster's context, if the user's `~/.kube/config` has it. Under sudo, that is the caller's
/// file.
pub fn added_context(layout: &Layout) -> Option<String> {
    let context = clusters::context(layout)?;
    let is_in = |home: &Path, own: &Path| shared::contains(&shared_file(home), own, &context);
    let is_added = match Caller::find() {
        Some(caller) => caller.act(|| is_in(&caller.home, &copy_in(&caller.home, &context))),
        None => is_in(&clusters::home(), &layout.kubeconfig()),
    };
    is_added.unwrap_or(false).then_some(context)
}

/// The user's current context, if `kontiki status` would show another cluster than this one. Under
/// sudo, that is the caller's context.
pub fn other_current_context(layout: &Layout) -> Option<String> {
    let (name, current) = match Caller::find() {
        Some(caller) => {
            caller.act(|| Ok(kubeconfig::current_kontiki_context(&caller.home))).ok()?
        }
        None => kubeconfig::current_kontiki_context(&clusters::home()),
    }?;
    // Stopped clusters may have the same port, and a restored copy has the same authority.
    let is_same = || {
        let settings: Settings = kontiki_config::load(&layout.settings()).ok()?;
        let own = kubeconfig::read(&layout.kubeconfig()).ok()?;
        let mut ports = settings.server_ports.iter().map(|(api, _)| *api).chain([settings.port]);
        let has_port = ports.any(|port| loopback(port).to_string() == current.endpoint());
        let has_authority =
            kontiki_pki::each_pem(&own.ca_pem).any(|it| current.ca_pem.contains(it.trim()));
        Some(has_port && has_authority)
    };
    // If the cluster's files are damaged, only the context's name can be compared.
    let is_same = is_same().unwrap_or_else(|| clusters::context(layout).as_ref() == Some(&name));
    (!is_same).then_some(name)
}

/// Undoes [`deliver`].
pub fn withdraw(layout: &Layout) -> Result<()> {
    let context = clusters::context(layout);
    let own = context
        .as_deref()
        .map_or(Ok(()), |context| remove(&clusters::home(), &layout.kubeconfig(), context));
    match Caller::find() {
        Some(caller) => withdraw_from(&caller, layout, context.as_deref()).and(own),
        None => own,
    }
}

fn withdraw_from(caller: &Caller, layout: &Layout, context: Option<&str>) -> Result<()> {
    // A cluster without settings has never been started.
    let Ok(copy) = copy_path(caller, layout) else {
        return Ok(());
    };
    caller.act(|| {
        if !copy.exists() {
            return Ok(());
        }
        let removed = context.map_or(Ok(()), |context| remove(&caller.home, &copy, context));
        std::fs::remove_file(&copy).with_context(|| format!("cannot remove {}", copy.display()))?;
        remove_empty_dir(&caller.home);
        removed
    })
}

fn remove(home: &Path, own: &Path, context: &str) -> Result<()> {
    shared::remove_as(&home.join(".kube/config"), own, context)?;
    remove_empty_dir(home);
    Ok(())
}

fn remove_empty_dir(home: &Path) {
    let _ = std::fs::remove_dir(home.join(".kube"));
}

/// The file is replaced by a rename, so a symbolic link has to be resolved first.
fn shared_file(home: &Path) -> PathBuf {
    let path = home.join(".kube/config");
    path.canonicalize().unwrap_or(path)
}

fn copy_path(caller: &Caller, layout: &Layout) -> Result<PathBuf> {
    let name = match clusters::context(layout) {
        Some(context) => context,
        None => {
            let settings: Settings = kontiki_config::load(&layout.settings())?;
            format!("kontiki-{}", settings.cluster_id)
        }
    };
    Ok(copy_in(&caller.home, &name))
}

fn copy_in(home: &Path, name: &str) -> PathBuf {
    home.join(format!(".kube/{name}.yaml"))
}

/// Whether this user has started a cluster of that name with sudo, so that it belongs to root.
pub fn was_started_with_sudo(layout: &Layout) -> bool {
    clusters::context(layout).is_some_and(|name| copy_in(&clusters::home(), &name).exists())
}

#[cfg(test)]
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
            let result = delivery.copy_for(&caller, &layout, Some("kontiki"));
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
