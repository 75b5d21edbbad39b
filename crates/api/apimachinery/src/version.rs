//! The release of Kubernetes whose API is served.

use k8s_openapi::api::core::v1::Node;

pub const VERSION: &str = "v1.37.0";
pub const MINOR: &str = "37";
/// The user agent of HTTP and gRPC probes.
pub const PROBE_USER_AGENT: &str = "kube-probe/1.37";

/// Whether a Node's `kubeletVersion` belongs to an older agent, whose release served Kubernetes
/// 1.35 instead of 1.37. Such an agent would start a pod without its trust bundles and
/// certificates, and without the devices for its extended resources.
pub fn is_agent_of_1_35(kubelet_version: &str) -> bool {
    kubelet_version.starts_with("v1.35.0-kontiki.")
}

/// Whether a Node runs Kubernetes' own kubelet instead of an agent. False if the Node has not
/// reported a version yet.
pub fn runs_stock_kubelet(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    let version = info.map_or("", |info| info.kubelet_version.as_str());
    !version.is_empty() && !version.contains("-kontiki")
}
