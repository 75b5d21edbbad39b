//! Records Events about pods and the node.
//!
//! An event that repeats within ten minutes is only sent when its count reaches a power of two, and
//! every five minutes, so that a crash loop does not fill the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::clock::SharedClock;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::outbox::Outbox;

/// The maximum number of distinct events that are counted.
const MAX_TRACKED: usize = 1024;
/// After this time, a repeated event is recorded as a new one.
const FORGET_MS: u64 = 600_000;
/// The interval at which an event that keeps repeating is sent again, as a kubelet does. Otherwise
/// the Event would expire while its cause persists.
const RESEND_MS: u64 = 300_000;
/// Every occurrence of an event with this reason is sent. Only the event's time shows which run of
/// a container was ended by a failed probe.
const KILLING: &str = "Killing";
/// The longest message of an event. It has room for the output of a probe.
const MESSAGE_BYTES: usize = 12 << 10;

/// Cuts the middle out of a message that exceeds `max_bytes`. Messages quote users' text of any
/// length, and the cause of the failure often follows that text.
pub fn shorten(message: &str, max_bytes: usize) -> String {
    if message.len() <= max_bytes {
        return message.to_owned();
    }
    let half = max_bytes.saturating_sub("...".len()) / 2;
    let start = &message[..message.floor_char_boundary(half)];
    let end = &message[message.ceil_char_boundary(message.len() - half)..];
    format!("{start}...{end}")
}

pub struct EventRecorder {
    node_name: String,
    clock: SharedClock,
    outbox: Arc<Outbox>,
    seen: Mutex<BTreeMap<(String, String, String), EventCount>>,
}

#[derive(Clone, Copy)]
struct EventCount {
    first_ms: u64,
    last_ms: u64,
    sent_ms: u64,
    count: u64,
}

impl EventRecorder {
    pub fn new(node_name: String, clock: SharedClock, outbox: Arc<Outbox>) -> Self {
        Self { node_name, clock, outbox, seen: Mutex::default() }
    }

    pub fn normal(&self, pod: &Pod, container: Option<&str>, reason: &str, message: &str) {
        self.record(pod, container, "Normal", reason, message);
    }

    pub fn warning(&self, pod: &Pod, container: Option<&str>, reason: &str, message: &str) {
        self.record(pod, container, "Warning", reason, message);
    }

    pub fn node_normal(&self, reason: &str, message: &str) {
        self.record_for_node("Normal", reason, message);
    }

    pub fn node_warning(&self, reason: &str, message: &str) {
        self.record_for_node("Warning", reason, message);
    }

    /// Records a warning about a Service, a NetworkPolicy or this node.
    pub fn network_warning(&self, warning: &kontiki_network::Warning) {
        if warning.kind == "Node" {
            return self.node_warning(warning.reason, &warning.message);
        }
        let (namespace, name) = warning.name.split_once('/').unwrap_or_default();
        let object = json!({
            "kind": warning.kind,
            "apiVersion": warning.api_version,
            "namespace": namespace,
            "name": name,
        });
        // Repeated events are counted by uid and message. The node does not know the uids of these
        // objects, so the message includes the object's name to keep the counts apart.
        let message = format!("{}: {}", warning.name, warning.message);
        self.enqueue(object, "Warning", warning.reason, &message);
    }

    fn record_for_node(&self, kind: &str, reason: &str, message: &str) {
        // Like the kubelet, use the node's name as its uid.
        let object = json!({
            "kind": "Node",
            "apiVersion": "v1",
            "name": self.node_name,
            "uid": self.node_name,
        });
        self.enqueue(object, kind, reason, message);
    }

    fn record(&self, pod: &Pod, container: Option<&str>, kind: &str, reason: &str, message: &str) {
        let mut object = json!({
            "kind": "Pod",
            "apiVersion": "v1",
            "namespace": pod.metadata.namespace,
            "name": pod.metadata.name,
            "uid": pod.metadata.uid,
        });
        if let Some(path) = container.and_then(|name| field_path(pod, name)) {
            object["fieldPath"] = path.into();
        }
        self.enqueue(object, kind, reason, message);
    }

