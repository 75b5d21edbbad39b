//! Adds a context to the list of kubeconfig files that kubectl merges, and removes it again.
//!
//! The rules are those of client-go. New entries go into the first file that exists, or into the
//! last file if none exists. If several files have the same entry or a `current-context`, the first
//! file wins.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_client::kubeconfig::shared;
use kontiki_config::{KUBECONFIG, PKI};

use super::lock::{self, Lock};

/// The kernel's limit for a chain of symbolic links.
const MAX_LINKS: usize = 40;

/// The files of `KUBECONFIG`, as absolute paths.
pub fn listed() -> Vec<PathBuf> {
    let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
    // This also skips empty entries, as kubectl does, because the empty path has no absolute form.
    std::env::split_paths(&variable).filter_map(|path| std::path::absolute(path).ok()).collect()
}

/// Makes the cluster of the kubeconfig `own` the current context of `files`. Returns the name of
/// the context and the file to which it was added. Returns `None` if `own` is the first file that
/// kubectl reads, because nothing has to be added then.
pub fn add(files: &[PathBuf], own: &Path, context: &str) -> Result<Option<(String, PathBuf)>> {
    let existing: Vec<&PathBuf> = files.iter().filter(|it| it.exists()).collect();
    if existing.first().is_some_and(|first| first.canonicalize().ok() == own.canonicalize().ok()) {
        return Ok(None);
    }
    let target = existing.iter().copied().find(|it| is_editable(it));
    // Also accept a file that exists by now, because another `kontiki start` may have just created
    // it.
    let is_usable = |it: &&PathBuf| !it.exists() && !is_generated(it) || is_editable(it);
    let target = target.or_else(|| files.iter().rfind(is_usable));
    let Some(target) = target else {
        let names: Vec<String> = files.iter().map(|it| it.display().to_string()).collect();
        bail!("the context {context} was not added: {} cannot be changed", names.join(", "));
    };
    let not_added = || format!("the context {context} was not added to {}", target.display());
    let _locks = acquire_locks(target).with_context(not_added)?;
    let name = choose_name(files, own, context).with_context(not_added)?;
    let is_added = shared::add_as(&resolve(target), own, &name).with_context(not_added)?;
    ensure!(is_added, "{}: another cluster in that file has the name {name}", not_added());
    Ok(Some((name, target.clone())))
}

/// Returns the name that the cluster already has in `files`, or else the first free name. A name
/// must be free in all files, because a new entry would hide an entry of the same name in a later
/// file.
fn choose_name(files: &[PathBuf], own: &Path, context: &str) -> Result<String> {
    let files: Vec<&Path> = files.iter().map(PathBuf::as_path).filter(|it| it.is_file()).collect();
    let names = shared::possible_names(context);
    let mut first_free = None;
    for name in &names {
        if shared::is_taken(&files, own, name)? {
            continue;
        }
        for file in &files {
            if shared::contains(file, own, name)? {
                return Ok(name.clone());
            }
        }
        first_free.get_or_insert(name);
    }
    first_free
        .cloned()
        .with_context(|| format!("other clusters have the names {}", names.join(" and ")))
}

/// Fails if a file before `target` leads kubectl to another cluster than that of `own`.
pub fn ensure_current(files: &[PathBuf], target: &Path, own: &Path, context: &str) -> Result<()> {
    for file in files.iter().take_while(|it| it.as_path() != target).filter(|it| it.is_file()) {
        let is_hidden = match shared::current_context(file)? {
            Some(current) if current != context => true,
            _ => shared::has_cluster(file, context)? && !shared::contains(file, own, context)?,
        };
        ensure!(
            !is_hidden,
            "kubectl still uses the cluster from {}, because that file comes first in KUBECONFIG \
             and cannot be changed",
            file.display()
        );
    }
    Ok(())
}

/// Removes the context from all files that contain it, under both its usual and its fallback name.
/// A failure in one file does not skip the other files.
pub fn remove(files: &[PathBuf], own: &Path, context: &str) -> Result<()> {
    let remove_from = |file: &PathBuf, context: &str| -> Result<()> {
        let is_own = file.canonicalize().ok() == own.canonicalize().ok();
        if !file.is_file() || !own.exists() || is_own || is_generated(file) {
            return Ok(());
        }
        if is_editable(file) {
            let _locks = acquire_locks(file)?;
            return shared::remove_as(file, own, context);
        }
        // Check again that the file exists, because the deletion of another cluster may have just
        // removed it.
        let has_context = file.exists() && shared::contains(file, own, context)?;
        ensure!(!has_context, "{} is read-only", file.display());
        Ok(())
    };
    let mut results = Vec::new();
    for name in shared::possible_names(context) {
        results.extend(files.iter().map(|file| remove_from(file, &name)));
    }
    results.into_iter().collect()
}

/// Locks a file under the name that kubectl uses. If that is a symbolic link, its target is locked
/// too.
fn acquire_locks(file: &Path) -> Result<Vec<Option<Lock>>> {
    let mut paths = vec![file.to_owned(), resolve(file)];
    paths.dedup();
    paths.iter().map(|path| Lock::acquire(path, lock::TIMEOUT)).collect()
}

/// Returns whether this command may change the file. The check is explicit, because a file is
/// replaced by a rename, which would also succeed for a read-only file or a device.
fn is_editable(file: &Path) -> bool {
    file.metadata().is_ok_and(|it| it.is_file() && !it.permissions().readonly())
        && OpenOptions::new().append(true).open(file).is_ok()
        && !is_generated(file)
}

