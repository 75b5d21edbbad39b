//! Presents stored objects to the scheduler. It reads most pods from their headers.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_base::resources::{PODS, ResourceId};
use kontiki_controllers::PartialPod;
use kontiki_registry::pod_header::constraints_digest;
use kontiki_scheduler::{PodHeader, PodSource, Scheduler};
use kontiki_state::Object;
use serde::de::DeserializeOwned;

/// Informs the scheduler that an object has changed or was deleted.
pub(super) fn observe(scheduler: &mut Scheduler, object: &Arc<Object>, exists: bool, now_ms: u64) {
    if !exists || object.key.resource != PODS {
        scheduler.observe(&StoredObject(object), exists, now_ms);
        return;
    }
    let header = &object.header;
    let field = |path: &str| header.field(path).unwrap_or_default();
    let pod = PodHeader {
        uid: &header.uid,
        namespace: &object.key.namespace,
        labels: &header.labels,
        node: field("spec.nodeName"),
        nominated_node: field("status.nominatedNodeName"),
        phase: PodPhase::parse(header.field("status.phase")),
        is_terminating: header.deleting,
        digest: constraints_digest(header),
    };
    scheduler.stored_pod_upserted(&pod, Box::new(StoredPod(Arc::clone(object))), now_ms);
}

struct StoredObject<'a>(&'a Object);

impl kontiki_scheduler::Object for StoredObject<'_> {
    fn resource(&self) -> &ResourceId {
        &self.0.key.resource
    }

    fn namespace(&self) -> &str {
        &self.0.key.namespace
    }

    fn name(&self) -> &str {
        &self.0.key.name
    }

    fn uid(&self) -> &str {
        &self.0.header.uid
    }

    fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let typed = self.0.typed();
        if let Err(error) = &typed {
            tracing::warn!(%error, key = ?self.0.key, "an object cannot be decoded, so the scheduler uses the object's previous state");
        }
        typed.ok()
    }
}

#[derive(Debug)]
struct StoredPod(Arc<Object>);

impl PodSource for StoredPod {
    fn name(&self) -> &str {
        &self.0.key.name
    }

    /// Does not use `Object::typed`, which would keep the result in memory.
    fn decode(&self) -> Option<Arc<Pod>> {
        match kontiki_base::json::from_slice::<PartialPod>(&self.0.json_without_managed_fields()) {
            Ok(pod) => Some(pod.shared()),
            Err(error) => {
                tracing::warn!(%error, key = ?self.0.key, "a pod cannot be decoded, so the scheduler skips this revision of the pod");
                None
            }
        }
    }
}
