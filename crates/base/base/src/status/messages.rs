//! Parts of upstream's messages that both their writer and a command need, because the `Status` or
//! Event has no field for the cause. They must keep upstream's wording.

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
