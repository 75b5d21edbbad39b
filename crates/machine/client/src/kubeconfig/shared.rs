//! Maintains a kubeconfig such as `~/.kube/config`: `up` adds its cluster to the existing
//! ones, and `down --purge` removes it.
//!
//! This only applies to the default cluster and to named ones. An entry with the same name for
//! another machine is not changed.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use kontiki_io::files;
use serde_json::{Value, json};

use super::{CONTEXT, USER};

const CURRENT: &str = "current-context";
/// The addresses of clusters that `up` creates. Entries with the same name and another address
/// belong to somebody else.
const LOCAL: &str = "https://127.0.0.1:";

/// The entries of a cluster in a kubeconfig: the name of the list, and the name of the entry.
fn entries(context: &str) -> [(&'static str, String); 3] {
    [
        ("clusters", context.to_owned()),
        ("contexts", context.to_owned()),
        ("users", USER.replace(CONTEXT, context)),
    ]
}

/// [`add_as`] for the default cluster.
pub fn add(file: &Path, own: &Path) -> Result<bool> {
    add_as(file, own, CONTEXT)
}

/// [`remove_as`] for the default cluster.
pub fn remove(file: &Path, own: &Path) -> Result<()> {
    remove_as(file, own, CONTEXT)
}

/// Adds the entries of the kubeconfig `own` to `file` under the name `context`, and makes it the
/// current context. Returns false if the name is taken.
pub fn add_as(file: &Path, own: &Path, context: &str) -> Result<bool> {
    let (own, keys) = (read(own)?, entries(context));
    let mut all = if file.exists() { read(file)? } else { Value::Null };
    // An empty file is a valid kubeconfig.
    if all.is_null() {
        all = json!({"apiVersion": "v1", "kind": "Config"});
    }
    ensure!(all.is_object(), "{} is not a kubeconfig", file.display());
    let before = all.clone();
    if is_remote(&all, context) {
        return Ok(false);
    }
    let user = keys[2].1.clone();
    for ((list, name), (_, own_name)) in keys.into_iter().zip(entries(CONTEXT)) {
        let mut new = entry_of(&own, list, &own_name).clone();
        new["name"] = name.as_str().into();
        if list == "contexts" {
            new["context"] = json!({"cluster": context, "user": user});
        }
        if !all[list].is_array() {
            all[list] = json!([]);
        }
        let Value::Array(entries) = &mut all[list] else {
            continue;
        };
        match entries.iter_mut().find(|entry| entry["name"] == name) {
            // The existing context may contain a namespace.
            Some(_) if list == "contexts" => {}
            Some(entry) => *entry = new,
            None => entries.push(new),
        }
    }
    all[CURRENT] = context.into();
    if all != before {
        if let Some(folder) = file.parent() {
            files::create_private_dir(folder)?;
        }
        write(file, &all)?;
    }
    Ok(true)
}

/// Removes the entries of the kubeconfig `own` that `file` has under the name `context`, and
/// deletes the file if nothing else is left. A symbolic link and its target are both kept.
pub fn remove_as(file: &Path, own: &Path, context: &str) -> Result<()> {
    if !file.exists() || !own.exists() {
        return Ok(());
    }
    let (own, mut all) = (read(own)?, read(file)?);
    // The authorities are not compared, because a rotation only updates the kubeconfig with which
    // it is run.
    if server(&own, CONTEXT).is_none_or(|own| server(&all, context) != Some(own)) {
        return Ok(());
    }
    let mut n_left = 0;
    for (list, name) in entries(context) {
        if let Some(entries) = all[list].as_array_mut() {
            entries.retain(|entry| entry["name"] != name);
            n_left += entries.len();
        }
    }
    if n_left == 0 && !file.is_symlink() {
        return Ok(std::fs::remove_file(file)?);
    }
    if all[CURRENT] == context {
        all[CURRENT] = "".into();
    }
    // The file is replaced by a rename, so a symbolic link has to be resolved first.
    write(&file.canonicalize()?, &all)
}

/// Whether `file` has the cluster of the kubeconfig `own` under the name `context`.
pub fn contains(file: &Path, own: &Path, context: &str) -> Result<bool> {
    let (own, all) = (read(own)?, read(file)?);
    let is_same = server(&own, CONTEXT).is_some_and(|own| server(&all, context) == Some(own));
    Ok(is_same && !entry_of(&all, "contexts", context).is_null())
}

/// Whether `file` has a cluster of this name that is not a local one.
pub fn is_taken(file: &Path, context: &str) -> Result<bool> {
    Ok(is_remote(&read(file)?, context))
}

pub fn has_cluster(file: &Path, name: &str) -> Result<bool> {
    Ok(server(&read(file)?, name).is_some())
}

pub fn current_context(file: &Path) -> Result<Option<String>> {
    Ok(read(file)?[CURRENT].as_str().filter(|name| !name.is_empty()).map(String::from))
}

fn is_remote(config: &Value, cluster: &str) -> bool {
    server(config, cluster).is_some_and(|server| !server.starts_with(LOCAL))
}

fn server<'a>(config: &'a Value, cluster: &str) -> Option<&'a str> {
    entry_of(config, "clusters", cluster)["cluster"]["server"].as_str()
}

