//! Writes the administrator's kubeconfig.
//!
//! Its entries are named after the cluster, so that the kubeconfigs of several clusters can be
//! merged. Earlier releases called the entries of every cluster `kontiki`, and scripts rely on that
//! name:
//!
//! - A new file has the earlier context names as aliases of its own contexts.
//! - A file that an earlier release has written also keeps its cluster and user entries and its
//!   current context. That release can therefore still update the file after a rollback.

use std::path::Path;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_pki::{CertKeyPair, elliptic};
use serde_json::{Value, json};

use super::identity::{ClusterIdentity, recorded_id};
use super::shared::{self, entry_of};
use super::{CONTEXT, REPLICAS_EXTENSION, user_of};
use crate::json::{items, text};

/// Writes a kubeconfig whose context `kontiki` points to `server`, and which does not identify its
/// cluster.
pub fn write(path: &Path, server: &str, ca_pem: &str, admin: &CertKeyPair) -> Result<()> {
    Content { identity: None, server, replicas: &[], ca_pem, admin }.write(path)
}

/// Writes a kubeconfig with a context for the cluster, and a context `CLUSTER-NAME` for each
/// replica, given by name and `host:port`. kubectl users can switch to these; Kontiki's commands
/// fail over to them. Entries and namespaces that users have added to the file are kept.
pub fn write_for_cluster(
    path: &Path,
    identity: &ClusterIdentity,
    server: &str,
    replicas: &[(String, String)],
    ca_pem: &str,
    admin: &CertKeyPair,
) -> Result<()> {
    let has_others = replicas.iter().any(|(_, endpoint)| url(endpoint) != server);
    let replicas = if has_others { replicas } else { &[] };
    Content { identity: Some(identity), server, replicas, ca_pem, admin }.write(path)
}

fn url(endpoint: &str) -> String {
    format!("https://{endpoint}")
}

struct Content<'a> {
    identity: Option<&'a ClusterIdentity>,
    server: &'a str,
    replicas: &'a [(String, String)],
    ca_pem: &'a str,
    admin: &'a CertKeyPair,
}

impl Content<'_> {
    fn write(&self, path: &Path) -> Result<()> {
        let before = shared::read(path)
            .ok()
            .filter(Value::is_object)
            .unwrap_or_else(|| json!({ "apiVersion": "v1", "kind": "Config" }));
        let name = self.name_in(&before);
        let has_earlier_entries = !entry_of(&before, "clusters", CONTEXT).is_null();
        let behind_earlier_names = if has_earlier_entries { CONTEXT } else { name };
        let mut contexts =
            [self.contexts(name, name), self.contexts(CONTEXT, behind_earlier_names)].concat();
        for context in &mut contexts {
            // An existing context may contain a namespace.
            let existing = entry_of(&before, "contexts", text(&context["name"]));
            if !existing.is_null() {
                context.clone_from(existing);
            }
        }
        let previous_replicas = previous_replicas(&before, name);
        let mut after = before.clone();
        for (list, own) in [
            ("clusters", [self.clusters(name), self.clusters(behind_earlier_names)].concat()),
            ("contexts", contexts),
            ("users", vec![self.user(name), self.user(behind_earlier_names)]),
        ] {
            let is_kept = |entry: &&Value| !previous_replicas.iter().any(|it| entry["name"] == *it);
            let others = items(&before[list]).iter().filter(is_kept).cloned();
            after[list] = first_of_each_name(own.into_iter().chain(others)).into();
        }
        if entry_of(&after, "contexts", text(&before["current-context"])).is_null() {
            after["current-context"] = name.into();
        }
        if after == before {
            return Ok(());
        }
        shared::write(path, &after)
    }

    /// The name of the cluster's entries. A name that the file already uses for them stays, for
    /// example after the directory of a local cluster was renamed, because contexts refer to it.
    fn name_in<'a>(&'a self, config: &'a Value) -> &'a str {
        let Some(identity) = self.identity else {
            return CONTEXT;
        };
        let aliased = &entry_of(config, "contexts", CONTEXT)["context"]["cluster"];
        let is_own = |entry: &&Value| {
            entry["name"] != CONTEXT
                && recorded_id(entry)
                    .is_some_and(|id| id == identity.id || entry["name"] == *aliased)
        };
        let existing = items(&config["clusters"]).iter().find(is_own);
        existing.map_or(identity.name.as_str(), |entry| text(&entry["name"]))
    }

    fn clusters(&self, name: &str) -> Vec<Value> {
        let entry = |name: &str, server: &str| {
            let authorities = STANDARD.encode(self.ca_pem);
            let cluster = json!({ "server": server, "certificate-authority-data": authorities });
            json!({ "name": name, "cluster": cluster })
        };
        let mut extensions = Vec::new();
        if !self.replicas.is_empty() {
            let endpoints = Vec::from_iter(self.replicas.iter().map(|(_, endpoint)| endpoint));
            let extension = json!({ "endpoints": endpoints });
            extensions.push(json!({ "name": REPLICAS_EXTENSION, "extension": extension }));
        }
        extensions.extend(self.identity.map(|it| it.extension(self.server)));
        let mut clusters = vec![entry(name, self.server)];
        if !extensions.is_empty() {
            clusters[0]["cluster"]["extensions"] = extensions.into();
        }
        for (replica, endpoint) in self.replicas {
            clusters.push(entry(&format!("{name}-{replica}"), &url(endpoint)));
        }
        clusters
    }

    /// The contexts that are named after `name`, and use the entries that are named after `target`.
    fn contexts(&self, name: &str, target: &str) -> Vec<Value> {
        let suffixes = self.replicas.iter().map(|(replica, _)| format!("-{replica}"));
        let context = |suffix: String| {
            let context =
                json!({ "cluster": format!("{target}{suffix}"), "user": user_of(target) });
            json!({ "name": format!("{name}{suffix}"), "context": context })
        };
        std::iter::once(String::new()).chain(suffixes).map(context).collect()
    }

    fn user(&self, name: &str) -> Value {
        let user = json!({
            "client-certificate-data": STANDARD.encode(&self.admin.cert_pem),
            "client-key-data": STANDARD.encode(elliptic::for_kubeconfig(&self.admin.key_pem)),
        });
        json!({ "name": user_of(name), "user": user })
    }
}