    fn enqueue(&self, object: Value, kind: &str, reason: &str, message: &str) {
        let text = |field: &str| object[field].as_str().unwrap_or_default().to_owned();
        let uid = text("uid");
        let namespace = text("namespace");
        let now_ms = self.clock.unix_ms();
        let message = shorten(message, MESSAGE_BYTES);
        // Each container of a pod has its own count.
        let subject = format!("{uid}/{}", text("fieldPath"));
        let Some(seen) = self.count((subject, reason.to_owned(), message.clone()), now_ms) else {
            return;
        };
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": { "namespace": namespace },
            "involvedObject": object,
            "type": kind,
            "reason": reason,
            "message": message,
            "source": { "component": "kubelet", "host": self.node_name },
            "reportingComponent": "kubelet",
            "reportingInstance": self.node_name,
            "firstTimestamp": rfc3339(seen.first_ms),
            "lastTimestamp": rfc3339(seen.last_ms),
            "count": seen.count,
        });
        self.outbox.put_event(namespace, Bytes::from(event.to_string()));
    }

    /// Counts an occurrence of an event. Returns `None` if this occurrence should not be sent.
    fn count(&self, key: (String, String, String), now_ms: u64) -> Option<EventCount> {
        let mut all = self.seen.lock();
        if all.len() >= MAX_TRACKED {
            all.retain(|_, seen| now_ms.saturating_sub(seen.last_ms) < FORGET_MS);
        }
        if all.len() >= MAX_TRACKED {
            all.clear();
        }
        let fresh = EventCount { first_ms: now_ms, last_ms: now_ms, sent_ms: now_ms, count: 0 };
        let is_killing = key.1 == KILLING;
        let seen = all.entry(key).or_insert(fresh);
        if now_ms.saturating_sub(seen.last_ms) >= FORGET_MS {
            *seen = fresh;
        }
        seen.count += 1;
        seen.last_ms = now_ms;
        let is_due = now_ms.abs_diff(seen.sent_ms) >= RESEND_MS;
        if !(is_killing || is_due || seen.count.is_power_of_two()) {
            return None;
        }
        seen.sent_ms = now_ms;
        Some(*seen)
    }
}

/// The `fieldPath` of a container, such as `spec.containers{web}`. `None` for other names, such as
/// that of an image volume.
fn field_path(pod: &Pod, container: &str) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let mut inits = spec.init_containers.iter().flatten();
    let mut ephemerals = spec.ephemeral_containers.iter().flatten();
    let list = if spec.containers.iter().any(|it| it.name == container) {
        "containers"
    } else if inits.any(|it| it.name == container) {
        "initContainers"
    } else if ephemerals.any(|it| it.name == container) {
        "ephemeralContainers"
    } else {
        return None;
    };
    Some(format!("spec.{list}{{{container}}}"))
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;

    use super::*;

    /// The counts that are sent when an event occurs `n` times, once per interval.
    fn sent_counts(reason: &str, n: usize, interval_s: u64) -> Vec<Value> {
        let outbox = Arc::new(Outbox::default());
        let clock = ManualClock::new(1_000_000);
        let recorder = EventRecorder::new("n".into(), clock.clone(), Arc::clone(&outbox));
        for _ in 0..n {
            recorder.warning(&Pod::default(), None, reason, "again");
            clock.advance(std::time::Duration::from_secs(interval_s));
        }
        let sent = outbox.take().unwrap().events_json;
        let parse = |json: &Bytes| serde_json::from_slice::<Value>(json).unwrap();
        sent.iter().map(|it| parse(it)["count"].take()).collect()
    }

    #[test]
    fn repeated_events_are_sent_at_doubling_counts() {
        assert_eq!(sent_counts("BackOff", 9, 0), [1, 2, 4, 8]);
    }

    #[test]
    fn lasting_event_is_sent_every_five_minutes() {
        assert_eq!(sent_counts("Unhealthy", 30, 60), [1, 2, 4, 8, 13, 16, 21, 26]);
    }

    #[test]
    fn every_kill_is_sent() {
        assert_eq!(sent_counts("Killing", 5, 10), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn field_path_names_the_container_list() {
        let pod = json!({"metadata": {}, "spec": {
            "containers": [{"name": "web"}],
            "initContainers": [{"name": "setup"}],
            "ephemeralContainers": [{"name": "shell"}],
        }});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        for (name, path) in [
            ("web", Some("spec.containers{web}")),
            ("setup", Some("spec.initContainers{setup}")),
            ("shell", Some("spec.ephemeralContainers{shell}")),
            ("volume", None),
        ] {
            assert_eq!(field_path(&pod, name).as_deref(), path);
        }
    }

    #[test]
    fn long_message_keeps_both_ends() {
        assert_eq!(shorten("short", 5), "short");
        assert_eq!(shorten("exec äääää: not found", 15), "exec ... found");
    }
}
