//! Nodes keep the logs of pods that have failed or were deleted. This crate defines the types that
//! describe such a pod, and the requests with which clients and control-plane replicas get them.
//!
//! ```text
//! client ─ GET pods/NAME/log?kept=true ─▶ replica ─ GET /keptLogs, through tunnels ─▶ agents
//! ```
//! These types are sent in the responses to both requests, and are stored in files on the nodes.
//! Fields may therefore be added, but not renamed or removed.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use url::form_urlencoded::{self, Serializer};

/// The path at which an agent serves its kept logs to replicas.
pub const NODE_PATH: &str = "/keptLogs";
/// A request for `pods/NAME/log` uses this as the NAME to select all pods of the namespace. No real
/// pod can have this name.
pub const ANY_POD: &str = "-";
/// The maximum number of pods in a [`KeptLogList`].
pub const MAX_LISTED: usize = 200;

/// A pod that has failed or was deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptPod {
    pub uid: String,
    pub name: String,
    /// Distinguishes the pod's namespace from a later namespace with the same name.
    pub namespace_uid: String,
    pub node: String,
    /// The pod's controller, and the Deployment or CronJob that owns that controller, each as
    /// `Kind/NAME`.
    pub workloads: Vec<String>,
    pub created_unix_ms: u64,
    pub ended_unix_ms: u64,
    /// False for a pod that has succeeded, or that ran well until it was deleted.
    pub has_failed: bool,
    /// Why the node terminated the pod, such as `Evicted`. Empty if the node did not.
    pub reason: String,
    /// The runs of the pod's containers, sorted with failed runs first, and then newest first.
    pub runs: Vec<Run>,
}

/// One run of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Run {
    pub container: String,
    /// How often the container had been started before.
    pub attempt: u32,
    pub exit_code: i32,
    pub is_out_of_memory: bool,
    /// Whether the run failed. A container that was stopped together with its pod has not failed.
    pub has_failed: bool,
    pub finished_unix_ms: u64,
    /// The last part of the run's output. Only included if the request selects a pod by uid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// When each line of `log` was written, or 0 if that is unknown. Empty if the agent or the
    /// replica is of an earlier release.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub line_times_unix_ms: Vec<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptLogList {
    /// Sorted with failed pods first, and then by end time, newest first.
    pub items: Vec<KeptPod>,
    /// How many matching pods were left out of `items`.
    pub omitted: usize,
    /// How many nodes may have further logs, but were not asked or gave no answer.
    pub missing_nodes: usize,
}

impl KeptLogList {
    /// Adds pods, and leaves out those beyond [`MAX_LISTED`].
    pub fn add(&mut self, pods: impl IntoIterator<Item = KeptPod>) {
        self.items.extend(pods);
        self.items.sort_by_key(|pod| Reverse((pod.has_failed, pod.ended_unix_ms)));
        self.omitted = self.omitted.saturating_add(self.items.len().saturating_sub(MAX_LISTED));
        self.items.truncate(MAX_LISTED);
    }
}

/// Selects among the kept pods of one namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    pub namespace_uid: String,
    pub name: Option<String>,
    pub uid: Option<String>,
    /// Unless this list is empty, a pod must belong to one of these workloads.
    pub workloads: Vec<String>,
}

impl Filter {
    pub fn matches(&self, pod: &KeptPod) -> bool {
        let is_of_workload = || self.workloads.iter().any(|it| pod.workloads.contains(it));
        pod.namespace_uid == self.namespace_uid
            && self.name.as_ref().is_none_or(|name| *name == pod.name)
            && self.uid.as_ref().is_none_or(|uid| *uid == pod.uid)
            && (self.workloads.is_empty() || is_of_workload())
    }

    /// The query of a request to a node.
    pub fn to_query(&self) -> String {
        Serializer::new(String::new())
            .append_pair("namespaceUid", &self.namespace_uid)
            .extend_pairs(self.name.iter().map(|name| ("name", name)))
            .extend_pairs(self.uid.iter().map(|uid| ("uid", uid)))
            .extend_pairs(self.workloads.iter().map(|workload| ("workload", workload)))
            .finish()
    }

    /// Parses the query of a request to a node. Unknown parameters come from a newer replica. They
    /// can be ignored, because the replica filters the node's response again.
    pub fn from_query(query: &str) -> Self {
        let mut filter = Self::default();
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*key {
                "namespaceUid" => filter.namespace_uid = value.into_owned(),
                "name" => filter.name = Some(value.into_owned()),
                "uid" => filter.uid = Some(value.into_owned()),
                "workload" => filter.workloads.push(value.into_owned()),
                _ => {}
            }
        }
        filter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_list_leaves_out_the_oldest_pods_that_ended_well() {
        let pod =
            |has_failed, ended_unix_ms| KeptPod { has_failed, ended_unix_ms, ..KeptPod::default() };
        let mut list = KeptLogList::default();
        list.add((1..=MAX_LISTED as u64).map(|at| pod(false, at)));
        list.add([pod(true, 0)]);
        assert_eq!((list.items.first(), list.omitted), (Some(&pod(true, 0)), 1));
        assert_eq!(list.items.last(), Some(&pod(false, 2)));
    }

    #[test]
    fn filter_survives_its_query() {
        let filter = Filter {
            namespace_uid: "n".into(),
            name: Some("a&uid=b".into()),
            uid: None,
            workloads: vec!["Job/a".into(), "CronJob/b".into()],
        };
        assert_eq!(Filter::from_query(&filter.to_query()), filter);
    }
}
