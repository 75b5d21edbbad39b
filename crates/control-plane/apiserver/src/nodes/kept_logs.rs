//! Serves the logs of failed and deleted pods. Nodes keep these logs after the pods have ended.
//!
//! Nothing records on which node a deleted pod ran, so the API server has to query the nodes on
//! every request. A user who may get the log of a pod may also get the kept logs of pods with that
//! name.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use http::Method;
use kontiki_base::resources::{EVENTS, NAMESPACES, NODES, PODS};
use kontiki_base::status::{Reason, Status};
use kontiki_kept_logs::{ANY_POD, Filter, KeptLogList, NODE_PATH};
use kontiki_scheme::kind::Subresource;
use kontiki_state::Snapshot;
use serde::Deserialize;

use super::metrics::CONCURRENT_NODES;
use super::usage_history::POD_PREFIX_CHARS;
use crate::request::{Context, Target};
use crate::server::ApiServer;

/// The maximum number of nodes that one request asks.
const MAX_NODES: usize = 256;
/// The maximum number of Events that are decoded in order to find nodes.
const MAX_EVENTS: usize = 2000;
const MAX_WORKLOADS: usize = 64;
const NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for all nodes together. It limits the wait if many nodes are down.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum size of a node's response. It allows for JSON escapes, which turn each control character
/// in a log into six bytes.
const RESPONSE_BYTES: usize = 2 << 20;

/// Narrows a request for kept logs.
#[derive(Debug, Clone, Default)]
pub struct KeptLogOptions {
    /// Selects one pod, and includes its logs.
    pub uid: Option<String>,
    /// The only node to ask.
    pub node: Option<String>,
    /// Selects the pods of these workloads, each written as `Kind/NAME`.
    pub workloads: Vec<String>,
}

impl ApiServer {
    /// Lists the pods that have the name in `target` and for which a node has kept logs. If the
    /// name is [`ANY_POD`], lists all such pods of the namespace.
    pub async fn kept_logs(
        &self,
        context: &Context,
        target: &Target,
        options: KeptLogOptions,
    ) -> Result<KeptLogList, Status> {
        let KeptLogOptions { uid, node, workloads } = options;
        let name = Some(target.name.clone()).filter(|name| name != ANY_POD);
        // Listing all pods is authorized without a name. Otherwise a role that lists `ANY_POD`
        // among its `resourceNames` would be enough.
        let asked = Target { name: name.clone().unwrap_or_default(), ..target.clone() };
        self.authorize_again(context, "get", &asked.with(Subresource::Log)).await?;
        if workloads.len() > MAX_WORKLOADS || workloads.iter().any(|it| !it.contains('/')) {
            return Err(Status::bad_request(format!(
                "workload: expected at most {MAX_WORKLOADS} values such as Job/NAME"
            )));
        }
        // If the namespace was deleted and created again, a lagging replica could still see the UID
        // of the old namespace. So catch up first.
        self.read_barrier(context).await?;
        let (filter, nodes, n_nodes) = {
            let snapshot = self.store().snapshot();
            let Some(namespace) = snapshot.find(NAMESPACES, "", &target.namespace) else {
                let message = format!("namespaces {:?} not found", target.namespace);
                return Err(Status::new(Reason::NotFound, message));
            };
            let namespace_uid = namespace.header.uid.to_string();
            let filter = Filter { namespace_uid, name, uid, workloads };
            let (nodes, n_nodes) = match node {
                Some(node) => (BTreeSet::from([node]), 1),
                None => {
                    (nodes_to_ask(&snapshot, &target.namespace, &filter), snapshot.count(NODES))
                }
            };
            (filter, nodes, n_nodes)
        };

        let requests: Vec<_> = nodes.iter().map(|node| self.kept_on_node(node, &filter)).collect();
        let responses = stream::iter(requests).buffer_unordered(CONCURRENT_NODES);
        let mut responses = std::pin::pin!(responses.take_until(tokio::time::sleep(TIMEOUT)));
        let mut list = KeptLogList { missing_nodes: n_nodes, ..KeptLogList::default() };
        while let Some(response) = responses.next().await {
            let Some(response) = response else {
                continue;
            };
            list.missing_nodes = list.missing_nodes.saturating_sub(1);
            list.omitted = list.omitted.saturating_add(response.omitted);
            list.add(response.items);
            if filter.uid.is_some() && !list.items.is_empty() {
                return Ok(KeptLogList { missing_nodes: 0, ..list });
            }
        }
        Ok(list)
    }

