//! Adds the cluster of an installed replica to the user's `~/.kube/config`, and removes it again
//! when the replica is uninstalled.
//!
//! The entries of an installed cluster are recognized by its CA. Unlike the address of a local
//! cluster, the address of an installed cluster can change.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_client::json::{items, text};
use kontiki_client::kubeconfig::shared::{entry_of, own_name};
use kontiki_client::kubeconfig::{recorded_id, user_of};
use kontiki_io::files;
use kontiki_local::sudo::Caller;
use serde_json::{Value, json};

use crate::access::digests;
use crate::machine::remove_file;

/// The context that scripts rely on, because earlier releases gave this name to every cluster.
/// Every entry that this module adds has a name that starts with it.
const NAME: &str = "kontiki";
/// A user entry is named like its context, followed by this suffix.
const USER_SUFFIX: &str = "-admin";
const CURRENT: &str = "current-context";
const LISTS: [&str; 3] = ["clusters", "contexts", "users"];

/// Copies the entries of the replica's kubeconfig `own` to the user's kubeconfig, and prints the
/// result. A failure is only printed, because the installation itself has succeeded.
pub fn share(own: &Path) {
    let added = read(own).and_then(|config| {
        as_caller(|file| {
            let context = edit(file, own, |all| add(all, &config))?;
            Ok(context.map(|context| (context, file.to_owned())))
        })
    });
    match added {
        Ok(Some((context, file))) => {
            println!("The current context in {} is {context}.", file.display());
        }
        Ok(None) => {}
        Err(error) => println!("The cluster was not added to ~/.kube/config: {error:#}"),
    }
    println!("The administrator's kubeconfig is {}.", own.display());
}

/// Removes what `share` has added, or what was copied from `own` by hand.
pub fn withdraw(own: &Path) -> Result<()> {
    if !own.exists() {
        return Ok(());
    }
    let config = read(own)?;
    let withdraw_from = |file: &Path| {
        if fs::read_link(file).is_ok_and(|target| target == own) {
            remove_file(file)
        } else if file.exists() {
            edit(file, own, |all| remove(all, &config)).map(drop)
        } else {
            Ok(())
        }
    };
    // Clean up root's kubeconfig as well as the caller's, because root may have run `install`
    // without sudo.
    as_caller(withdraw_from)?;
    withdraw_from(&files::default_kubectl_config())
}

/// Calls `work` with the path of the user's `~/.kube/config`. Under sudo, `work` gets the file of
/// the user who called sudo, and runs with that user's rights.
fn as_caller<T: Send>(work: impl FnOnce(&Path) -> Result<T> + Send) -> Result<T> {
    match Caller::find() {
        Some(caller) => caller.act(|| work(&caller.home.join(".kube/config"))),
        None => work(&files::default_kubectl_config()),
    }
}

/// Changes a kubeconfig, and deletes the file if no entry is left. Returns `None` without a change
/// if the file is a link to the replica's kubeconfig `own`.
pub fn edit<T>(file: &Path, own: &Path, change: impl FnOnce(&mut Value) -> T) -> Result<Option<T>> {
    // The file is replaced by a rename, so a symbolic link has to be resolved first.
    let real: PathBuf =
        file.canonicalize().or_else(|_| fs::read_link(file)).unwrap_or_else(|_| file.to_owned());
    if real == own {
        return Ok(None);
    }
    let before = real
        .exists()
        .then(|| read(&real))
        .transpose()?
        .filter(|it| !it.is_null())
        .unwrap_or_else(|| json!({"apiVersion": "v1", "kind": "Config"}));
    ensure!(before.is_object(), "{} is not a kubeconfig", file.display());
    let mut all = before.clone();
    let result = change(&mut all);
    if all == before {
        return Ok(Some(result));
    }
    let dir = real.parent().unwrap_or(&real);
    if !file.is_symlink() && LISTS.iter().all(|list| items(&all[list]).is_empty()) {
        remove_file(&real)?;
        // This fails, as intended, if the directory has other files.
        let _ = fs::remove_dir(dir);
    } else {
        // Keep each value on the same line as its key, because scripts look for it there.
        let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
        let text = serde_saphyr::to_string_with_options(&all, options)?;
        files::create_private_dir(dir)?;
        files::write_private(&real, text.as_bytes())?;
    }
    Ok(Some(result))
}

pub fn read(path: &Path) -> Result<Value> {
    let config = serde_saphyr::from_str(&files::read(path)?).map_err(files::yaml_error);
    config.with_context(|| format!("cannot use {}", path.display()))
}

