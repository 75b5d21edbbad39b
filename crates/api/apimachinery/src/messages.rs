//! Parts of upstream's messages by which clients recognize a failure, because its `Status` or Event
//! has no field for the cause. Writers and readers share them. They must keep upstream's wording,
//! because commands also talk to Kubernetes and to older replicas.

/// The admission of a pod says that an object which the pod names does not exist.
pub const MISSING_SERVICE_ACCOUNT: &str = "error looking up service account";
pub const MISSING_PRIORITY_CLASS: &str = "no PriorityClass with name";
pub const MISSING_RUNTIME_CLASS: &str = "pod rejected: RuntimeClass";

/// Precedes the kind of an object that cannot be decoded.
pub const CANNOT_BE_HANDLED_AS: &str = "cannot be handled as a ";
/// Precedes a list of unknown and duplicate fields.
pub const STRICT_DECODING_ERROR: &str = "strict decoding error: ";

/// Begins the Event of a failed pull.
pub const PULL_FAILED: &str = "Failed to pull image";
/// Separates the scheduler's verdict on the nodes from its verdict on preemption.
pub const PREEMPTION: &str = " preemption: ";

/// The authorizer, rather than admission, has refused a request.
pub fn not_authorized(verb: &str) -> String {
    format!("cannot {verb} resource")
}

/// A container is killed because of its `liveness` or `startup` probe.
pub fn failed_probe(kind: &str) -> String {
    format!("failed {kind} probe")
}
