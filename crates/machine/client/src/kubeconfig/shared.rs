//! Maintains a kubeconfig such as `~/.kube/config`: `up` adds its cluster to the existing ones, and
//! `down --purge` removes it.
//!
//! This only applies to the default cluster and to named clusters. Entries of other clusters are
//! never changed. The name of an entry does not show which cluster it belongs to, because the
//! kubeconfig of every Kontiki cluster has a context `kontiki`. A loopback address does not show it
//! either, because the address may be a tunnel or a gateway.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_io::files;
use serde_json::{Value, json};

use super::{CONTEXT, recorded_id, user_of};
use crate::json::{items, text};

const CURRENT: &str = "current-context";
const AUTHORITIES: &str = "certificate-authority-data";
/// The extension that marks a cluster entry as written by `up`. The next cluster of that name may
/// replace a marked entry. The extension repeats the server's address, so the mark becomes invalid
/// if the user changes the address.
pub(super) const LOCAL_EXTENSION: &str = "kontiki.io/local-cluster";
/// Appended to the name of a local cluster's context if another cluster has that name. Names of
/// local clusters contain no dot, so the result cannot clash with the usual context of another
/// local cluster.
pub(super) const FALLBACK_SUFFIX: &str = ".local";

/// The names that a local cluster's context may have: the usual one, and then the fallback.
pub fn possible_names(context: &str) -> [String; 2] {
    [context.to_owned(), format!("{context}{FALLBACK_SUFFIX}")]
}

