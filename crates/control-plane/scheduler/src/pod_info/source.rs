//! How the scheduler reads a pod without keeping it decoded.

use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::PodPhase;

/// One version of a pod, which the scheduler holds on to and decodes when it needs more than its
/// constraints.
pub trait PodSource: Debug + Send + Sync {
    fn name(&self) -> &str;
    /// `None` if it is not a valid pod. Implementations may skip the fields that the scheduler does
    /// not read.
    fn decode(&self) -> Option<Arc<Pod>>;
}

impl PodSource for Arc<Pod> {
    fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    fn decode(&self) -> Option<Arc<Pod>> {
        Some(Arc::clone(self))
    }
}

/// What is known about a pod without decoding it.
#[derive(Debug)]
pub struct PodHeader<'a> {
    pub uid: &'a Arc<str>,
    pub namespace: &'a Arc<str>,
    /// Sorted by key.
    pub labels: &'a [(Arc<str>, Arc<str>)],
    /// `spec.nodeName`, or empty.
    pub node: &'a str,
    /// `status.nominatedNodeName`, or empty.
    pub nominated_node: &'a str,
    pub phase: PodPhase,
    pub is_terminating: bool,
    /// Pods with the same digest and labels must have the same requests, ports and constraints. A
    /// pod must have no digest if its spec has changed, or if it has scheduling gates, claims or
    /// inline disks.
    pub digest: Option<&'a str>,
}