/// Returns whether the entry `name` in the user's kubeconfig is the cluster of this replica. It is
/// if the two share a CA. The same address counts too, because the CAs may have been rotated. A
/// loopback address does not count, because local clusters reuse such addresses. An entry that
/// records another cluster ID never counts.
fn is_own(all: &Value, name: &str, own: &Value) -> bool {
    let theirs = entry_of(all, "clusters", name);
    let ours = entry_of(own, "clusters", own_name(own));
    if recorded_id(theirs).zip(recorded_id(ours)).is_some_and(|(first, second)| first != second) {
        return false;
    }
    let authorities = |entry: &Value| {
        let pem = STANDARD.decode(text(&entry["cluster"]["certificate-authority-data"]));
        digests(&String::from_utf8_lossy(&pem.unwrap_or_default()))
    };
    let server = text(&ours["cluster"]["server"]);
    let trusted = authorities(ours);
    authorities(theirs).iter().any(|it| trusted.contains(it))
        || (theirs["cluster"]["server"] == server && !server.starts_with("https://127."))
}

/// Refreshes the entries that `all` has for the cluster of `own`, whichever release has named them.
/// If there are none, adds them under a name that no other cluster uses. Makes the context the
/// current one, and returns its name.
fn add(all: &mut Value, own: &Value) -> String {
    let mut names = existing_names(all, own);
    if names.is_empty() {
        names.push(free_name(all, own_name(own)));
    }
    for name in &names {
        let cluster = &entry_of(own, "clusters", own_name(own))["cluster"];
        let user = &entry_of(own, "users", &user_of(own_name(own)))["user"];
        set_entry(all, "clusters", json!({"name": name, "cluster": cluster}));
        set_entry(all, "users", json!({"name": user_of(name), "user": user}));
        add_context(all, name, name);
    }
    let name = names.iter().find(|it| all[CURRENT] == **it).unwrap_or(&names[0]).clone();
    // An entry `kontiki` of another cluster would be mistaken for the alias.
    if entry_of(all, "clusters", NAME).is_null() {
        add_context(all, NAME, &name);
    }
    all[CURRENT] = name.as_str().into();
    name
}

/// The names under which `all` has both the cluster of `own` and its administrator.
fn existing_names(all: &Value, own: &Value) -> Vec<String> {
    let is_refreshable = |name: &&str| {
        let user = user_of(name);
        // A context of another cluster may have this name or this user.
        let is_shared = items(&all["contexts"]).iter().any(|it| {
            let has_name = it["name"] == *name || it["context"]["user"] == user;
            has_name && !is_own(all, text(&it["context"]["cluster"]), own)
        });
        let has_user = !entry_of(all, "users", &user).is_null();
        name.starts_with(NAME) && has_user && is_own(all, name, own) && !is_shared
    };
    let names = items(&all["clusters"]).iter().map(|it| text(&it["name"]));
    names.filter(is_refreshable).map(str::to_owned).collect()
}

/// Returns `wanted`, followed by a number if an entry of that name exists.
fn free_name(all: &Value, wanted: &str) -> String {
    let is_taken = |name: &str| {
        let names = [name, name, &user_of(name)];
        LISTS.iter().zip(names).any(|(list, name)| !entry_of(all, list, name).is_null())
    };
    let mut name = wanted.to_owned();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{wanted}-{number}");
    }
    name
}

/// Adds a context for the cluster entry `cluster`. An existing context is kept, because it may
/// contain a namespace or belong to another cluster.
fn add_context(all: &mut Value, name: &str, cluster: &str) {
    if entry_of(all, "contexts", name).is_null() {
        let context = json!({"cluster": cluster, "user": user_of(cluster)});
        set_entry(all, "contexts", json!({"name": name, "context": context}));
    }
}

fn set_entry(all: &mut Value, list: &str, new: Value) {
    let mut entries = items(&all[list]).to_vec();
    match entries.iter_mut().find(|it| it["name"] == new["name"]) {
        Some(entry) => *entry = new,
        None => entries.push(new),
    }
    all[list] = entries.into();
}

/// Removes the administrator's contexts for this cluster. Also removes the cluster and user entries
/// that no other context refers to.
fn remove(all: &mut Value, own: &Value) {
    let is_admins = |it: &Value| {
        let user = text(&it["context"]["user"]);
        let is_admin = user.starts_with(NAME) && user.ends_with(USER_SUFFIX);
        is_admin && is_own(all, text(&it["context"]["cluster"]), own)
    };
    let contexts = items(&all["contexts"]).iter().cloned();
    let (removed, kept): (Vec<Value>, Vec<Value>) = contexts.partition(is_admins);
    if removed.is_empty() {
        return;
    }
    for (list, key) in [("clusters", "cluster"), ("users", "user")] {
        let is_used =
            |by: &[Value], entry: &Value| by.iter().any(|it| it["context"][key] == entry["name"]);
        if let Some(entries) = all[list].as_array_mut() {
            entries.retain(|entry| !is_used(&removed, entry) || is_used(&kept, entry));
        }
    }
    if removed.iter().any(|it| it["name"] == all[CURRENT]) {
        all[CURRENT] = "".into();
    }
    all["contexts"] = kept.into();
}

