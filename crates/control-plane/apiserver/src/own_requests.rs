//! Lets the background tasks of a control-plane replica call the replica's own API server, with an
//! administrator's rights.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use k8s_openapi::api::core::v1::ObjectReference;
use kontiki_apimachinery::time;
use kontiki_base::resources::{EVENTS, ResourceId};
use kontiki_base::status::{Reason, Status};
use kontiki_replication::{Fenced, ReplicatedStore};
use serde_json::{Value, json};

use crate::authz::MASTERS;
use crate::request::{Context, Target, User, WriteOptions};
use crate::server::ApiServer;

/// The `type` of an Event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub enum EventType {
    Normal,
    Warning,
}

/// The context of the server's own requests.
pub fn server_context() -> Context {
    let user =
        User { name: "system:kontiki".into(), groups: vec![MASTERS.into()], ..User::default() };
    Context { user, user_agent: "kontiki".into(), ..Context::default() }
}

impl ApiServer {
    /// Returns a handle to this server for a task that only the leader may run. `store` is tied to
    /// one Raft term. After that term has ended, writes through the handle fail with a conflict.
    pub fn fenced(&self, store: Fenced<impl ReplicatedStore>) -> Self {
        self.with_backend(store, Vec::new())
    }

    /// Creates an object of a built-in kind, unless an object with the same name exists.
    pub async fn create_if_absent(
        &self,
        resource: &ResourceId,
        namespace: &str,
        object: Value,
    ) -> Result<(), Status> {
        let kind = kontiki_kinds::by_resource(resource)
            .ok_or_else(|| Status::internal(format!("{resource} is not a built-in resource")))?;
        let target = Target::collection(kind, namespace);
        let options = WriteOptions::default();
        match self.create(&server_context(), &target, object.into(), &options).await {
            Err(status) if status.reason != Reason::AlreadyExists => Err(status),
            _ => Ok(()),
        }
    }

    /// Records an Event. If that fails, the error is only logged. An Event with the same message
    /// for the same object is not repeated until the first one has expired.
    pub async fn record_own_event(
        &self,
        involved: &ObjectReference,
        source: Value,
        event_type: EventType,
        reason: &str,
        message: &str,
    ) {
        let mut hasher = DefaultHasher::new();
        message.hash(&mut hasher);
        let now = time::rfc3339(self.now_unix_ms() / 1000 * 1000);
        let uid = involved.uid.as_deref().unwrap_or_default();
        let namespace = involved.namespace.as_deref().unwrap_or_default();
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "type": event_type,
            "metadata": {"name": format!("{uid}.{:x}", hasher.finish())},
            "involvedObject": involved, "source": source, "reason": reason, "message": message,
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
        });
        if let Err(status) = self.create_if_absent(EVENTS, namespace, event).await {
            tracing::warn!(reason, "failed to record an event: {}", status.message);
        }
    }
}
