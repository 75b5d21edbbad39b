//! Labels of all containers that Kontiki creates. After a restart, the agent recognises its
//! containers by them.

pub const CLUSTER: &str = "kontiki.cluster";
pub const NODE: &str = "kontiki.node";
pub const POD_UID: &str = "kontiki.pod-uid";
pub const POD_NAMESPACE: &str = "kontiki.pod-namespace";
pub const POD_NAME: &str = "kontiki.pod-name";
/// Container name within the pod; `POD` for the pause container.
pub const CONTAINER: &str = "kontiki.container";
/// How often the container had been started before: 0 for the first.
pub const ATTEMPT: &str = "kontiki.attempt";
/// The id of the pause container whose namespaces the container has joined; absent on containers of
/// older agents.
pub const SANDBOX: &str = "kontiki.sandbox";
/// The pod's address, on the pause container; absent for pods on the host's network.
pub const POD_IP: &str = "kontiki.pod-ip";
/// Image as the pod spec spells it.
pub const IMAGE: &str = "kontiki.image";
/// The image's digest in its registry (`repository@sha256:...`); absent if it was not pulled.
pub const DIGEST: &str = "kontiki.image-digest";
/// The termination grace period in seconds, so that it also applies if the pod's spec is no longer
/// known.
pub const GRACE: &str = "kontiki.grace-seconds";
pub const MESSAGE_PATH: &str = "kontiki.termination-message-path";
/// Present if the container's requested recursive read-only mounts were applied.
pub const RECURSIVE_READ_ONLY: &str = "kontiki.recursive-read-only";
/// The health check from the container's image, as a probe in JSON. Only set if the pod has
/// Kontiki's pod options.
pub const HEALTH_CHECK: &str = "kontiki.health-check";

/// The value of [`CONTAINER`] on pause containers, as in dockershim.
pub const PAUSE: &str = "POD";
/// On a pause container: the pod's OCI runtime, unless it is the engine's default.
pub const RUNTIME: &str = "kontiki.runtime";

/// The labels that a kubelet sets, by which tools such as cAdvisor, Falco and `crictl` find the pod
/// of a container. The agent never reads them, because containers of older agents lack them.
pub mod kubernetes {
    pub const POD_NAME: &str = "io.kubernetes.pod.name";
    pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
    pub const POD_UID: &str = "io.kubernetes.pod.uid";
    pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
    /// `podsandbox` or `container`, as in dockershim.
    pub const TYPE: &str = "io.kubernetes.docker.type";
    /// The id of a container's sandbox, as in dockershim.
    pub const SANDBOX_ID: &str = "io.kubernetes.sandbox.id";
}
