//! Writes the administrator's kubeconfig.

use std::path::Path;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_pki::{CertKeyPair, elliptic};
use serde_json::{Value, json};

use super::{CONTEXT, REPLICAS_EXTENSION, USER, shared};
use crate::json::{items, text};

/// Writes a kubeconfig whose context `kontiki` points to `server`.
pub fn write(path: &Path, server: &str, ca_pem: &str, identity: &CertKeyPair) -> Result<()> {
    write_with_replicas(path, server, &[], ca_pem, identity)
}

/// Like `write`, and adds a context `kontiki-NAME` for each replica, given by name and `host:port`.
/// kubectl users can switch to these; Kontiki's commands fail over to them. Entries and namespaces
/// that users have added to the file are kept.
pub fn write_with_replicas(
    path: &Path,
    server: &str,
    replicas: &[(String, String)],
    ca_pem: &str,
    identity: &CertKeyPair,
) -> Result<()> {
    let url = |endpoint: &String| format!("https://{endpoint}");
    let has_others = replicas.iter().any(|(_, endpoint)| url(endpoint) != server);
    let replicas = if has_others { replicas } else { &[] };
    let cluster = |server: &str| json!({ "server": server, "certificate-authority-data": STANDARD.encode(ca_pem) });
    let mut clusters = vec![(CONTEXT.to_owned(), cluster(server))];
    if has_others {
        let endpoints: Vec<&String> = replicas.iter().map(|(_, endpoint)| endpoint).collect();
        let extension =
            json!({ "name": REPLICAS_EXTENSION, "extension": { "endpoints": endpoints } });
        clusters[0].1["extensions"] = json!([extension]);
    }
    for (name, endpoint) in replicas {
        let name = format!("{CONTEXT}-{name}");
        // kubectl refuses a file with two entries of one name.
        if clusters.iter().all(|(taken, _)| *taken != name) {
            clusters.push((name, cluster(&url(endpoint))));
        }
    }

    let before = shared::read(path)
        .ok()
        .filter(Value::is_object)
        .unwrap_or_else(|| json!({ "apiVersion": "v1", "kind": "Config" }));
    let entries = |list: &str| items(&before[list]).iter();
    let context = |name: &String| {
        let existing = entries("contexts").find(|entry| entry["name"] == **name);
        let new = json!({ "name": name, "context": { "cluster": name, "user": USER } });
        existing.cloned().unwrap_or(new)
    };
    let contexts: Vec<Value> = clusters.iter().map(|(name, _)| context(name)).collect();
    let user = json!({
        "client-certificate-data": STANDARD.encode(&identity.cert_pem),
        "client-key-data": STANDARD.encode(elliptic::for_kubeconfig(&identity.key_pem)),
    });
    let clusters = clusters.iter().map(|(name, it)| json!({ "name": name, "cluster": it }));
    let previous_replicas = previous_replicas(&before);
    let mut after = before.clone();
    for (list, mut own) in [
        ("clusters", clusters.collect()),
        ("contexts", contexts),
        ("users", vec![json!({ "name": USER, "user": user })]),
    ] {
        let is_added_by_user = |entry: &&Value| {
            let name = &entry["name"];
            !previous_replicas.contains(&name) && own.iter().all(|own| own["name"] != *name)
        };
        let added: Vec<Value> = entries(list).filter(is_added_by_user).cloned().collect();
        own.extend(added);
        after[list] = own.into();
    }
    if !items(&after["contexts"]).iter().any(|entry| entry["name"] == before["current-context"]) {
        after["current-context"] = CONTEXT.into();
    }
    if after == before {
        return Ok(());
    }
    shared::write(path, &after)
}

/// The names of the entries that were written for replicas last time, some of which may have been
/// removed since.
fn previous_replicas(config: &Value) -> Vec<&Value> {
    let clusters = || items(&config["clusters"]).iter();
    let servers: Vec<String> = clusters()
        .filter(|entry| entry["name"] == CONTEXT)
        .flat_map(|entry| items(&entry["cluster"]["extensions"]))
        .flat_map(|entry| items(&entry["extension"]["endpoints"]))
        .filter_map(|endpoint| Some(format!("https://{}", endpoint.as_str()?)))
        .collect();
    clusters()
        .filter(|entry| text(&entry["name"]).starts_with(&format!("{CONTEXT}-")))
        .filter(|entry| servers.iter().any(|it| entry["cluster"]["server"] == **it))
        .map(|entry| &entry["name"])
        .collect()
}

#[cfg(test)]
mod tests {
    use kontiki_io::files;

    use super::*;
    use crate::kubeconfig::merge::MergedKubeconfig;

    #[test]
    fn contexts_track_members_and_keep_user_entries() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubeconfig");
        let pair = crate::kubeconfig::tests::pair(&"C".repeat(1500));
        let write = |ids: [u8; 2]| {
            let replicas = ids.map(|id| (format!("m{id}"), format!("10.0.0.{id}:6443")));
            write_with_replicas(&path, "https://10.0.0.100:6443", &replicas, "CA", &pair).unwrap();
        };
        write([1, 2]);
        let mut edited = shared::read(&path).unwrap();
        edited["contexts"][0]["context"]["namespace"] = "dev".into();
        let own = json!({ "name": "mine", "context": { "cluster": CONTEXT, "user": USER } });
        edited["contexts"].as_array_mut().unwrap().push(own);
        shared::write(&path, &edited).unwrap();
        write([2, 3]);

        let config = |context| MergedKubeconfig::read(std::slice::from_ref(&path), context);
        let server = |context| Some(config(Some(context)).ok()?.static_config().ok()?.server);
        assert_eq!(server("kontiki-m1"), None);
        assert_eq!(server("kontiki-m3").unwrap(), "https://10.0.0.3:6443");
        assert_eq!(server("mine").unwrap(), "https://10.0.0.100:6443");
        assert_eq!(config(None).unwrap().namespace(), "dev");
        let replicas = |context| config(context).unwrap().replicas().unwrap();
        assert_eq!(replicas(None).unwrap(), ["10.0.0.2:6443", "10.0.0.3:6443"]);
        assert_eq!(replicas(Some("kontiki-m3")), None);
        let encoded = STANDARD.encode(&pair.cert_pem);
        let one_line = format!("client-certificate-data: {encoded}");
        assert!(files::read(&path).unwrap().contains(&one_line));
    }
}
