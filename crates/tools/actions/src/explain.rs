//! Why an object does not work: a pod, a workload, a Service, an Ingress, a claim or a node. Each
//! module finds the [`Cause`]s for one kind, and follows references to the others, so that the
//! answer names what has to change.

mod cause;
mod certificates;
mod claim;
mod container;
mod ingress;
mod node;
mod pod;
mod reader;
mod service;
#[cfg(test)]
mod tests;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::node_name;
use kontiki_base::status::Reason;
use kontiki_client::error::with_reason;
use kontiki_client::history::ObjectRef;
use kontiki_client::objects::ObjectClient;
use kontiki_client::pod_problems;
use kontiki_client::typed::{Decode as _, is_pod_ready, name_of, namespace_of};
pub use kontiki_scheduler::{NodeReport, Report};
use serde_json::{Value, json};

pub use self::cause::Cause;
use self::reader::Reader;
use crate::placement;

/// The findings that need no list of the cluster's nodes and pods.
#[derive(Default)]
pub struct Explanation {
    /// The most likely cause comes first. Empty if nothing is wrong.
    pub causes: Vec<Cause>,
    /// The object's state in one line, followed by a workload's failure conditions or an Ingress's
    /// certificates; empty for a pod.
    pub workload: Vec<String>,
    /// The pod that was asked for, or the pod that stands for a workload's unready pods.
    pub pod: Option<Pod>,
    /// The symptoms of that pod on its node.
    pub problems: Vec<String>,
    /// The reads that failed, and may hide a cause.
    pub notes: Vec<String>,
}

impl Explanation {
    pub async fn new(objects: &ObjectClient, object_ref: &ObjectRef, now_ms: u64) -> Result<Self> {
        let object = objects.get(&object_ref.path()).await?.ok_or_else(|| not_found(object_ref))?;
        let reader = Reader::new(objects, now_ms);
        let resource = &object_ref.resource;
        let mut explanation = match (resource.api_version.as_str(), resource.kind.as_str()) {
            ("v1", "Pod") => {
                let pod = Pod::decode(&object)?;
                Self { causes: pod::causes(&reader, &pod).await, pod: Some(pod), ..Self::default() }
            }
            ("v1", "Service") => service::explain(&reader, &Service::decode(&object)?).await?,
            ("v1", "PersistentVolumeClaim") => {
                claim::explain(&reader, &PersistentVolumeClaim::decode(&object)?).await
            }
            ("v1", "Node") => node::explain(&Node::decode(&object)?, now_ms),
            ("networking.k8s.io/v1", "Ingress") => {
                ingress::explain(&reader, &Ingress::decode(&object)?).await?
            }
            _ => workload::explain(&reader, resource, &object).await?,
        };
        if let Some(pod) = &explanation.pod {
            explanation.problems = pod_problems::describe(pod, &reader.events(&pod.metadata).await);
        }
        explanation.notes = reader.into_notes();
        Ok(explanation)
    }

    /// The explanation of an object that has no pods.
    fn of_state(state: String, causes: Vec<Cause>) -> Self {
        Self { causes, workload: vec![state], ..Self::default() }
    }

    /// Whether there is a pod that has no node yet.
    pub fn is_unscheduled(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| node_name(pod).is_none())
    }

    /// The pod's scheduling state in one line.
    pub fn summary(&self) -> Option<String> {
        self.pod.as_ref().map(summary)
    }

    /// The scheduler's verdict on each node, which needs the right to list all nodes and pods;
    /// `None` if there is no pod.
    pub async fn report(
        &self,
        objects: &ObjectClient,
        notes: &mut Vec<String>,
    ) -> Result<Option<Report>> {
        let Some(pod) = &self.pod else {
            return Ok(None);
        };
        let mut scheduler = placement::scheduler(objects, notes).await?;
        Ok(Some(scheduler.report(Arc::new(pod.clone()))))
    }

    pub fn to_json(&self, report: Option<&Report>) -> Value {
        let Some(pod) = &self.pod else {
            return json!({"causes": self.causes, "troubles": [], "nodes": []});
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
            "namespace": pod.metadata.namespace,
            "name": pod.metadata.name,
            "nodeName": pod.spec.as_ref().and_then(|it| it.node_name.as_ref()),
            "causes": self.causes,
            "troubles": self.problems,
            "everywhere": everywhere.map(|(plugin, reason)| json!({"plugin": plugin, "reason": reason})),
            "nodes": nodes.map(node).collect::<Vec<_>>(),
        })
    }
}

fn not_found(object_ref: &ObjectRef) -> anyhow::Error {
    let (resource, name) = (&object_ref.resource, &object_ref.name);
    let (kind, plural) = (resource.kind.to_lowercase(), &resource.plural);
    let message = match object_ref.namespace.as_str() {
        "" => format!("there is no {kind} {name}; see `kubectl get {plural}`"),
        namespace => format!(
            "there is no {kind} {name} in namespace {namespace}; see `kubectl get {plural} -A`"
        ),
    };
    with_reason(Reason::NotFound, message)
}

fn summary(pod: &Pod) -> String {
    let name = format!("{}/{}", namespace_of(pod), name_of(pod));
    match node_name(pod).unwrap_or_default() {
        "" => {}
        node if is_pod_ready(pod) => return format!("{name} is on {node} and ready."),
        node => return format!("{name} is on {node}."),
    }
    match pod.status.as_ref().map_or("", |it| it.nominated_node_name.or_empty()) {
        "" => format!("{name} is waiting for a node."),
        node => format!("{name} is waiting for preemption on {node}."),
    }
}
