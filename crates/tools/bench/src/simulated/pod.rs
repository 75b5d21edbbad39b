//! What a simulated node reads of a pod, and the statuses and Events with which it answers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::LazyLock;

use bytes::Bytes;
use kontiki_proto::node::{PodStatusUpdate, RequestTokenRequest, StatusBatch};
use memchr::memmem::Finder;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::load::json_bytes;
use crate::workloads::EXPOSED_LABEL;

/// The label of a pod whose removal is measured. Its value is the pod's address.
pub const CANARY_LABEL: &str = "canary";
/// The label of a pod whose readiness probe fails.
pub const FAILING_LABEL: &str = "failing";
/// The lifetime that the volume of a pod's default token asks for.
const TOKEN_LIFETIME_S: i64 = 3607;

/// The fields that are decoded. None of their strings can contain a character that JSON escapes.
#[derive(Deserialize)]
pub struct Pod<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    #[serde(borrow)]
    spec: Spec<'a>,
    #[serde(borrow)]
    status: Status<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    namespace: &'a str,
    name: &'a str,
    uid: &'a str,
    #[serde(default, borrow)]
    labels: BTreeMap<&'a str, &'a str>,
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec<'a> {
    #[serde(default)]
    service_account_name: &'a str,
    #[serde(default)]
    node_name: &'a str,
    #[serde(borrow)]
    containers: Vec<Container<'a>>,
}

#[derive(Deserialize)]
struct Container<'a> {
    name: &'a str,
    image: String,
}

#[derive(Deserialize)]
struct Status<'a> {
    #[serde(default)]
    phase: &'a str,
    #[serde(rename = "podIP", borrow)]
    pod_ip: Option<&'a str>,
}

/// What a node has to do about a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Start,
    FailProbe,
    Stop,
}

/// The node and the time of a report.
pub struct Reporter<'a> {
    pub node: &'a str,
    pub address: Ipv4Addr,
    pub now: &'a str,
    pub with_events: bool,
}

impl Pod<'_> {
    /// Whether a pod's JSON is worth decoding. Most pods that a node receives are running already.
    pub fn may_need_action(json: &[u8]) -> bool {
        static FINDERS: LazyLock<[Finder<'static>; 3]> = LazyLock::new(|| {
            [r#""Pending""#, r#""deletionTimestamp""#, FAILING_LABEL].map(Finder::new)
        });
        FINDERS.iter().any(|finder| finder.find(json).is_some())
    }

    pub fn action(&self) -> Option<Action> {
        if self.metadata.deletion_timestamp.is_some() {
            Some(Action::Stop)
        } else if self.metadata.labels.contains_key(FAILING_LABEL) {
            Some(Action::FailProbe)
        } else {
            (self.status.phase == "Pending").then_some(Action::Start)
        }
    }

    pub fn uid(&self) -> &str {
        self.metadata.uid
    }

    pub fn name(&self) -> &str {
        self.metadata.name
    }

    pub fn node_name(&self) -> &str {
        self.spec.node_name
    }

    pub fn address(&self) -> Option<&str> {
        self.status.pod_ip
    }

    pub fn is_behind_service(&self) -> bool {
        self.metadata.labels.contains_key(EXPOSED_LABEL)
    }

    pub fn canary_address(&self) -> Option<Ipv4Addr> {
        self.metadata.labels.get(CANARY_LABEL)?.parse().ok()
    }

    pub fn token_request(&self) -> RequestTokenRequest {
        RequestTokenRequest {
            namespace: self.metadata.namespace.to_owned(),
            service_account: self.spec.service_account_name.to_owned(),
            audiences: Vec::new(),
            expiration_seconds: TOKEN_LIFETIME_S,
            pod_name: self.metadata.name.to_owned(),
            pod_uid: self.metadata.uid.to_owned(),
        }
    }
}

