//! Fragments of upstream's messages. Clients recognize some failures by these words, because the
//! `Status` or the Event has no field for the cause. The code that writes a message and the code
//! that reads it share the constant. The wording must stay upstream's, because commands also talk
//! to Kubernetes and to older replicas.

/// Admission has refused a pod, because an object that the pod names does not exist.
pub const MISSING_SERVICE_ACCOUNT: &str = "error looking up service account";
pub const MISSING_PRIORITY_CLASS: &str = "no PriorityClass with name";
pub const MISSING_RUNTIME_CLASS: &str = "pod rejected: RuntimeClass";

/// Precedes the kind of an object that cannot be decoded.
pub const CANNOT_BE_HANDLED_AS: &str = "cannot be handled as a ";
/// Precedes a list of unknown and duplicate fields.
pub const STRICT_DECODING_ERROR: &str = "strict decoding error: ";

/// The reasons for which a ResourceQuota refuses a pod. Each precedes the quota's name.
pub const EXCEEDED_QUOTA: &str = "exceeded quota";
pub const FAILED_QUOTA: &str = "failed quota";
pub const UNKNOWN_QUOTA_STATUS: &str = "status unknown for quota";

/// Nothing listens on the port of a probe.
pub const CONNECTION_REFUSED: &str = "connection refused";

/// Stands between the path of a field and its rejected value.
pub const INVALID_VALUE: &str = "Invalid value";
/// Precedes the quoted path of a field that the kind does not have.
pub const UNKNOWN_FIELD: &str = "unknown field ";

/// In this order, these precede the JSON type that was found, the path of the field, and its Go
/// type.
pub const CANNOT_UNMARSHAL: &str = "cannot unmarshal ";
pub const INTO_STRUCT_FIELD: &str = " into Go struct field ";
pub const OF_TYPE: &str = " of type ";

/// Begins the Event of a failed pull.
pub const PULL_FAILED: &str = "Failed to pull image";
/// Separates the scheduler's verdict on the nodes from its verdict on preemption.
pub const PREEMPTION: &str = " preemption: ";
/// The scheduler's verdict on cordoned nodes.
pub const CORDONED: &str = "node(s) were unschedulable";

/// The authorizer, rather than admission, has refused a request.
pub fn not_authorized(verb: &str) -> String {
    format!("cannot {verb} resource")
}

/// A container is killed because of its `liveness` or `startup` probe.
pub fn failed_probe(kind: &str) -> String {
    format!("failed {kind} probe")
}
