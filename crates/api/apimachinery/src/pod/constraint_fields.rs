//! The fields of a pod's spec from which the scheduler derives its constraints.
//!
//! The registry hashes these fields into the digest in a pod's header, and the scheduler compares
//! them in pods that it has decoded. Stored pods keep their digests, so any change of a list, even
//! of its order, needs a new name for the digest in the registry's `pod_header`.

use k8s_openapi::api::core::v1::{Container, PodSpec};

/// Defines the JSON names of some fields of a struct, and a function that compares those fields.
macro_rules! fields {
    ($type:ty, $names:ident, $are_equal:ident: $($field:ident = $name:literal,)+) => {
        pub const $names: [&str; [$($name),+].len()] = [$($name),+];

        pub fn $are_equal(one: &$type, other: &$type) -> bool {
            $(one.$field == other.$field)&&+
        }
    };
}

fields! {
    PodSpec, SPEC_FIELDS, same_spec_fields:
    affinity = "affinity",
    host_network = "hostNetwork",
    node_selector = "nodeSelector",
    overhead = "overhead",
    priority = "priority",
    resources = "resources",
    scheduler_name = "schedulerName",
    tolerations = "tolerations",
    topology_spread_constraints = "topologySpreadConstraints",
}

fields! {
    Container, CONTAINER_FIELDS, same_container_fields:
    ports = "ports",
    resources = "resources",
    restart_policy = "restartPolicy",
}
