//! Records Events of controllers and scheduler. Repeated ones are combined into one Event with a
//! count. If there are many that only differ in their messages, those are combined too (upstream's
//! `EventAggregator`).
//!
//! The name of an Event is derived from its content, so that a new leader continues to count
//! existing Events.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_base::metrics::METRICS;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_controllers::EventRecord;
use kontiki_kinds::by_resource;
use kontiki_kinds::core::event;
use kontiki_registry::{Component, Ownership};
use kontiki_state::{Key, Op, Snapshot};
use serde_json::{Value, json};

/// The maximum number of distinct pending events. Further ones are dropped.
const MAX_PENDING: usize = 32_768;
/// Beyond this many pending events, only warnings are recorded.
const MAX_PENDING_NORMAL: usize = MAX_PENDING / 4 * 3;
/// Extra room beyond the limits above. Only namespaces with fewer than `RESERVE_PER_NAMESPACE`
/// pending events may use it, so that a flood from one namespace does not silence the others.
const RESERVE: usize = 4096;
const RESERVE_PER_NAMESPACE: usize = 64;
/// The maximum length of a message (upstream's limit).
const MAX_MESSAGE_BYTES: usize = 1024;

/// How many events with the same object and reason keep their own messages (upstream's
/// `defaultAggregateMaxEvents`).
const MAX_SIMILAR: usize = 10;
/// How long similar events are remembered (upstream's `defaultAggregateIntervalInSeconds`).
const SIMILAR_MS: u64 = 600_000;
/// The maximum number of objects and reasons for which similar events are remembered.
const MAX_REMEMBERED: usize = 4096;
/// How often expired entries are removed from `similar`, which takes a pass over all entries.
const FORGET_PERIOD_MS: u64 = 1000;

/// Buffers and aggregates events until they are proposed.
#[derive(Debug, Default)]
pub struct Recorder {
    pending: BTreeMap<(String, String), Pending>,
    /// The namespace of the event that was taken last.
    last_namespace: String,
    /// Keyed by the fingerprint without the message.
    similar: BTreeMap<u64, Similar>,
    /// When events were last taken.
    now_ms: u64,
    /// When `similar` was last cleared of expired entries.
    forgotten_ms: u64,
}

/// The events that are pending when a leader's term ends are lost.
impl Drop for Recorder {
    fn drop(&mut self) {
        METRICS.events_shed_total.add(self.pending.len() as u64);
    }
}

#[derive(Debug, Default)]
struct Similar {
    messages: BTreeSet<u64>,
    last_ms: u64,
}

#[derive(Debug)]
struct Pending {
    component: &'static str,
    record: EventRecord,
    count: i32,
}

impl Recorder {
    pub fn record(&mut self, component: &'static str, mut record: EventRecord) {
        let mut end = record.message.len().min(MAX_MESSAGE_BYTES);
        while !record.message.is_char_boundary(end) {
            end -= 1;
        }
        record.message.truncate(end);
        let fingerprint = self.aggregate(component, &mut record);
        let name = format!("{}.{fingerprint:016x}", record.involved.name);
        let namespace = match &*record.involved.namespace {
            "" => "default".to_owned(),
            namespace => namespace.to_owned(),
        };
        let key = (namespace, name);
        let limit = if record.warning { MAX_PENDING } else { MAX_PENDING_NORMAL };
        if self.has_room(&key.0, limit) || self.pending.contains_key(&key) {
            let count = self.pending.get(&key).map_or(0, |existing| existing.count);
            let pending = Pending { component, record, count: count.saturating_add(1) };
            self.pending.insert(key, pending);
        } else {
            METRICS.events_shed_total.inc();
        }
    }

    fn has_room(&self, namespace: &str, limit: usize) -> bool {
        let has_few = || {
            let mut following = self.pending.range((namespace.to_owned(), String::new())..);
            following.nth(RESERVE_PER_NAMESPACE - 1).is_none_or(|(key, _)| key.0 != namespace)
        };
        self.pending.len() < limit || (self.pending.len() < limit + RESERVE && has_few())
    }