#[cfg(test)]
mod tests {
    use kontiki_client::kubeconfig::{ClusterIdentity, write_for_cluster};
    use kontiki_pki::{Authority, Subject};

    use super::*;

    fn kubeconfig(path: &Path, server: &str, authority: &Authority) -> Value {
        let admin = authority.issue(&Subject::admin()).unwrap();
        kontiki_client::kubeconfig::write(path, server, authority.cert_pem(), &admin).unwrap();
        read(path).unwrap()
    }

    /// The kubeconfig that a replica writes today.
    fn named_kubeconfig(dir: &Path, id: &str, server: &str, authority: &Authority) -> Value {
        let path = dir.join(id);
        let admin = authority.issue(&Subject::admin()).unwrap();
        let identity = ClusterIdentity::of_servers(id);
        write_for_cluster(&path, &identity, server, &[], authority.cert_pem(), &admin).unwrap();
        read(&path).unwrap()
    }

    fn names<'a>(all: &'a Value, list: &str) -> Vec<&'a str> {
        items(&all[list]).iter().map(|it| text(&it["name"])).collect()
    }

    #[test]
    fn each_cluster_gets_its_own_name_and_the_first_also_the_alias() {
        let dir = tempfile::tempdir().unwrap();
        // The second cluster was installed at the address of the first.
        let [first, second] = ["a", "b"].map(|id| {
            let authority = Authority::generate(id).unwrap();
            named_kubeconfig(dir.path(), id, "https://10.0.0.1:6443", &authority)
        });
        let mut all = json!({});
        for _ in 0..2 {
            assert_eq!(add(&mut all, &first), "kontiki-a");
            assert_eq!(add(&mut all, &second), "kontiki-b");
        }
        assert_eq!(names(&all, "contexts"), ["kontiki-a", "kontiki", "kontiki-b"]);
        assert_eq!(names(&all, "users"), ["kontiki-a-admin", "kontiki-b-admin"]);
        assert_eq!(entry_of(&all, "contexts", NAME)["context"]["cluster"], "kontiki-a");
        remove(&mut all, &first);
        assert_eq!(names(&all, "contexts"), ["kontiki-b"]);
    }

    #[test]
    fn entries_of_an_earlier_release_are_refreshed_under_their_name() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::generate("a").unwrap();
        let mut all = kubeconfig(&dir.path().join("config"), "https://10.0.0.1:6443", &authority);
        let own = named_kubeconfig(dir.path(), "a", "https://10.0.0.2:6443", &authority);
        assert_eq!(add(&mut all, &own), NAME);
        assert_eq!(names(&all, "contexts"), [NAME]);
        assert_eq!(all["clusters"][0]["cluster"]["server"], "https://10.0.0.2:6443");
        assert_eq!(all["users"][0]["user"], own["users"][0]["user"]);
    }

    #[test]
    fn entry_follows_its_cluster_and_leaves_others_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let own = dir.path().join("own");
        let [local, installed] = ["a", "b"].map(|name| Authority::generate(name).unwrap());
        let mut before = kubeconfig(&file, "https://127.0.0.1:6443", &local);
        for server in ["https://10.0.0.1:6443", "https://10.0.0.2:6443"] {
            let config = kubeconfig(&own, server, &installed);
            let name = edit(&file, &own, |all| add(all, &config)).unwrap();
            assert_eq!(name.unwrap(), "kontiki-2");
            let current = kontiki_client::kubeconfig::read(&file).unwrap();
            assert_eq!(current.server, server);
            assert!(current.identity.is_some());
        }
        let config = read(&own).unwrap();
        edit(&file, &own, |all| remove(all, &config)).unwrap();
        before[CURRENT] = "".into();
        assert_eq!(read(&file).unwrap(), before);
    }

    #[test]
    fn context_or_user_of_another_cluster_is_not_reused() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::generate("a").unwrap();
        let own = kubeconfig(&dir.path().join("own"), "https://10.0.0.1:6443", &authority);
        for (context, user) in [("kontiki", "anna"), ("prod", "kontiki-admin")] {
            let mut all = own.clone();
            all["contexts"] =
                json!([{"name": context, "context": {"cluster": "prod", "user": user}}]);
            assert_eq!(add(&mut all, &own), "kontiki-2", "{context}");
        }
    }

    #[test]
    fn broken_kubeconfig_is_not_overwritten() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["a: b: c", "- a"] {
            fs::write(&file, text).unwrap();
            assert!(edit(file.path(), Path::new("own"), |all| add(all, &Value::Null)).is_err());
            assert_eq!(files::read(file.path()).unwrap(), text);
        }
    }
}
