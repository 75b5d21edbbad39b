//! Resource usage of nodes and pods for `metrics.k8s.io`. It is requested from the nodes' agents
//! when a client reads it.
//!
//! As with upstream's metrics-server, a node that does not respond in time is left out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use http::Method;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::ResourceId;
use kontiki_base::status::Status;
use kontiki_kinds::metrics::node_metrics;
use kontiki_state::{Object, Snapshot};
use serde_json::{Value, json};

use crate::errors::not_found;
use crate::request::selection::Selection;
use crate::request::{ListOptions, Page, Target};
use crate::server::ApiServer;
use crate::verbs::write::computed;

pub(crate) const GROUP: &str = "metrics.k8s.io";
/// The timeout for one node, which takes two samples a second apart.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of nodes that are queried concurrently.
pub(super) const CONCURRENT_NODES: usize = 32;
const SUMMARY_PATH: &str = "/stats/summary?only_cpu_and_memory=true";
/// Maximum size of a node's summary, enough for thousands of containers.
const SUMMARY_BYTES: usize = 4 * 1024 * 1024;
/// The reported window of CPU rates. Agents sample at least this often while they are being
/// queried.
const WINDOW: &str = "10s";

impl ApiServer {
    /// Lists the metrics of the selected nodes or pods.
    pub(crate) async fn list_metrics(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        let selection = Selection::for_list(target, options)?;
        let items = self.collect_metrics(target, Some(&selection)).await?;
        Ok(Page { items: items.into(), ..Page::default() })
    }

    /// The metrics of one node or pod.
    pub(crate) async fn usage(&self, target: &Target) -> Result<Arc<Object>, Status> {
        let found = self.collect_metrics(target, None).await?.into_iter().next();
        found.ok_or_else(|| not_found(target))
    }

    async fn collect_metrics(
        &self,
        target: &Target,
        selection: Option<&Selection>,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let snapshot = self.store().snapshot();
        let is_node_metrics = !target.kind.namespaced();
        let selected: Vec<(Subject, String)> = subjects(&snapshot, target)
            .into_iter()
            .filter(|(subject, _)| {
                selection.is_none_or(|selection| {
                    selection.matches(&subject.to_metrics(target, json!({})))
                })
            })
            .collect();
        let mut nodes: Vec<String> = selected.iter().map(|(_, node)| node.clone()).collect();
        nodes.sort();
        nodes.dedup();
        let requests = nodes.into_iter().map(|node| async move {
            let client = self.node_client();
            let call = client.request(&node, Method::GET, SUMMARY_PATH).timeout(NODE_TIMEOUT);
            let summary = call.receive::<Value>(SUMMARY_BYTES).await.ok()?;
            Some((node, summary))
        });
        let summaries = stream::iter(requests).buffer_unordered(CONCURRENT_NODES);
        let summaries: BTreeMap<String, Value> =
            summaries.filter_map(std::future::ready).collect().await;
        let mut found = Vec::new();
        for (subject, node) in selected {
            let Some(summary) = summaries.get(&node) else {
                continue;
            };
            let fields = if is_node_metrics {
                node_metrics_fields(&summary["node"])
            } else {
                pod_metrics_fields(summary, &subject.uid)
            };
            if let Some(fields) = fields {
                found.push(subject.to_metrics(target, fields));
            }
        }
        Ok(found)
    }
}

/// The metadata of a node or pod that its metrics contain.
struct Subject {
    uid: String,
    metadata: Value,
}

impl Subject {
    fn new(object: &Value) -> Self {
        let meta = Meta::new(object);
        let mut metadata = json!({"name": meta.name()});
        if !meta.namespace().is_empty() {
            metadata["namespace"] = meta.namespace().into();
        }
        if !object["metadata"]["labels"].is_null() {
            metadata["labels"] = object["metadata"]["labels"].clone();
        }
        Self { uid: meta.uid().to_owned(), metadata }
    }

    fn to_metrics(&self, target: &Target, mut fields: Value) -> Arc<Object> {
        fields["apiVersion"] = target.kind.api_version().into();
        fields["kind"] = target.kind.kind().into();
        fields["metadata"] = self.metadata.clone();
        fields["metadata"]["creationTimestamp"] = fields["timestamp"].clone();
        computed(&target.kind, fields)
    }
}

/// The nodes or pods of a target, each with the name of its node.
fn subjects(snapshot: &Snapshot, target: &Target) -> Vec<(Subject, String)> {
    let resource = &ResourceId::new(target.kind.plural());
    let namespace = (!target.namespace.is_empty()).then_some(target.namespace.as_str());
    let objects: Vec<Arc<Object>> = match target.name.as_str() {
        "" => snapshot.list(resource, namespace, None).collect(),
        name => snapshot.find(resource, &target.namespace, name).into_iter().collect(),
    };
    let subjects = objects.into_iter().filter_map(|object| {
        let value = object.value();
        let node = if target.kind.namespaced() {
            value["spec"]["nodeName"].as_str()?.to_owned()
        } else {
            object.key.name.to_string()
        };
        Some((Subject::new(&value), node))
    });
    subjects.collect()
}

fn node_metrics_fields(used: &Value) -> Option<Value> {
    Some(json!({
        "timestamp": seconds(&used["cpu"]["time"]),
        "window": WINDOW,
        "usage": usage(used)?,
    }))
}

fn pod_metrics_fields(summary: &Value, uid: &str) -> Option<Value> {
    let mut pods = summary["pods"].as_array()?.iter();
    let pod = pods.find(|pod| pod["podRef"]["uid"] == uid)?;
    let containers = pod["containers"].as_array()?.iter();
    let containers: Option<Vec<Value>> =
        containers.map(|used| Some(json!({"name": used["name"], "usage": usage(used)?}))).collect();
    Some(json!({
        "timestamp": seconds(&pod["cpu"]["time"]),
        "window": WINDOW,
        "containers": containers?,
    }))
}

fn usage(used: &Value) -> Option<Value> {
    let cpu = used["cpu"]["usageNanoCores"].as_u64()?;
    let memory = used["memory"]["workingSetBytes"].as_u64()?;
    Some(node_metrics::usage(cpu, memory))
}

/// Truncates a timestamp to whole seconds, as in all API objects.
fn seconds(time: &Value) -> Value {
    let unix_ms = time.as_str().and_then(kontiki_apimachinery::time::parse);
    unix_ms.map_or(Value::Null, |ms| kontiki_apimachinery::time::rfc3339(ms).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_summary_and_skips_entries_without_cpu_rate() {
        let used = |rate: Value| {
            json!({
                "name": "main",
                "cpu": {"time": "2026-01-01T00:00:00Z", "usageNanoCores": rate},
                "memory": {"workingSetBytes": 2048},
            })
        };
        let node = node_metrics_fields(&used(json!(1_000_000))).unwrap();
        assert_eq!(node["usage"], json!({"cpu": "1000000n", "memory": "2Ki"}));
        assert_eq!(node_metrics_fields(&used(Value::Null)), None);
        let pod =
            |rate: Value| json!({"podRef": {"uid": "u"}, "cpu": {}, "containers": [used(rate)]});
        let summary = |rate: Value| json!({"pods": [pod(rate)]});
        let found = pod_metrics_fields(&summary(json!(1)), "u").unwrap();
        assert_eq!(found["containers"][0]["usage"]["cpu"], "1n");
        assert_eq!(pod_metrics_fields(&summary(json!(1)), "other"), None);
        assert_eq!(pod_metrics_fields(&summary(Value::Null), "u"), None);
    }
}
