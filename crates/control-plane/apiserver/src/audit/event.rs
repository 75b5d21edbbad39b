//! One record as an `audit.k8s.io/v1` Event.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_apimachinery::time;
use kontiki_policy::audit::{Decision, Stage};
use serde_json::{Value, json};

use super::ReceivedRequest;
use crate::request::User;

/// The approximate size of an entry without its objects.
const ENTRY_BYTES: usize = 1024;

/// The record of one stage. The log's writer renders it, so that requests do not pay for that.
pub(super) struct Entry {
    pub(super) received: Arc<ReceivedRequest>,
    pub(super) received_ms: u64,
    pub(super) stage: Stage,
    pub(super) stage_ms: u64,
    pub(super) decision: Decision,
    pub(super) verb: String,
    pub(super) impersonated: Option<User>,
    pub(super) object_ref: Option<Value>,
    pub(super) response_status: Option<Value>,
    pub(super) request_object: Option<Bytes>,
    pub(super) response_object: Option<Bytes>,
    pub(super) annotations: Vec<(String, String)>,
}

impl Entry {
    pub(super) fn size_bytes(&self) -> usize {
        let objects = [&self.request_object, &self.response_object];
        let objects = objects.into_iter().flatten().map(Bytes::len).sum::<usize>();
        ENTRY_BYTES + self.received.uri.len() + self.received.user_agent.len() + objects
    }

    pub(super) fn render(&self) -> Value {
        let received = &self.received;
        let mut event = json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": self.decision.level.name(),
            "auditID": received.audit_id,
            "stage": self.stage.name(),
            "requestURI": received.uri,
            "verb": self.verb,
            "user": received.user.as_ref().map_or_else(|| json!({}), User::to_user_info),
            "requestReceivedTimestamp": time::rfc3339_micro(self.received_ms),
            "stageTimestamp": time::rfc3339_micro(self.stage_ms),
        });
        if !received.source_ips.is_empty() {
            event["sourceIPs"] = json!(received.source_ips);
        }
        if !received.user_agent.is_empty() {
            event["userAgent"] = json!(received.user_agent);
        }
        if let Some(impersonated) = &self.impersonated {
            event["impersonatedUser"] = impersonated.to_user_info();
        }
        for (field, value) in
            [("objectRef", &self.object_ref), ("responseStatus", &self.response_status)]
        {
            if let Some(value) = value {
                event[field] = value.clone();
            }
        }
        for (field, object) in
            [("requestObject", &self.request_object), ("responseObject", &self.response_object)]
        {
            if let Some(object) = object {
                event[field] = self.object(object);
            }
        }
        if !self.annotations.is_empty() {
            event["annotations"] = self.annotations.iter().cloned().collect();
        }
        event
    }

    /// Decodes a recorded object, and drops its managed fields if the policy omits them.
    fn object(&self, json: &[u8]) -> Value {
        let mut object: Value = serde_json::from_slice(json).unwrap_or_default();
        if self.decision.omit_managed_fields {
            let forget = |object: &mut Value| {
                if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.remove("managedFields");
                }
            };
            forget(&mut object);
            let items = object.get_mut("items").and_then(Value::as_array_mut);
            items.into_iter().flatten().for_each(forget);
        }
        object
    }
}