    /// The fingerprint of an event: its own, or the common one if there are many similar events.
    fn aggregate(&mut self, component: &str, record: &mut EventRecord) -> u64 {
        let own = fingerprint(component, record, &record.message);
        let common = fingerprint(component, record, "");
        if self.similar.len() >= MAX_REMEMBERED && !self.similar.contains_key(&common) {
            return own;
        }
        let similar = self.similar.entry(common).or_default();
        similar.last_ms = self.now_ms;
        if similar.messages.contains(&own) {
            return own;
        }
        if similar.messages.len() < MAX_SIMILAR {
            similar.messages.insert(own);
            return own;
        }
        record.message = format!("(combined from similar events): {}", record.message);
        common
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Takes up to `max` of the pending events.
    pub fn take(&mut self, now_ms: u64, max: usize) -> Vec<NamedEvent> {
        self.now_ms = now_ms;
        if now_ms.abs_diff(self.forgotten_ms) >= FORGET_PERIOD_MS {
            self.forgotten_ms = now_ms;
            self.similar.retain(|_, similar| now_ms.saturating_sub(similar.last_ms) < SIMILAR_MS);
        }
        std::iter::from_fn(|| self.take_next()).take(max).collect()
    }

    /// Takes an event of the next namespace in a round-robin.
    fn take_next(&mut self) -> Option<NamedEvent> {
        let after_last = (format!("{}\0", self.last_namespace), String::new());
        let key = self.pending.range(after_last..).chain(&self.pending).next()?.0.clone();
        let ((namespace, name), pending) = self.pending.remove_entry(&key)?;
        self.last_namespace = key.0;
        Some(NamedEvent { namespace, name, pending })
    }
}

/// A pending event, and the Event object that counts it.
pub struct NamedEvent {
    pub namespace: String,
    name: String,
    pending: Pending,
}

impl NamedEvent {
    /// Creates the Event, or adds to the count of the existing one.
    pub async fn write(self, writer: &mut Component) -> Result<Vec<Op>, Status> {
        let Pending { component, record, count } = self.pending;
        let now = writer.registry.timestamp();
        if let Some(stored) = writer.snapshot().find(resources::EVENTS, &self.namespace, &self.name)
        {
            let mut new = stored.value();
            let before = new["count"].as_i64().and_then(|count| i32::try_from(count).ok());
            new["count"] = before.unwrap_or(1).saturating_add(count).into();
            new["lastTimestamp"] = now.into();
            new["message"] = record.message.into();
            return writer.update(&event::KIND, &stored, new, None).await;
        }
        let Some(mut involved) = type_meta(writer.snapshot(), &record.involved) else {
            return Ok(Vec::new());
        };
        involved["name"] = json!(&*record.involved.name);
        involved["uid"] = json!(&*record.uid);
        if !record.involved.namespace.is_empty() {
            involved["namespace"] = json!(&*record.involved.namespace);
        }
        let new = json!({
            "metadata": {"name": self.name, "namespace": self.namespace},
            "involvedObject": involved,
            "type": if record.warning { "Warning" } else { "Normal" },
            "reason": record.reason,
            "message": record.message,
            "count": count,
            "firstTimestamp": now,
            "lastTimestamp": now,
            "eventTime": null,
            "source": {"component": component},
            "reportingComponent": component,
            "reportingInstance": "",
        });
        writer.create(&event::KIND, new, Ownership::AllFields).await
    }
}

/// The `apiVersion` and `kind` of an object. Those of a custom resource are only known while it
/// exists.
fn type_meta(snapshot: &Snapshot, key: &Key) -> Option<Value> {
    if let Some(kind) = by_resource(&key.resource) {
        return Some(json!({"apiVersion": kind.api_version(), "kind": kind.kind()}));
    }
    let object = snapshot.get(key)?.value();
    Some(json!({"apiVersion": object["apiVersion"], "kind": object["kind"]}))
}

/// FNV-1a (64 bits) of the fields that identify an event.
fn fingerprint(component: &str, record: &EventRecord, message: &str) -> u64 {
    let parts = [component, &record.involved.resource, &record.uid, &record.reason, message];
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in parts.iter().flat_map(|part| part.bytes().chain([0])) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::{HTTP_ROUTES, REPLICA_SETS};
    use kontiki_state::{Command, Header, Proposal, Store};

    use super::*;

    #[test]
    fn events_can_involve_custom_resources() {
        let store = Store::default();
        let key = Key::new(HTTP_ROUTES, "default", "web");
        let expected = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute"});
        let mut route = expected.clone();
        route["metadata"] = json!({"name": "web", "namespace": "default"});
        let create = Op::Create {
            key: key.clone(),
            header: Header::default(),
            bytes: route.to_string().into(),
        };
        let proposals = vec![Proposal::batch(vec![create])];
        store.apply(1, 1, &Command::Batch { proposals });
        assert_eq!(type_meta(&store.snapshot(), &key), Some(expected));
    }

    #[test]
    fn normal_events_are_dropped_before_warnings_and_both_are_counted() {
        let mut recorder = Recorder::default();
        let shed_before = METRICS.events_shed_total.get();
        for (warning, limit) in [(false, MAX_PENDING_NORMAL), (true, MAX_PENDING)] {
            for n in recorder.pending.len()..=limit {
                let record = EventRecord {
                    involved: Key::new(REPLICA_SETS, "default", "web"),
                    uid: n.to_string().into(),
                    warning,
                    reason: "Created".into(),
                    message: String::new(),
                };
                recorder.record("test", record);
            }
            assert_eq!(recorder.pending.len(), limit);
        }
        // Other tests of this process may add to the counter.
        assert!(METRICS.events_shed_total.get() - shed_before >= 2);
    }

    #[test]
    fn similar_events_are_aggregated() {
        let mut recorder = Recorder::default();
        let record = |message: String| EventRecord {
            involved: Key::new(REPLICA_SETS, "default", "web"),
            uid: "u".into(),
            warning: true,
            reason: "FailedCreate".into(),
            message,
        };
        for n in 0..25 {
            recorder.record("test", record(format!("pods \"web-{n}\" is forbidden")));
        }
        assert_eq!(recorder.pending.len(), MAX_SIMILAR + 1);
        let combined = recorder.pending.values().find(|it| it.count > 1).unwrap();
        assert_eq!(combined.count, 15);
        assert_eq!(
            combined.record.message,
            "(combined from similar events): pods \"web-24\" is forbidden"
        );
        let mut take = |now_ms| recorder.take(now_ms, 100);
        take(1);
        take(1 + SIMILAR_MS);
        recorder.record("test", record("again".into()));
        let pending = recorder.pending.values().next().unwrap();
        assert_eq!(pending.record.message, "again", "the aggregation should expire");
    }

    #[test]
    fn flood_of_events_neither_drops_nor_delays_those_of_another_namespace() {
        let mut recorder = Recorder::default();
        for (idx, namespace) in std::iter::repeat_n("blue", MAX_PENDING).chain(["red"]).enumerate()
        {
            let record = EventRecord {
                involved: Key::new(REPLICA_SETS, namespace, "web"),
                uid: idx.to_string().into(),
                warning: true,
                reason: "FailedCreate".into(),
                message: String::new(),
            };
            recorder.record("test", record);
        }
        let taken = recorder.take(0, 3).into_iter().map(|event| event.namespace);
        assert_eq!(Vec::from_iter(taken), ["blue", "red", "blue"]);
    }
}
