//! The release of Kubernetes whose API is served.

pub const VERSION: &str = "v1.37.0";
pub const MINOR: &str = "37";
/// The user agent of HTTP and gRPC probes.
pub const PROBE_USER_AGENT: &str = "kube-probe/1.37";

/// Whether a Node's `kubeletVersion` is that of an agent from before Kubernetes 1.37 was served. Such an agent would start a
/// pod without its trust bundles and certificates, and without the devices for its extended resources.
pub fn is_agent_of_1_35(kubelet_version: &str) -> bool {
    kubelet_version.starts_with("v1.35.0-kontiki.")
}
