//! What a kubeconfig records about its cluster: a name that no other cluster has, the cluster's ID,
//! and whether it is a local cluster.

use kontiki_base::cluster_id::lineage;
use serde_json::{Value, json};

use super::CONTEXT;
use crate::json::items;

/// The extension of a cluster entry that identifies the cluster.
pub(super) const EXTENSION: &str = "kontiki.io/cluster";
/// The number of hexadecimal digits in a generated cluster ID.
const GENERATED_ID_DIGITS: usize = 16;
/// How many digits of a generated ID appear in the name of a context.
const NAME_DIGITS: usize = 8;

/// Identifies a cluster in the administrator's kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// The name of the context and of the cluster entry.
    pub(super) name: String,
    /// The part of the cluster's ID that survives restores.
    pub(super) id: String,
    is_local: bool,
}

impl ClusterIdentity {
    /// The identity that replicas write. It follows from the ID alone, so all replicas agree on it.
    pub fn of_servers(cluster_id: &str) -> Self {
        let id = lineage(cluster_id);
        let is_generated =
            id.len() == GENERATED_ID_DIGITS && id.bytes().all(|it| it.is_ascii_hexdigit());
        let suffix = if is_generated { &id[..NAME_DIGITS] } else { id };
        Self { name: format!("{CONTEXT}-{suffix}"), id: id.to_owned(), is_local: false }
    }

    /// The identity of a local cluster. Without a `context`, it is named like a cluster of servers.
    pub fn local(cluster_id: &str, context: Option<String>) -> Self {
        let Self { name, id, .. } = Self::of_servers(cluster_id);
        Self { name: context.unwrap_or(name), id, is_local: true }
    }

    /// The extension for a cluster entry with this server. For a local cluster it repeats the
    /// address, so that the entry no longer counts as local if the user points it elsewhere.
    pub(super) fn extension(&self, server: &str) -> Value {
        let mut extension = json!({ "id": self.id });
        if self.is_local {
            extension["localServer"] = server.into();
        }
        json!({ "name": EXTENSION, "extension": extension })
    }
}

/// The cluster ID in an entry of a kubeconfig's `clusters`. Entries that earlier releases or users
/// have written have none.
pub fn recorded_id(entry: &Value) -> Option<&str> {
    let mut extensions = items(&entry["cluster"]["extensions"]).iter();
    extensions.find(|it| it["name"] == EXTENSION)?["extension"]["id"].as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_follows_the_id_and_survives_a_restore() {
        for (id, name) in [
            ("3f9c2a1b5d7e9f01", "kontiki-3f9c2a1b"),
            ("3f9c2a1b5d7e9f01+1767225600-0a1b", "kontiki-3f9c2a1b"),
            ("production-west-1", "kontiki-production-west-1"),
        ] {
            assert_eq!(ClusterIdentity::of_servers(id).name, name);
        }
    }
}