/// kubectl refuses a file with two entries of one name.
fn first_of_each_name(entries: impl Iterator<Item = Value>) -> Vec<Value> {
    let mut unique: Vec<Value> = Vec::new();
    for entry in entries {
        if unique.iter().all(|it| it["name"] != entry["name"]) {
            unique.push(entry);
        }
    }
    unique
}

/// The names of the entries that were written for replicas last time, some of which may have been
/// removed since. `name` is the name of the cluster's own entry.
fn previous_replicas(config: &Value, name: &str) -> Vec<String> {
    let servers: Vec<String> = [name, CONTEXT]
        .into_iter()
        .flat_map(|name| items(&entry_of(config, "clusters", name)["cluster"]["extensions"]))
        .flat_map(|entry| items(&entry["extension"]["endpoints"]))
        .filter_map(|endpoint| endpoint.as_str().map(url))
        .collect();
    let prefixes = [format!("{name}-"), format!("{CONTEXT}-")];
    items(&config["clusters"])
        .iter()
        .filter(|entry| servers.iter().any(|it| entry["cluster"]["server"] == **it))
        .filter_map(|entry| prefixes.iter().find_map(|it| text(&entry["name"]).strip_prefix(it)))
        .flat_map(|replica| prefixes.iter().map(move |prefix| format!("{prefix}{replica}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use kontiki_io::files;

    use super::*;
    use crate::kubeconfig::merge::MergedKubeconfig;
    use crate::kubeconfig::tests::pair;

    const VIRTUAL_IP: &str = "https://10.0.0.100:6443";

    /// Writes the kubeconfig of a cluster whose administrator has the certificate `ID\n`.
    fn write_replicas(path: &Path, id: &str, members: [u8; 2]) {
        let replicas = members.map(|it| (format!("m{it}"), format!("10.0.0.{it}:6443")));
        let identity = ClusterIdentity::of_servers(id);
        let admin = pair(&format!("{id}\n"));
        write_for_cluster(path, &identity, VIRTUAL_IP, &replicas, id, &admin).unwrap();
    }

    fn select(path: &Path, context: Option<&str>) -> Result<MergedKubeconfig> {
        MergedKubeconfig::read(&[path.to_owned()], context)
    }

    fn server(path: &Path, context: &str) -> Option<String> {
        Some(select(path, Some(context)).ok()?.static_config().ok()?.server)
    }

    #[test]
    fn contexts_track_members_and_keep_user_entries() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        write_replicas(&path, "a", [1, 2]);
        let mut edited = shared::read(&path).unwrap();
        edited["contexts"][0]["context"]["namespace"] = "dev".into();
        let context = json!({ "cluster": "kontiki-a", "user": "kontiki-a-admin" });
        let own = json!({ "name": "mine", "context": context });
        edited["contexts"].as_array_mut().unwrap().push(own);
        shared::write(&path, &edited).unwrap();
        write_replicas(&path, "a", [2, 3]);

        assert!(!files::read(&path).unwrap().contains("m1"));
        for context in ["kontiki-a-m3", "kontiki-m3"] {
            assert_eq!(server(&path, context).unwrap(), "https://10.0.0.3:6443");
            assert!(select(&path, Some(context)).unwrap().is_single_replica());
        }
        for context in ["kontiki-a", "kontiki", "mine"] {
            assert_eq!(server(&path, context).unwrap(), VIRTUAL_IP);
            assert!(!select(&path, Some(context)).unwrap().is_single_replica());
        }
        let current = select(&path, None).unwrap();
        assert_eq!((current.name(), current.namespace()), ("kontiki-a", "dev"));
        assert_eq!(current.replicas().unwrap().unwrap(), ["10.0.0.2:6443", "10.0.0.3:6443"]);
    }

    #[test]
    fn new_file_has_each_value_once_and_on_the_line_of_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        let admin = pair(&"C".repeat(1500));
        let identity = ClusterIdentity::of_servers("a");
        write_for_cluster(&path, &identity, VIRTUAL_IP, &[], "CA", &admin).unwrap();
        let text = files::read(&path).unwrap();
        let certificate = format!("client-certificate-data: {}", STANDARD.encode(&admin.cert_pem));
        for line in [certificate.as_str(), "server:", "certificate-authority-data:"] {
            assert_eq!(text.matches(line).count(), 1, "{line}");
        }
    }

    #[test]
    fn kubeconfigs_of_two_clusters_can_be_merged() {
        let dir = tempfile::tempdir().unwrap();
        let paths: [PathBuf; 2] = ["a", "b"].map(|id| {
            let path = dir.path().join(id);
            write_replicas(&path, id, [1, 2]);
            path
        });
        for (context, id) in [("kontiki-a", "a"), ("kontiki-b", "b"), ("kontiki-b-m2", "b")] {
            let merged = MergedKubeconfig::read(&paths, Some(context)).unwrap();
            let config = merged.static_config().unwrap();
            assert_eq!(config.ca_pem, id);
            assert_eq!(config.identity.unwrap().cert_pem.trim(), id);
        }
    }

    #[test]
    fn file_of_an_earlier_release_keeps_its_entries_up_to_date() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        write(&path, "https://10.0.0.1:6443", "OLD", &pair("OLD\n")).unwrap();
        write_replicas(&path, "a", [1, 2]);
        write_replicas(&path, "a", [2, 3]);

        let current = select(&path, None).unwrap();
        assert_eq!((current.name(), current.cluster_name()), (CONTEXT, CONTEXT));
        for context in [CONTEXT, "kontiki-m3", "kontiki-a", "kontiki-a-m3"] {
            let config = select(&path, Some(context)).unwrap().static_config().unwrap();
            assert_eq!(config.ca_pem, "a");
            assert_eq!(config.identity.unwrap().cert_pem, "a\n");
        }
        let text = files::read(&path).unwrap();
        assert!(text.contains("name: kontiki-admin") && !text.contains("m1"), "{text}");
    }

    #[test]
    fn renamed_local_cluster_updates_the_entries_that_its_file_has() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        for (name, server) in [("old", "https://127.0.0.1:1"), ("new", "https://127.0.0.1:2")] {
            let identity = ClusterIdentity::local("a", Some(format!("kontiki-{name}")));
            write_for_cluster(&path, &identity, server, &[], "CA", &pair("CERT\n")).unwrap();
            assert_eq!(crate::kubeconfig::read(&path).unwrap().server, server);
        }
    }

    #[test]
    fn only_an_unchanged_entry_of_a_local_cluster_is_local() {
        let dir = tempfile::tempdir().unwrap();
        let is_local = |path: &Path| select(path, None).unwrap().is_local();
        let server = "https://127.0.0.1:6443";
        let write = |name: &str, identity: ClusterIdentity| {
            let path = dir.path().join(name);
            write_for_cluster(&path, &identity, server, &[], "CA", &pair("CERT\n")).unwrap();
            path
        };
        // A loopback address may be the end of a tunnel to servers.
        assert!(!is_local(&write("tunnel", ClusterIdentity::of_servers("a"))));

        let local = write("local", ClusterIdentity::local("b", None));
        assert!(is_local(&local));
        let mut config = shared::read(&local).unwrap();
        config["clusters"][0]["cluster"]["server"] = VIRTUAL_IP.into();
        shared::write(&local, &config).unwrap();
        assert!(!is_local(&local));
    }
}