/// The entries of a cluster in a kubeconfig: the name of the list, and the name of the entry.
fn entries(context: &str) -> [(&'static str, String); 3] {
    [
        ("clusters", context.to_owned()),
        ("contexts", context.to_owned()),
        ("users", user_of(context)),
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
    let own = read(own)?;
    let keys = entries(context);
    let mut all = if file.exists() { read(file)? } else { Value::Null };
    // An empty file is a valid kubeconfig.
    if all.is_null() {
        all = json!({"apiVersion": "v1", "kind": "Config"});
    }
    ensure!(all.is_object(), "{} is not a kubeconfig", file.display());
    let before = all.clone();
    if is_taken_in(std::slice::from_ref(&all), &own, context) {
        return Ok(false);
    }
    let user = keys[2].1.clone();
    for ((list, name), (_, own_name)) in keys.into_iter().zip(entries(own_name(&own))) {
        let mut new = entry_of(&own, list, &own_name).clone();
        new["name"] = name.as_str().into();
        if list == "contexts" {
            new["context"] = json!({"cluster": context, "user": user});
        }
        if list == "clusters" {
            mark_as_local(&mut new["cluster"]);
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
    let own = read(own)?;
    let mut all = read(file)?;
    if !has_own_cluster(&all, &own, context) {
        return Ok(());
    }
    let keeps_context = is_context_taken(&all, context);
    let keeps_user = is_user_taken(std::slice::from_ref(&all), context);
    // A copy of the cluster's own kubeconfig has the context `kontiki` as an alias.
    if let Some(contexts) = all["contexts"].as_array_mut() {
        contexts.retain(|it| it["name"] != CONTEXT || it["context"]["cluster"] != context);
    }
    let mut n_left = 0;
    for ((list, name), is_kept) in
        entries(context).into_iter().zip([false, keeps_context, keeps_user])
    {
        if let Some(entries) = all[list].as_array_mut() {
            entries.retain(|entry| is_kept || entry["name"] != name);
            n_left += entries.len();
        }
    }
    if n_left == 0 && !file.is_symlink() {
        return Ok(std::fs::remove_file(file)?);
    }
    if all[CURRENT] == context && !keeps_context {
        all[CURRENT] = "".into();
    }
    // The file is replaced by a rename, so a symbolic link has to be resolved first.
    write(&file.canonicalize()?, &all)
}

/// Whether `file` has the cluster of the kubeconfig `own` under the name `context`.
pub fn contains(file: &Path, own: &Path, context: &str) -> Result<bool> {
    let own = read(own)?;
    let all = read(file)?;
    let has_context = entry_of(&all, "contexts", context)["context"]["cluster"] == context;
    Ok(has_context && has_own_cluster(&all, &own, context))
}

/// Whether an entry that `context` needs is used by a different cluster than the one in the
/// kubeconfig `own`. All files are checked together, because kubectl merges them, and a context may
/// use entries of another file.
pub fn is_taken(files: &[&Path], own: &Path, context: &str) -> Result<bool> {
    let configs: Vec<Value> = files.iter().map(|file| read(file)).collect::<Result<_>>()?;
    Ok(is_taken_in(&configs, &read(own)?, context))
}

pub fn has_cluster(file: &Path, name: &str) -> Result<bool> {
    Ok(server(&read(file)?, name).is_some())
}

pub fn current_context(file: &Path) -> Result<Option<String>> {
    Ok(read(file)?[CURRENT].as_str().filter(|name| !name.is_empty()).map(String::from))
}

fn is_taken_in(configs: &[Value], own: &Value, name: &str) -> bool {
    let is_cluster_taken = |config: &Value| {
        let cluster = cluster(config, name);
        !cluster.is_null() && !is_marked_as_local(cluster) && !has_own_cluster(config, own, name)
    };
    configs.iter().any(|config| is_cluster_taken(config) || is_context_taken(config, name))
        || is_user_taken(configs, name)
}

/// Whether the context `name` leads to a cluster of another name.
fn is_context_taken(config: &Value, name: &str) -> bool {
    let cluster = text(&entry_of(config, "contexts", name)["context"]["cluster"]);
    !cluster.is_empty() && cluster != name
}

/// Whether a context of another cluster uses the user entry of the context `name`. Cluster entries
/// that share a CA, such as the entries for single replicas, count as the same cluster.
fn is_user_taken(configs: &[Value], name: &str) -> bool {
    let user = user_of(name);
    let merged_cluster = |name: &str| {
        let mut entries = configs.iter().map(|config| cluster(config, name));
        entries.find(|it| !it.is_null()).unwrap_or(&Value::Null)
    };
    let contexts = configs.iter().flat_map(|config| items(&config["contexts"]));
    contexts
        .filter(|entry| entry["context"]["user"] == user)
        .map(|entry| text(&entry["context"]["cluster"]))
        .any(|other| other != name && !share_authority(merged_cluster(other), merged_cluster(name)))
}

/// Whether the cluster entry `name` describes the same cluster as the kubeconfig `own`. An entry
/// that is marked as local need not share a CA with `own`, because a CA rotation only updates the
/// kubeconfig that it is run with.
fn has_own_cluster(config: &Value, own: &Value, name: &str) -> bool {
    let entry = cluster(config, name);
    server(own, own_name(own)).is_some_and(|own| entry["server"] == own)
        && (is_marked_as_local(entry) || share_authority(entry, cluster(own, own_name(own))))
}

/// The name that an administrator's kubeconfig has for its cluster. This is `kontiki` in the
/// kubeconfigs of the default local cluster and of earlier releases.
pub fn own_name(own: &Value) -> &str {
    let cluster_of = |context| entry_of(own, "contexts", context)["context"]["cluster"].as_str();
    let selected = cluster_of(CONTEXT).or_else(|| cluster_of(text(&own[CURRENT])));
    let id = selected.and_then(|name| recorded_id(entry_of(own, "clusters", name)));
    let is_unique = |it: &&Value| it["name"] != CONTEXT && id.is_some() && recorded_id(it) == id;
    items(&own["clusters"]).iter().find(is_unique).map_or(CONTEXT, |it| text(&it["name"]))
}

fn share_authority(first: &Value, second: &Value) -> bool {
    let pem = |cluster: &Value| {
        // An entry that cannot be decoded counts as having no CA.
        let bytes = STANDARD.decode(text(&cluster[AUTHORITIES])).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let second = pem(second);
    kontiki_pki::each_pem(&pem(first))
        .map(str::trim)
        .any(|authority| !authority.is_empty() && second.contains(authority))
}

fn local_mark(cluster: &Value) -> Value {
    json!({"name": LOCAL_EXTENSION, "extension": {"server": cluster["server"]}})
}

fn mark_as_local(cluster: &mut Value) {
    let mut extensions = items(&cluster["extensions"]).to_vec();
    extensions.push(local_mark(cluster));
    cluster["extensions"] = extensions.into();
}

fn is_marked_as_local(cluster: &Value) -> bool {
    items(&cluster["extensions"]).contains(&local_mark(cluster))
}

fn cluster<'a>(config: &'a Value, name: &str) -> &'a Value {
    &entry_of(config, "clusters", name)["cluster"]
}

fn server<'a>(config: &'a Value, name: &str) -> Option<&'a str> {
    cluster(config, name)["server"].as_str()
}

/// The entry `name` in a kubeconfig's list of clusters, contexts or users; null if there is none.
pub fn entry_of<'a>(config: &'a Value, list: &str, name: &str) -> &'a Value {
    items(&config[list]).iter().find(|it| it["name"] == name).unwrap_or(&Value::Null)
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
        let server = format!("https://127.0.0.1:{port}");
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
    fn entries_of_other_clusters_survive_whichever_name_they_share() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let own = own(dir.path(), 1);
        // The other cluster has the same address as the local cluster, as it might behind a tunnel.
        let other = |cluster: &str, context: &str, user: &str| {
            json!({
                "current-context": context,
                "clusters": [{"name": cluster, "cluster": {"server": "https://127.0.0.1:1", AUTHORITIES: "T1RIRVI="}}],
                "contexts": [{"name": context, "context": {"cluster": cluster, "user": user}}],
                "users": [{"name": user, "user": {"token": "secret"}}],
            })
        };
        for mut before in [
            other(CONTEXT, "prod", "anna"),
            other("prod", CONTEXT, "anna"),
            other("prod", "prod", "kontiki-admin"),
        ] {
            write(&file, &before).unwrap();
            assert!(!add(&file, &own).unwrap(), "{before}");
            remove(&file, &own).unwrap();
            assert_eq!(read(&file).unwrap(), before);

            assert!(add_as(&file, &own, "kontiki.local").unwrap());
            assert_eq!(super::super::read(&file).unwrap().ca_pem, "CA\n");
            remove_as(&file, &own, "kontiki.local").unwrap();
            before[CURRENT] = "".into();
            assert_eq!(read(&file).unwrap(), before);
        }
    }

    #[test]
    fn removal_keeps_the_context_and_user_that_another_cluster_has_taken_over() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let own = own(dir.path(), 1);
        assert!(add(&file, &own).unwrap());
        let mut config = read(&file).unwrap();
        let prod = json!({"name": "prod", "cluster": {"server": "https://prod"}});
        config["clusters"].as_array_mut().unwrap().push(prod.clone());
        config["contexts"][0]["context"]["cluster"] = "prod".into();
        write(&file, &config).unwrap();
        remove(&file, &own).unwrap();
        config["clusters"] = json!([prod]);
        assert_eq!(read(&file).unwrap(), config);
    }

    #[test]
    fn unmarked_entry_of_the_same_cluster_is_recognized() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let own = own(dir.path(), 1);
        // A plain copy has the unmarked entries that earlier releases wrote.
        std::fs::copy(&own, &file).unwrap();
        assert!(!is_taken(&[&file], &own, CONTEXT).unwrap());
        remove(&file, &own).unwrap();
        assert!(!file.exists());
    }

    #[test]
    fn entries_are_taken_from_a_kubeconfig_that_names_them_after_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        let own = dir.path().join("own");
        let identity = super::super::ClusterIdentity::local("a", Some("kontiki-dev".to_owned()));
        let pair = crate::kubeconfig::tests::pair("CERT\n");
        let server = "https://127.0.0.1:1";
        super::super::write_for_cluster(&own, &identity, server, &[], "CA\n", &pair).unwrap();
        assert!(add_as(&file, &own, "kontiki-dev").unwrap());
        assert_eq!(super::super::read(&file).unwrap().identity, Some(pair));

        std::fs::copy(&own, &file).unwrap();
        remove_as(&file, &own, "kontiki-dev").unwrap();
        assert!(!file.exists());
    }

    #[test]
    fn target_of_a_link_is_emptied_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        let target = dir.path().join("target");
        assert!(add(&target, &own(dir.path(), 1)).unwrap());
        std::os::unix::fs::symlink(&target, &link).unwrap();
        remove(&link, &own(dir.path(), 1)).unwrap();
        assert!(link.is_symlink());
        assert!(items(&read(&link).unwrap()["users"]).is_empty());
    }
}
