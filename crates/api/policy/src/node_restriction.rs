//! Restrictions on a node's writes, whether through the API or through its session.
//!
//! A node may set only some labels on itself (upstream's `kubeletapis`), because the others could
//! attract pods that it must not run.

/// The fields of a pod's status that a node must not change. They name ResourceClaims, and a node
/// receives the claims of its pods, so a change would let it read other claims.
pub const PROTECTED_POD_STATUS_FIELDS: [&str; 2] =
    ["resourceClaimStatuses", "extendedResourceClaimStatus"];

/// Labels in Kubernetes' own domains that describe the machine.
const LABELS: &[&str] = &[
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "node.kubernetes.io/instance-type",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
];
/// Domains that are reserved for nodes.
const LABEL_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];
/// The domain of labels that only administrators may set.
const RESTRICTED: &str = "node-restriction.kubernetes.io";

pub fn may_set_label(key: &str) -> bool {
    let domain = key.split_once('/').map_or("", |(domain, _)| domain);
    let is_within = |parent: &str| {
        domain.strip_suffix(parent).is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.'))
    };
    let is_reserved = is_within("kubernetes.io") || is_within("k8s.io");
    !is_within(RESTRICTED)
        && (!is_reserved
            || LABELS.contains(&key)
            || LABEL_DOMAINS.iter().any(|parent| is_within(parent)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_cannot_set_reserved_labels() {
        for (key, may) in [
            ("mine", true),
            ("example.com/mine", true),
            ("kubernetes.io/hostname", true),
            ("node.kubernetes.io/instance-type", true),
            ("a.kubelet.kubernetes.io/x", true),
            ("kubernetes.io/other", false),
            ("node-role.kubernetes.io/control-plane", false),
            ("k8s.io/x", false),
            ("notkubernetes.io/x", true),
            ("node-restriction.kubernetes.io/x", false),
            ("example.com.node-restriction.kubernetes.io/x", false),
        ] {
            assert_eq!(may_set_label(key), may, "{key}");
        }
    }
}
