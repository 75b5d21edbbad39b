//! Static pods: manifests in a folder of the machine, which run independently of the control plane (upstream
//! `pkg/kubelet/config`, `pkg/kubelet/pod`).
//!
//! The API shows each by a mirror pod. It has another uid than the pod that runs: statuses go to the one, streams that ask
//! for it are served from the other.

mod manifest;
mod mirror;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::mirror::{Touched, resource as ids};
use crate::node::Node;
use crate::pod::PodExt as _;
use crate::pods::Pods;

/// How often the folder is looked at.
const PERIOD: Duration = Duration::from_secs(5);
/// Where a pod comes from; `file` for static ones.
const SOURCE: &str = "kubernetes.io/config.source";
/// On a mirror pod: the uid of the pod that runs.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// The static pods of a node.
#[derive(Default)]
pub struct Statics {
    pods: Mutex<BTreeMap<String, Arc<Pod>>>,
}

fn annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let annotations = pod.metadata.annotations.as_ref()?;
    annotations.get(name).map(String::as_str)
}

/// The uid of the pod that runs from a manifest, for one by which the API shows it.
pub fn mirrored(pod: &Pod) -> Option<&str> {
    annotation(pod, MIRROR)
}

/// Whether a pod is the image of one that runs from a manifest.
pub fn is_mirror(pod: &Pod) -> bool {
    mirrored(pod).is_some()
}

/// Whether a pod runs from a manifest of the node.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, SOURCE).is_some_and(|source| source != "api") && !is_mirror(pod)
}

impl Statics {
    /// All of them by uid.
    pub fn pods(&self) -> BTreeMap<String, Arc<Pod>> {
        self.pods.lock().clone()
    }
}

/// The uid by which the API knows a pod of this node; `None` while it does not know it yet.
pub fn told_uid(node: &Node, pod: &Pod) -> Option<String> {
    if !is_static(pod) {
        return Some(pod.uid().to_owned());
    }
    let shown: Pod = node.mirror.get(ids::PODS, pod.namespace(), pod.name())?;
    let is_its = mirrored(&shown) == Some(pod.uid());
    shown.metadata.uid.filter(|_| is_its)
}

/// The uid of the pod that runs, for the one that the API knows.
pub fn running_uid(node: &Node, told: &str) -> String {
    let pods = node.mirror.pods();
    let shown = pods.get(told).and_then(|pod| mirrored(pod));
    shown.unwrap_or(told).to_owned()
}

/// Keeps the pods like the folder, for ever.
pub async fn watch(node: Arc<Node>, pods: Arc<Pods>, folder: Option<PathBuf>) {
    let Some(folder) = folder.filter(|_| node.writes_files) else {
        return;
    };
    let mut told = BTreeMap::new();
    loop {
        let found = manifest::read(&node, &folder, &mut told);
        let is_some = !found.is_empty();
        let before = std::mem::replace(&mut *node.statics.pods.lock(), found);
        // Also without a change: one that came back while it was ending is due only now.
        if is_some || !before.is_empty() {
            pods.assigned(Touched {
                pods: true,
                ..Touched::default()
            });
        }
        if let Ok(mut api) = node.objects.client()
            && let Err(error) = mirror::show(&node, &mut api).await
        {
            tracing::warn!(
                error = error.message(),
                "the mirror pods of static pods cannot be updated"
            );
        }
        tokio::time::sleep(PERIOD).await;
    }
}
