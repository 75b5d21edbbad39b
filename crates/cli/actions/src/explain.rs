//! Why a pod, or a workload's first unready pod, is not running: its own problems and, for each node, which filter rejects it and
//! what would have to change.

mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Pod;
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::history::ObjectRef;
use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_client::pod_problems;
pub use kontiki_scheduler::{NodeReport, Report};
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::placement;

/// What can be said with access to the pod's namespace alone.
pub struct Explanation {
    /// How many pods of the workload are ready, followed by its failures; empty for a pod.
    pub workload: Vec<String>,
    /// `None` if all pods of the workload are ready.
    pub pod: Option<Value>,
    /// The problems of the pod on its node.
    pub problems: Vec<String>,
}

impl Explanation {
    pub async fn new(objects: &ObjectClient, object_ref: &ObjectRef) -> Result<Self> {
        let (workload, pod) = if object_ref.resource.plural == "pods" {
            let (namespace, name) = (&object_ref.namespace, &object_ref.name);
            let missing = || {
                let message = format!(
                    "there is no pod {name} in namespace {namespace}; see `kubectl get pods -A`"
                );
                with_reason(Reason::NotFound, message)
            };
            let pod = objects.get(&object_ref.path()).await?;
            (Vec::new(), Some(pod.ok_or_else(missing)?))
        } else {
            workload::describe(objects, object_ref).await?
        };
        let problems = match &pod {
            Some(pod) => pod_problems::describe(pod, &events(objects, pod).await),
            None => Vec::new(),
        };
        Ok(Self {
            workload,
            pod,
            problems,
        })
    }

    /// The pod's scheduling state in one line.
    pub fn summary(&self) -> Option<String> {
        self.pod.as_ref().map(summary)
    }

    /// The scheduler's verdict on each node, which needs the right to list all nodes and pods; `None` if there is no pod.
    pub async fn report(
        &self,
        objects: &ObjectClient,
        notes: &mut Vec<String>,
    ) -> Result<Option<Report>> {
        let Some(pod) = &self.pod else {
            return Ok(None);
        };
        let typed = Pod::deserialize(pod).context("the server returned an invalid pod")?;
        let mut scheduler = placement::scheduler(objects, notes).await?;
        Ok(Some(scheduler.report(Arc::new(typed))))
    }

    pub fn to_json(&self, report: Option<&Report>) -> Value {
        let Some(pod) = &self.pod else {
            return json!({"troubles": [], "nodes": []});
        };
        let everywhere = report.and_then(|report| report.pre_filter_failure.as_ref());
        let node = |node: &NodeReport| {
            let refusals = node.filter_failures.iter().map(|it| {
                json!({"plugin": it.plugin, "reasons": it.reasons, "remedy": it.remedy,
                    "preemptionMayHelp": it.is_resolvable})
            });
            let scores = node.scores.iter().map(|(plugin, score)| (*plugin, *score));
            json!({
                "node": node.node,
                "fits": node.filter_failures.is_empty() && everywhere.is_none(),
                "refusals": refusals.collect::<Vec<_>>(),
                "scores": scores.collect::<BTreeMap<_, _>>(),
                "total": node.total(),
            })
        };
        let nodes = report.into_iter().flat_map(|report| &report.nodes);
        json!({
            "namespace": pod["metadata"]["namespace"],
            "name": pod["metadata"]["name"],
            "nodeName": pod["spec"]["nodeName"],
            "troubles": self.problems,
            "everywhere": everywhere.map(|(plugin, reason)| json!({"plugin": plugin, "reason": reason})),
            "nodes": nodes.map(node).collect::<Vec<_>>(),
        })
    }
}

/// The warning events of a pod; empty if the user may not read them.
async fn events(objects: &ObjectClient, pod: &Value) -> Vec<Value> {
    let namespace = text(&pod["metadata"]["namespace"]);
    let uid = text(&pod["metadata"]["uid"]);
    let selector = format!("fieldSelector=type%3DWarning,involvedObject.uid%3D{uid}");
    let path = format!("/api/v1/namespaces/{namespace}/events?{selector}");
    let list = objects.get(&path).await.ok().flatten().unwrap_or_default();
    items(&list["items"]).to_vec()
}

fn summary(pod: &Value) -> String {
    let metadata = &pod["metadata"];
    let (namespace, name) = (text(&metadata["namespace"]), text(&metadata["name"]));
    let name = format!("{namespace}/{name}");
    match text(&pod["spec"]["nodeName"]) {
        "" => {}
        node if pod_problems::is_ready(pod) => return format!("{name} is on {node} and ready."),
        node => return format!("{name} is on {node}."),
    }
    let scheduler = text(&pod["spec"]["schedulerName"]);
    if !matches!(scheduler, "" | "default-scheduler") {
        return format!(
            "{name} uses the scheduler or profile {scheduler:?}, and stays pending if there is none with that name. \
             With the default profile:"
        );
    }
    let gates = items(&pod["spec"]["schedulingGates"]).iter();
    let gates: Vec<_> = gates.map(|gate| text(&gate["name"])).collect();
    if !gates.is_empty() {
        let gates = gates.join(", ");
        return format!("{name} is blocked by scheduling gates: {gates}");
    }
    let nominated = text(&pod["status"]["nominatedNodeName"]);
    let message = items(&pod["status"]["conditions"])
        .iter()
        .find(|condition| condition["type"] == "PodScheduled")
        .map_or("", |condition| text(&condition["message"]));
    match (nominated, message) {
        ("", "") => format!("{name} is waiting for a node."),
        ("", message) => format!("{name} is waiting for a node: {message}"),
        (node, message) => format!("{name} is waiting for preemption on {node}: {message}"),
    }
}