    /// Asks one node for its kept logs. `None` if the node does not answer, or runs a stock kubelet
    /// or an older agent.
    async fn kept_on_node(&self, node: &str, filter: &Filter) -> Option<KeptLogList> {
        let path = format!("{NODE_PATH}?{}", filter.to_query());
        let client = self.node_client();
        let call = client.request(node, Method::GET, &path).timeout(NODE_TIMEOUT);
        let mut list: KeptLogList = call.receive(RESPONSE_BYTES).await.ok()?;
        list.items.retain(|pod| filter.matches(pod));
        // The node may have been renamed since it wrote the pod's file.
        list.items.iter_mut().for_each(|pod| node.clone_into(&mut pod.node));
        Some(list)
    }
}

/// The nodes to ask. In a small cluster, these are all nodes. In a large cluster, they are the
/// nodes that run a pod whose name matches the filter, or that have reported an Event about such a
/// pod.
fn nodes_to_ask(snapshot: &Snapshot, namespace: &str, filter: &Filter) -> BTreeSet<String> {
    if snapshot.count(NODES) <= MAX_NODES {
        return snapshot.list(NODES, None, None).map(|node| node.key.name.to_string()).collect();
    }
    let events = snapshot.list(EVENTS, Some(namespace), None).filter(|event| {
        event.header.field("source") == Some("kubelet")
            && event.header.field("involvedObject.name").is_some_and(|it| may_match(filter, it))
    });
    let of_events = events.take(MAX_EVENTS).filter_map(|event| {
        Some(serde_json::from_slice::<EventOrigin>(&event.json()).ok()?.source.host)
    });
    let pods = snapshot.list(PODS, Some(namespace), None);
    let of_pods = (pods.filter(|pod| may_match(filter, &pod.key.name)))
        .filter_map(|pod| pod.header.field("spec.nodeName").map(str::to_owned));
    let mut nodes = BTreeSet::new();
    for node in of_events.chain(of_pods).filter(|it| snapshot.find(NODES, "", it).is_some()) {
        nodes.insert(node);
        if nodes.len() == MAX_NODES {
            break;
        }
    }
    nodes
}

#[derive(Deserialize)]
struct EventOrigin {
    source: EventSource,
}

#[derive(Deserialize)]
struct EventSource {
    host: String,
}

/// Whether the filter can select a pod of this name.
fn may_match(filter: &Filter, pod: &str) -> bool {
    let is_named_after = |workload: &String| {
        let name = workload.split_once('/').map_or("", |(_, name)| name);
        pod.starts_with(&name[..name.floor_char_boundary(POD_PREFIX_CHARS)])
    };
    filter.name.as_ref().is_none_or(|name| name == pod)
        && (filter.workloads.is_empty() || filter.workloads.iter().any(is_named_after))
}

#[cfg(test)]
mod tests {
    use kontiki_replication::{Lane, ReplicatedStore as _};
    use kontiki_state::Proposal;
    use serde_json::json;

    use super::*;
    use crate::testing::{MemoryStore, creation};

    #[tokio::test]
    async fn large_cluster_asks_the_nodes_of_fitting_events_and_pods() {
        let nodes = (0..=MAX_NODES).map(|idx| {
            let name = format!("n{idx}");
            creation("nodes", "", json!({"metadata": {"name": name, "uid": name}}))
        });
        let events = [("dump-a", "n1"), ("web-a", "n2"), ("dump-b", "gone")].map(|(pod, host)| {
            let event = json!({"metadata": {"name": pod, "uid": pod},
                "involvedObject": {"name": pod}, "source": {"component": "kubelet", "host": host}});
            creation("events", "shop", event)
        });
        let pod = json!({"metadata": {"name": "dump-c", "uid": "c"},
            "spec": {"nodeName": "n3", "containers": []}});
        let ops = nodes.chain(events).chain([creation("pods", "shop", pod)]).collect();
        let memory = MemoryStore::default();
        memory.propose(Proposal::batch(ops), Lane::System).await.unwrap();

        let filter = Filter { workloads: vec!["Job/dump".into()], ..Filter::default() };
        let asked = nodes_to_ask(&memory.store().snapshot(), "shop", &filter);
        assert_eq!(Vec::from_iter(asked), ["n1", "n3"]);
    }
}