/// The entry `name` in a kubeconfig's list of clusters, contexts or users; null if there is none.
pub fn entry_of<'a>(config: &'a Value, list: &str, name: &str) -> &'a Value {
    crate::json::items(&config[list]).iter().find(|it| it["name"] == name).unwrap_or(&Value::Null)
}

pub(super) fn read(path: &Path) -> Result<Value> {
    let config: Result<Value, _> = serde_saphyr::from_str(&files::read(path)?);
    config.map_err(|error| anyhow!("{}: {}", path.display(), files::yaml_error(error)))
}

pub(super) fn write(path: &Path, config: &Value) -> Result<()> {
    files::write_private(path, kontiki_io::format::to_yaml(config)?.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn own(folder: &Path, port: u16) -> PathBuf {
        let path = folder.join("own");
        let pair = crate::kubeconfig::tests::pair(&"C".repeat(1500));
        let server = format!("{LOCAL}{port}");
        super::super::write(&path, &server, "CA\n", &pair).unwrap();
        path
    }

    #[test]
    fn add_and_remove_keep_other_clusters() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(".kube/config");
        assert!(add(&file, &own(dir.path(), 1)).unwrap());
        let client_config = super::super::read(&file).unwrap();
        assert_eq!(client_config.identity.unwrap().cert_pem.len(), 1500);
        remove(&file, &own(dir.path(), 1)).unwrap();
        assert!(!file.exists());

        let foreign = "apiVersion: v1\nkind: Config\ncurrent-context: prod\nclusters:\n- name: prod\n  cluster:\n    \
                      server: https://prod:6443\ncontexts:\n- name: prod\n  context:\n    cluster: prod\n    user: '007'\n";
        std::fs::write(&file, foreign).unwrap();
        assert!(add(&file, &own(dir.path(), 1)).unwrap());
        let mut config = read(&file).unwrap();
        assert_eq!(config[CURRENT], "kontiki");
        config["contexts"][1]["context"]["namespace"] = "dev".into();
        write(&file, &config).unwrap();
        // The same cluster, started again on another port.
        assert!(add(&file, &own(dir.path(), 2)).unwrap());
        let config = read(&file).unwrap();
        assert_eq!(config["contexts"][1]["context"]["namespace"], "dev");
        assert_eq!(config["clusters"][1]["cluster"]["server"], "https://127.0.0.1:2");
        remove(&file, &own(dir.path(), 1)).unwrap();
        assert_eq!(read(&file).unwrap(), config, "that is another cluster");
        remove(&file, &own(dir.path(), 2)).unwrap();
        let left = read(&file).unwrap();
        assert_eq!(left["clusters"].as_array().unwrap().len(), 1);
        assert_eq!(left["contexts"][0]["context"]["user"], "007");
        assert_eq!(left[CURRENT], "");
    }

    #[test]
    fn named_clusters_have_entries_of_their_own() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        std::fs::write(&file, "").unwrap();
        assert!(add(&file, &own(dir.path(), 1)).unwrap());
        assert!(add_as(&file, &own(dir.path(), 2), "kontiki-dev").unwrap());
        assert!(contains(&file, &own(dir.path(), 2), "kontiki-dev").unwrap());
        let current = super::super::read(&file).unwrap();
        assert_eq!(current.server, "https://127.0.0.1:2");
        assert!(current.identity.is_some());
        remove_as(&file, &own(dir.path(), 2), "kontiki-dev").unwrap();
        let left = read(&file).unwrap();
        assert_eq!(left["users"].as_array().unwrap().len(), 1);
        assert_eq!(server(&left, CONTEXT), Some("https://127.0.0.1:1"));
    }

    #[test]
    fn entry_for_a_remote_cluster_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let foreign = "clusters:\n- name: kontiki\n  cluster: {server: 'https://10.0.0.1:6443'}\n";
        std::fs::write(&file, foreign).unwrap();
        assert!(!add(&file, &own(dir.path(), 1)).unwrap());
        assert!(!contains(&file, &own(dir.path(), 1), CONTEXT).unwrap());
        remove(&file, &own(dir.path(), 1)).unwrap();
        assert_eq!(files::read(&file).unwrap(), foreign);
    }

    #[test]
    fn target_of_a_link_is_emptied_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let (link, target) = (dir.path().join("link"), dir.path().join("target"));
        assert!(add(&target, &own(dir.path(), 1)).unwrap());
        std::os::unix::fs::symlink(&target, &link).unwrap();
        remove(&link, &own(dir.path(), 1)).unwrap();
        assert!(link.is_symlink());
        assert!(crate::json::items(&read(&link).unwrap()["users"]).is_empty());
    }
}
