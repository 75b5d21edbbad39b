//! The last hour of an object's CPU, memory, requests and errors.
//!
//! Agents keep the samples. For each request, the replica asks the agents and adds up their
//! responses, so no samples are held in the store or in a replica's memory. A user who may get an
//! object may also get its usage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use http::Method;
use kontiki_apimachinery::time;
use kontiki_base::resources::{NODES, PODS};
use kontiki_base::status::Status;
use kontiki_state::{Object, Snapshot};
use serde::Deserialize;
use serde_json::{Value, json};

use super::metrics::CONCURRENT_NODES;
use crate::errors::not_found;
use crate::request::{Context, GetOptions, Target};
use crate::server::ApiServer;

const STEP_SECONDS: u64 = 15;
const N_POINTS: usize = 240;
/// The most nodes that one request asks. The response says how many were left out.
const MAX_NODES: usize = 256;
/// Agents answer from memory, so a node that takes longer is probably down.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a node's response, which has four arrays of numbers.
const REPORT_BYTES: usize = 256 * 1024;
/// The names of pods begin with at least this much of their workload's name.
pub(super) const POD_PREFIX_CHARS: usize = 40;

type Points = Vec<Option<f64>>;

/// An agent's `/stats/history`. Its arrays end with the agent's newest sample.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    step_seconds: u64,
    series: BTreeMap<String, Points>,
}

/// The kinds that have a usage history.
#[derive(Clone, Copy)]
enum Subject {
    Node,
    Pod,
    Workload,
    Route,
}

impl Subject {
    fn of(target: &Target) -> Option<Self> {
        match (target.kind.group(), target.kind.kind()) {
            _ if target.subresource.is_some() => None,
            ("", "Node") => Some(Self::Node),
            ("", "Pod") => Some(Self::Pod),
            ("apps", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet")
            | ("batch", "Job" | "CronJob") => Some(Self::Workload),
            ("networking.k8s.io", "Ingress")
            | ("gateway.networking.k8s.io", "HTTPRoute" | "GRPCRoute") => Some(Self::Route),
            _ => None,
        }
    }

    fn series(self) -> &'static [&'static str] {
        match self {
            Self::Node => &["cpu", "memory", "requests", "errors"],
            Self::Pod | Self::Workload => &["cpu", "memory"],
            Self::Route => &["requests", "errors"],
        }
    }

    /// The nodes that may have samples of the object.
    fn nodes(self, snapshot: &Snapshot, object: &Object) -> BTreeSet<String> {
        let node_of = |pod: &Object| {
            pod.header.field("spec.nodeName").filter(|name| !name.is_empty()).map(str::to_owned)
        };
        match self {
            Self::Node => BTreeSet::from([object.key.name.to_string()]),
            Self::Pod => node_of(object).into_iter().collect(),
            // A large cluster gives up the deleted pods on nodes that the workload has left.
            Self::Workload if snapshot.count(NODES) > MAX_NODES => {
                let prefix: String = object.key.name.chars().take(POD_PREFIX_CHARS).collect();
                snapshot
                    .list(PODS, Some(&*object.key.namespace), None)
                    .filter(|pod| pod.key.name.starts_with(prefix.as_str()))
                    .filter_map(|pod| node_of(&pod))
                    .collect()
            }
            Self::Workload | Self::Route => {
                snapshot.list(NODES, None, None).map(|node| node.key.name.to_string()).collect()
            }
        }
    }
}

impl ApiServer {
    /// The usage of an object in the last hour: cores, bytes, and requests and errors per second.
    pub async fn usage_history(&self, context: &Context, target: &Target) -> Result<Value, Status> {
        // Authorizes the request, and catches up with the leader.
        self.get(context, target, &GetOptions::default()).await?;
        let subject = Subject::of(target).ok_or_else(|| {
            Status::bad_request(
                "usage: only nodes, pods, workloads, Ingresses, HTTPRoutes and GRPCRoutes have a \
                 usage history",
            )
        })?;
        let (nodes, created_ms) = {
            let snapshot = self.store().snapshot();
            let object = snapshot
                .find(target.kind.resource(), &target.namespace, &target.name)
                .ok_or_else(|| not_found(target))?;
            let created = object.value()["metadata"]["creationTimestamp"].take();
            (subject.nodes(&snapshot, &object), created.as_str().and_then(time::parse))
        };
        let query = url::form_urlencoded::Serializer::new(String::new())
            .append_pair("kind", target.kind.kind())
            .append_pair("namespace", &target.namespace)
            .append_pair("name", &target.name)
            .finish();
        let path = format!("/stats/history?{query}");
        let requests: Vec<_> =
            nodes.iter().take(MAX_NODES).map(|node| self.usage_report(node, &path)).collect();
        let reports: Vec<Option<Report>> =
            stream::iter(requests).buffer_unordered(CONCURRENT_NODES).collect().await;
        let reports: Vec<Report> = reports.into_iter().flatten().collect();

        let step_ms = STEP_SECONDS * 1000;
        let end_ms = self.now_unix_ms() / step_ms * step_ms;
        // Earlier samples are those of another object of the same name.
        let n_own = end_ms.checked_sub(created_ms.unwrap_or(0)).map_or(0, |ms| ms / step_ms + 1);
        let series: BTreeMap<&str, Points> =
            subject.series().iter().map(|name| (*name, sum(&reports, name, n_own))).collect();
        Ok(json!({
            "kind": "UsageHistory",
            "end": time::rfc3339(end_ms),
            "stepSeconds": STEP_SECONDS,
            "nodes": nodes.len(),
            "missingNodes": nodes.len() - reports.len(),
            "series": series,
        }))
    }

    /// `None` if the node does not answer, or is a stock kubelet or an older agent.
    async fn usage_report(&self, node: &str, path: &str) -> Option<Report> {
        let client = self.node_client();
        let call = client.request(node, Method::GET, path).timeout(NODE_TIMEOUT);
        let report: Report = call.receive(REPORT_BYTES).await.ok()?;
        (report.step_seconds == STEP_SECONDS).then_some(report)
    }
}

/// Adds up the newest `n_newest` points of a series. A point that no node has stays `None`.
fn sum(reports: &[Report], name: &str, n_newest: u64) -> Points {
    let mut sums: Points = vec![None; N_POINTS];
    for points in reports.iter().filter_map(|report| report.series.get(name)) {
        for (sum, point) in sums.iter_mut().rev().zip(points.iter().rev()).take(n_newest as usize) {
            if let Some(point) = point {
                *sum.get_or_insert(0.0) += point;
            }
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_aligned_at_their_ends_and_cut_at_the_creation() {
        let report = |points: &[Option<f64>]| Report {
            step_seconds: STEP_SECONDS,
            series: BTreeMap::from([("cpu".to_owned(), points.to_vec())]),
        };
        let reports =
            [report(&[Some(9.0), Some(1.0), None, Some(2.0)]), report(&[None, Some(0.5)])];
        let sums = sum(&reports, "cpu", 3);
        assert_eq!(sums[N_POINTS - 4..], [None, Some(1.0), None, Some(2.5)]);
        assert_eq!(sum(&reports, "memory", 3), [None; N_POINTS]);
    }
}