impl Reporter<'_> {
    /// Reports that all containers run and are ready.
    pub fn start(&self, pod: &Pod<'_>, pod_ip: Ipv4Addr, batch: &mut StatusBatch) {
        let pod_ip = pod_ip.to_string();
        batch.pods.push(self.status(pod, Action::Start, Some(&pod_ip)));
        if !self.with_events {
            return;
        }
        for container in &pod.spec.containers {
            let Container { name, image } = container;
            let pulled = format!(
                "Container image \"{image}\" already present on machine and can be accessed by the pod"
            );
            batch.events_json.extend([
                self.event(pod, name, "Pulled", &pulled),
                self.event(pod, name, "Created", &format!("Created container: {name}")),
                self.event(pod, name, "Started", &format!("Started container {name}")),
            ]);
        }
    }

    /// Reports that all containers have ended, so that the pod can be removed.
    pub fn stop(&self, pod: &Pod<'_>, batch: &mut StatusBatch) {
        batch.pods.push(self.status(pod, Action::Stop, pod.status.pod_ip));
        if !self.with_events {
            return;
        }
        for Container { name, .. } in &pod.spec.containers {
            let message = format!("Stopping container {name}");
            batch.events_json.push(self.event(pod, name, "Killing", &message));
        }
    }

    pub fn status(&self, pod: &Pod<'_>, action: Action, pod_ip: Option<&str>) -> PodStatusUpdate {
        PodStatusUpdate {
            namespace: pod.metadata.namespace.to_owned(),
            name: pod.metadata.name.to_owned(),
            uid: pod.metadata.uid.to_owned(),
            status_json: json_bytes(&self.status_value(pod, action, pod_ip)),
            terminated: action == Action::Stop,
        }
    }

    /// The same status as a merge patch. Such a patch replaces all conditions, so it repeats the
    /// scheduler's.
    pub fn status_patch(&self, pod: &Pod<'_>, action: Action, pod_ip: Option<&str>) -> Bytes {
        let mut status = self.status_value(pod, action, pod_ip);
        if let Some(conditions) = status["conditions"].as_array_mut() {
            conditions.push(self.condition("PodScheduled", true));
        }
        json_bytes(&json!({ "status": status }))
    }

    fn condition(&self, kind: &str, is_true: bool) -> Value {
        let status = if is_true { "True" } else { "False" };
        json!({ "type": kind, "status": status, "lastTransitionTime": self.now })
    }

    fn status_value(&self, pod: &Pod<'_>, action: Action, pod_ip: Option<&str>) -> Value {
        let now = self.now;
        let is_running = action != Action::Stop;
        let is_ready = action == Action::Start;
        // Identifiers have the length of real ones.
        let id = pod.metadata.uid.replace('-', "").repeat(2);
        let container = |container: &Container<'_>| {
            let state = if is_running {
                json!({ "running": { "startedAt": now } })
            } else {
                json!({ "terminated": { "exitCode": 0, "reason": "Completed", "finishedAt": now } })
            };
            json!({
                "name": container.name,
                "image": container.image,
                "imageID": format!("{}@sha256:{:0>64}", container.image, ""),
                "containerID": format!("docker://{id}"),
                "ready": is_ready,
                "started": is_running,
                "restartCount": 0,
                "state": state,
            })
        };
        let host_ip = self.address.to_string();
        let mut status = json!({
            "phase": if is_running { "Running" } else { "Succeeded" },
            "conditions": [
                self.condition("PodReadyToStartContainers", is_running),
                self.condition("Initialized", true),
                self.condition("Ready", is_ready),
                self.condition("ContainersReady", is_ready),
            ],
            "hostIP": host_ip,
            "hostIPs": [{ "ip": host_ip }],
            "startTime": now,
            "containerStatuses": pod.spec.containers.iter().map(container).collect::<Value>(),
        });
        if let Some(pod_ip) = pod_ip {
            status["podIP"] = pod_ip.into();
            status["podIPs"] = json!([{ "ip": pod_ip }]);
        }
        status
    }

    fn event(&self, pod: &Pod<'_>, container: &str, reason: &str, message: &str) -> Bytes {
        // Most messages of a node are Events, and building a JSON tree for each would cost more
        // than sending it.
        Bytes::from(format!(
            concat!(
                r#"{{"apiVersion":"v1","count":1,"firstTimestamp":"{now}","involvedObject":"#,
                r#"{{"apiVersion":"v1","fieldPath":"spec.containers{{{container}}}","kind":"Pod","#,
                r#""name":"{name}","namespace":"{namespace}","uid":"{uid}"}},"kind":"Event","#,
                r#""lastTimestamp":"{now}","message":{message},"metadata":{{"namespace":"{namespace}"}},"#,
                r#""reason":"{reason}","reportingComponent":"kubelet","reportingInstance":"{node}","#,
                r#""source":{{"component":"kubelet","host":"{node}"}},"type":"Normal"}}"#,
            ),
            now = self.now,
            node = self.node,
            namespace = pod.metadata.namespace,
            name = pod.metadata.name,
            uid = pod.metadata.uid,
            container = container,
            reason = reason,
            message = Value::from(message),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_pods_are_started_and_deleted_ones_are_stopped() {
        let mut value = json!({
            "metadata": { "namespace": "shop", "name": "web", "uid": "u" },
            "spec": { "containers": [{ "name": "main", "image": "web:1" }] },
            "status": { "phase": "Pending" },
        });
        let action = |value: &Value| {
            let json = value.to_string();
            let action = serde_json::from_str::<Pod<'_>>(&json).unwrap().action();
            assert_eq!(Pod::may_need_action(json.as_bytes()), action.is_some());
            action
        };
        assert_eq!(action(&value), Some(Action::Start));
        value["status"]["phase"] = "Running".into();
        assert_eq!(action(&value), None);
        value["metadata"]["labels"] = json!({ FAILING_LABEL: "" });
        assert_eq!(action(&value), Some(Action::FailProbe));
        value["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert_eq!(action(&value), Some(Action::Stop));
    }

    #[test]
    fn event_is_compact_json_with_an_escaped_message() {
        let pod = r#"{
            "metadata": { "namespace": "shop", "name": "web", "uid": "u" },
            "spec": { "containers": [] }, "status": {}
        }"#;
        let reporter =
            Reporter { node: "node", address: Ipv4Addr::LOCALHOST, now: "now", with_events: true };
        let pod: Pod<'_> = serde_json::from_str(pod).unwrap();
        let json = reporter.event(&pod, "main", "Pulled", "\"a\"");
        let event: Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(json, json_bytes(&event));
        assert_eq!(event["message"], "\"a\"");
        assert_eq!(event["involvedObject"]["fieldPath"], "spec.containers{main}");
    }
}