/// Returns whether Kontiki has generated this kubeconfig for a local cluster or a replica. Such a
/// file must not be changed, because processes and commands rely on its current context.
fn is_generated(file: &Path) -> bool {
    let file = resolve(file);
    let is_beside_keys = file.with_file_name(PKI).is_dir();
    let is_in_cluster = file.parent().is_some_and(|dir| dir.ends_with(".kontiki"));
    file.ends_with(KUBECONFIG) && (is_beside_keys || is_in_cluster)
}

/// Follows symbolic links, also to a file that does not exist yet.
fn resolve(file: &Path) -> PathBuf {
    let mut path = file.to_owned();
    for _ in 0..MAX_LINKS {
        let Ok(target) = path.read_link() else {
            break;
        };
        path.pop();
        path.push(target);
    }
    path
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;
    use crate::configs;
    use crate::layout::Layout;
    use crate::settings::Settings;

    const CONTEXT: &str = "kontiki";
    const WORK: &str =
        "current-context: work\nclusters:\n- name: work\n  cluster: {server: 'https://work'}\n";

    fn cluster(dir: &Path) -> PathBuf {
        let layout = Layout::new(dir);
        configs::write(&layout, &Settings::choose("c".into(), 1, 0, 0).unwrap(), None).unwrap();
        layout.kubeconfig()
    }

    #[test]
    fn first_existing_file_gets_the_context_or_else_the_last() {
        let dir = tempfile::tempdir().unwrap();
        let own = cluster(&dir.path().join("cluster"));
        let files = ["missing", "work", "link"].map(|name| dir.path().join(name));
        let [missing, work, link] = &files;
        symlink("target", link).unwrap();
        assert_eq!(add(&files, &own, CONTEXT).unwrap(), Some((CONTEXT.into(), link.clone())));
        assert!(link.is_symlink() && shared::contains(link, &own, CONTEXT).unwrap());

        fs::write(work, WORK).unwrap();
        assert_eq!(add(&files, &own, CONTEXT).unwrap(), Some((CONTEXT.into(), work.clone())));
        assert_eq!(shared::current_context(work).unwrap().as_deref(), Some(CONTEXT));
        remove(&files, &own, CONTEXT).unwrap();
        assert!(!missing.exists() && shared::has_cluster(work, "work").unwrap());
        assert!(![work, link].iter().any(|it| shared::has_cluster(it, CONTEXT).unwrap()));
    }

    #[test]
    fn context_gets_another_name_if_any_file_has_another_cluster_under_the_usual_one() {
        let dir = tempfile::tempdir().unwrap();
        let own = cluster(&dir.path().join("cluster"));
        let files = ["first", "second"].map(|name| dir.path().join(name));
        let [first, second] = &files;
        let production = WORK.replace("work", CONTEXT);
        fs::write(first, WORK).unwrap();
        fs::write(second, &production).unwrap();
        let added = Some(("kontiki.local".to_owned(), first.clone()));
        assert_eq!(add(&files, &own, CONTEXT).unwrap(), added);
        assert_eq!(shared::current_context(first).unwrap().as_deref(), Some("kontiki.local"));
        assert_eq!(add(&files[..1], &own, CONTEXT).unwrap(), added, "the name stays");
        remove(&files, &own, CONTEXT).unwrap();
        assert!(!shared::has_cluster(first, "kontiki.local").unwrap());
        assert_eq!(fs::read_to_string(second).unwrap(), production);

        fs::write(first, WORK.replace("work", "kontiki.local")).unwrap();
        let error = format!("{:#}", add(&files, &own, CONTEXT).unwrap_err());
        assert!(error.contains("other clusters"), "{error}");
    }

    #[test]
    fn concurrent_changes_lose_no_context() {
        let dir = tempfile::tempdir().unwrap();
        let own = cluster(&dir.path().join("cluster"));
        let files = [dir.path().join(".kube/config")];
        let contexts = ["a", "b", "c", "d", "e", "f"];
        let for_all = |change: &(dyn Fn(&str) + Sync)| {
            std::thread::scope(|scope| {
                for context in contexts {
                    scope.spawn(move || change(context));
                }
            });
        };
        for_all(&|context| assert!(add(&files, &own, context).unwrap().is_some()));
        for context in contexts {
            assert!(shared::contains(&files[0], &own, context).unwrap(), "{context}");
        }
        for_all(&|context| remove(&files, &own, context).unwrap());
        assert_eq!(fs::read_dir(dir.path().join(".kube")).unwrap().count(), 0);
    }

    #[test]
    fn read_only_and_generated_files_are_never_changed() {
        let dir = tempfile::tempdir().unwrap();
        let own = cluster(&dir.path().join("own"));
        let other = cluster(&dir.path().join("other"));
        let read_only = dir.path().join("read-only");
        let spare = dir.path().join("spare");
        fs::write(&read_only, WORK).unwrap();
        fs::set_permissions(&read_only, fs::Permissions::from_mode(0o444)).unwrap();
        for first in [&read_only, &other] {
            let before = fs::read(first).unwrap();
            let files = [first.clone(), spare.clone()];
            assert!(add(&files[..1], &own, CONTEXT).is_err());
            let (name, file) = add(&files, &own, CONTEXT).unwrap().unwrap();
            assert_eq!(file, spare);
            assert!(ensure_current(&files, &spare, &own, &name).is_err());
            remove(&files, &own, CONTEXT).unwrap();
            assert_eq!(fs::read(first).unwrap(), before);
        }
        let files = [own.clone(), spare.clone()];
        assert_eq!(add(&files, &own, CONTEXT).unwrap(), None);
        remove(&files, &own, CONTEXT).unwrap();
        assert!(own.exists() && !spare.exists());
    }
}
