//! Compares the directories on the nodes with the PersistentVolumes that refer to them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_apimachinery::volumes::{DirectoryState, local_source};
use kontiki_client::api::ApiClient;
use kontiki_client::typed::{is_node_ready, name_of};
use serde::{Deserialize, Serialize};

/// How many nodes are asked at a time.
const CONCURRENT_NODES: usize = 32;
const NODE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Status {
    /// A volume refers to the directory, and the directory exists.
    Present,
    /// The volume has not been used yet, or nothing is known about its past.
    Pending,
    /// The directory existed, and is gone.
    Missing,
    /// No volume refers to the directory.
    Orphaned,
    /// The node could not be asked.
    Unknown,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Directory {
    pub node: String,
    pub name: String,
    pub status: Status,
    pub volume: Option<String>,
    /// As `namespace/name`. For an orphaned directory, the claim that used it last.
    pub claim: Option<String>,
}

/// An entry of an agent's response to `GET /volumes`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    name: String,
    last_claim: Option<String>,
}

pub struct Inventory {
    pub directories: Vec<Directory>,
    /// The nodes that could not be asked, and why.
    pub unreachable: Vec<(String, anyhow::Error)>,
}

impl Inventory {
    /// Reads the directories of one node, or of all.
    pub async fn read(client: &ApiClient, only: Option<&str>) -> Result<Self> {
        let is_selected = |node: &str| only.is_none_or(|only| only == node);
        let mut nodes = Vec::new();
        let add_node = |node: Node| {
            let name = name_of(&node);
            if is_selected(name) {
                nodes.push((name.to_owned(), is_node_ready(&node)));
            }
        };
        client.list_as("/api/v1/nodes", add_node).await?;
        if let Some(name) = only.filter(|_| nodes.is_empty()) {
            bail!("the cluster has no node {name}");
        }
        let mut responses = stream::iter(nodes)
            .map(async |(node, is_ready)| (list_on(client, &node, is_ready).await, node))
            .buffered(CONCURRENT_NODES);
        let (mut entries, mut unreachable) = (BTreeMap::new(), Vec::new());
        while let Some((response, node)) = responses.next().await {
            match response {
                Ok(listed) => entries.extend(listed.map(|listed| (node, listed))),
                Err(error) => unreachable.push((node, error)),
            }
        }
        // A volume is created before its directory. Reading directories first keeps a new directory
        // from looking orphaned.
        let mut volumes = Vec::new();
        client
            .list_as("/api/v1/persistentvolumes", |it: PersistentVolume| volumes.push(it))
            .await?;
        let mut directories = compare(&entries, &volumes);
        directories.retain(|it| is_selected(&it.node));
        Ok(Self { directories, unreachable })
    }
}

/// `None` for a hollow node.
async fn list_on(client: &ApiClient, node: &str, is_ready: bool) -> Result<Option<Vec<Entry>>> {
    ensure!(is_ready, "the node is not ready");
    let path = format!("/api/v1/nodes/{node}/proxy/volumes");
    let response = tokio::time::timeout(NODE_TIMEOUT, client.get(&path))
        .await
        .context("the node did not answer in time")??;
    if response.code == 404 {
        bail!("its agent is too old; upgrade it with `kontiki upgrade`");
    }
    Ok(serde_json::from_value(response.json()?["directories"].take())?)
}

fn compare(entries: &BTreeMap<String, Vec<Entry>>, volumes: &[PersistentVolume]) -> Vec<Directory> {
    let mut all = BTreeMap::new();
    for (node, listed) in entries {
        for entry in listed {
            let directory = Directory {
                node: node.clone(),
                name: entry.name.clone(),
                status: Status::Orphaned,
                volume: None,
                claim: entry.last_claim.clone(),
            };
            all.insert((node.as_str(), entry.name.as_str()), directory);
        }
    }
    for volume in volumes {
        let Some(key @ (node, handle)) = local_source(volume) else {
            continue;
        };
        let status = match all.get(&key).map(|it| it.status) {
            Some(Status::Orphaned | Status::Present) => Status::Present,
            _ if !entries.contains_key(node) => Status::Unknown,
            _ if DirectoryState::of(volume) == DirectoryState::Created => Status::Missing,
            _ => Status::Pending,
        };
        let reference = volume.spec.as_ref().and_then(|it| it.claim_ref.as_ref());
        let directory = Directory {
            node: node.to_owned(),
            name: handle.to_owned(),
            status,
            volume: volume.metadata.name.clone(),
            claim: reference
                .and_then(|it| Some(format!("{}/{}", it.namespace.as_ref()?, it.name.as_ref()?))),
        };
        all.insert(key, directory);
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::volumes::{DIRECTORY_STATE, LOCAL_PATH};
    use kontiki_client::typed::Decode as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn directories_are_matched_by_node_and_handle() {
        let volume = |node: &str, handle: &str, state: &str| {
            let source = json!({"driver": LOCAL_PATH, "volumeHandle": handle,
                "volumeAttributes": {"node": node}});
            let metadata = json!({"name": "pv", "annotations": {DIRECTORY_STATE: state}});
            PersistentVolume::decode(&json!({"metadata": metadata, "spec": {"csi": source}}))
                .unwrap()
        };
        let volumes = [
            volume("n1", "a", "Created"),
            volume("n1", "c", "Created"),
            volume("n1", "d", "Pending"),
            volume("n2", "b", "Created"),
        ];
        let entries = json!({"n1": [{"name": "a"}, {"name": "b", "lastClaim": "shop/db"}]});
        let found = compare(&serde_json::from_value(entries).unwrap(), &volumes);
        let statuses: Vec<_> = found.iter().map(|it| (&*it.name, it.status)).collect();
        let expected = [
            ("a", Status::Present),
            ("b", Status::Orphaned),
            ("c", Status::Missing),
            ("d", Status::Pending),
            ("b", Status::Unknown),
        ];
        assert_eq!(statuses, expected);
        assert_eq!(found[1].claim.as_deref(), Some("shop/db"));
    }
}
