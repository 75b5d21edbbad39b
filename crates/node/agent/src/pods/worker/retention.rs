//! Limits the memory that the finished pods of one namespace occupy in the container runtime.
//!
//! A finished pod keeps its containers for their logs, and both Docker and containerd keep the
//! configuration of every container in memory. ResourceQuotas do not limit this, because they
//! ignore finished pods. When a namespace has used up its share of this memory, the node starts no
//! further large pods of that namespace until some finished pods are deleted. No logs are removed
//! to make room.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::pod::PodExt as _;
use parking_lot::Mutex;

/// The size from which a pod counts as large. Smaller pods are neither counted nor prevented from
/// starting, because the pod garbage collector limits their number.
const LARGE_POD_BYTES: usize = 64 << 10;
const NAMESPACE_SHARE_BYTES: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
#[error(
    "the specs and annotations of this namespace's finished pods have reached the node's limit of \
     {} MiB. Delete some of the finished pods.",
    NAMESPACE_SHARE_BYTES >> 20
)]
pub struct ShareUsedUp;

/// The total size of the large finished pods, by namespace.
#[derive(Clone, Default)]
pub struct RetainedPods(Arc<Mutex<BTreeMap<String, usize>>>);

/// Counts a finished pod against the share of its namespace until this value is dropped.
pub struct Retained {
    pods: RetainedPods,
    namespace: String,
    bytes: usize,
}

impl RetainedPods {
    pub fn add(&self, pod: &Pod) -> Option<Retained> {
        let bytes = size_if_large(pod)?;
        let namespace = pod.namespace().to_owned();
        *self.0.lock().entry(namespace.clone()).or_default() += bytes;
        Some(Retained { pods: self.clone(), namespace, bytes })
    }

    pub fn check(&self, pod: &Pod) -> Result<(), ShareUsedUp> {
        let used = self.0.lock().get(pod.namespace()).copied().unwrap_or(0);
        if used >= NAMESPACE_SHARE_BYTES && size_if_large(pod).is_some() {
            return Err(ShareUsedUp);
        }
        Ok(())
    }
}

impl Drop for Retained {
    fn drop(&mut self) {
        let mut used = self.pods.0.lock();
        let left = used.remove(&self.namespace).unwrap_or(0).saturating_sub(self.bytes);
        if left > 0 {
            used.insert(std::mem::take(&mut self.namespace), left);
        }
    }
}

fn size_if_large(pod: &Pod) -> Option<usize> {
    let json = serde_json::to_vec(&(&pod.spec, &pod.metadata.annotations));
    Some(json.expect("a pod has only strings as keys").len()).filter(|it| *it >= LARGE_POD_BYTES)
}
