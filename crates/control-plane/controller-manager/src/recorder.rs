//! Records Events of controllers and scheduler. Repeated ones are combined into one Event with a count. If there are many that
//! only differ in their messages, those are combined too (upstream's `EventAggregator`).
//!
//! The name of an Event is derived from its content, so that a new leader continues to count existing Events.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_controllers::EventNote;
use kontiki_kinds::by_resource;
use kontiki_kinds::core::event;
use kontiki_registry::{Component, Ownership};
use kontiki_state::Op;
use serde_json::json;

/// Distinct events that wait; more are dropped, as events may be.
const PENDING: usize = 4096;
/// Longest message kept, in bytes (upstream's limit).
const MESSAGE_BYTES: usize = 1024;

/// Events about one object for one reason that keep their messages; upstream's `defaultAggregateMaxEvents`.
const SIMILAR: usize = 10;
/// How long they are remembered; upstream's `defaultAggregateIntervalInSeconds`.
const SIMILAR_MS: u64 = 600_000;

/// Events that wait for their proposal.
#[derive(Debug, Default)]
pub struct Recorder {
    pending: BTreeMap<(String, String), Pending>,
    /// By what makes events similar.
    similar: BTreeMap<u64, Similar>,
    /// When events were last taken.
    now_ms: u64,
}

#[derive(Debug, Default)]
struct Similar {
    messages: BTreeSet<u64>,
    last_ms: u64,
}

#[derive(Debug)]
struct Pending {
    component: &'static str,
    note: EventNote,
    count: i32,
}

impl Recorder {
    /// Records.
    pub fn record(&mut self, component: &'static str, mut note: EventNote) {
        let mut end = note.message.len().min(MESSAGE_BYTES);
        while !note.message.is_char_boundary(end) {
            end -= 1;
        }
        note.message.truncate(end);
        let fingerprint = self.told_as(component, &mut note);
        let name = format!("{}.{fingerprint:016x}", note.about.name);
        let namespace = match &*note.about.namespace {
            "" => "default".to_owned(),
            namespace => namespace.to_owned(),
        };
        let key = (namespace, name);
        if self.pending.len() < PENDING || self.pending.contains_key(&key) {
            let pending = Pending {
                component,
                note,
                count: 0,
            };
            let count = self.pending.get(&key).map_or(0, |known| known.count);
            let count = count.saturating_add(1);
            self.pending.insert(key, Pending { count, ..pending });
        }
    }

    /// The fingerprint of an event: its own, or the common one if there are many similar events.
    fn told_as(&mut self, component: &str, note: &mut EventNote) -> u64 {
        let own = fingerprint(component, note, &note.message);
        let all = fingerprint(component, note, "");
        if self.similar.len() >= PENDING && !self.similar.contains_key(&all) {
            return own;
        }
        let similar = self.similar.entry(all).or_default();
        similar.last_ms = self.now_ms;
        if similar.messages.contains(&own) {
            return own;
        }
        if similar.messages.len() < SIMILAR {
            similar.messages.insert(own);
            return own;
        }
        note.message = format!("(combined from similar events): {}", note.message);
        all
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Takes up to `max` of the pending events.
    pub fn take(&mut self, now_ms: u64, max: usize) -> Vec<NamedEvent> {
        self.now_ms = now_ms;
        self.similar
            .retain(|_, similar| now_ms.saturating_sub(similar.last_ms) < SIMILAR_MS);
        std::iter::from_fn(|| self.pending.pop_first())
            .take(max)
            .map(|((namespace, name), pending)| NamedEvent {
                namespace,
                name,
                pending,
            })
            .collect()
    }
}

/// A pending event, and the Event object that counts it.
pub struct NamedEvent {
    namespace: String,
    name: String,
    pending: Pending,
}

impl NamedEvent {
    /// Creates the Event, or adds to the count of the existing one.
    pub async fn write(self, writer: &mut Component) -> Result<Vec<Op>, Status> {
        let Pending {
            component,
            note,
            count,
        } = self.pending;
        let now = writer.registry.timestamp();
        if let Some(stored) = writer
            .snapshot()
            .find(resources::EVENTS, &self.namespace, &self.name)
        {
            let mut new = stored.value();
            let before = new["count"]
                .as_i64()
                .and_then(|count| i32::try_from(count).ok());
            new["count"] = before.unwrap_or(1).saturating_add(count).into();
            new["lastTimestamp"] = now.into();
            new["message"] = note.message.into();
            return writer.update(&event::KIND, &stored, new, None).await;
        }
        let Some(kind) = by_resource(&note.about.resource) else {
            return Ok(Vec::new());
        };
        let mut involved = json!({"apiVersion": kind.api_version(), "kind": kind.kind(), "name": &*note.about.name, "uid": &*note.uid});
        if !note.about.namespace.is_empty() {
            involved["namespace"] = json!(&*note.about.namespace);
        }
        let new = json!({
            "metadata": {"name": self.name, "namespace": self.namespace},
            "involvedObject": involved,
            "type": if note.warning { "Warning" } else { "Normal" },
            "reason": note.reason,
            "message": note.message,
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

/// FNV-1a (64 bits) of all that makes two events the same.
fn fingerprint(component: &str, note: &EventNote, message: &str) -> u64 {
    let parts = [
        component,
        &note.about.resource,
        &note.uid,
        &note.reason,
        message,
    ];
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in parts.iter().flat_map(|part| part.bytes().chain([0])) {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    hash
}

#[cfg(test)]
mod tests {
    use kontiki_state::Key;

    use super::*;

    #[test]
    fn much_that_differs_in_its_message_alone_is_one_event() {
        let mut recorder = Recorder::default();
        let note = |message: String| EventNote {
            about: Key::new("replicasets.apps", "default", "web"),
            uid: "u".into(),
            warning: true,
            reason: "FailedCreate".into(),
            message,
        };
        for n in 0..25 {
            recorder.record("test", note(format!("pods \"web-{n}\" is forbidden")));
        }
        assert_eq!(recorder.pending.len(), SIMILAR + 1);
        let combined = recorder.pending.values().find(|it| it.count > 1).unwrap();
        assert_eq!(combined.count, 15);
        assert_eq!(
            combined.note.message,
            "(combined from similar events): pods \"web-24\" is forbidden"
        );
        let mut take = |now_ms| recorder.take(now_ms, 100);
        take(1);
        take(1 + SIMILAR_MS);
        recorder.record("test", note("again".into()));
        let told = recorder.pending.values().next().unwrap();
        assert_eq!(told.note.message, "again", "the others are forgotten");
    }
}
