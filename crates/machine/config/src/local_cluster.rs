//! Config defaults for the nodes of a local cluster, which run on a user's own machine.
//!
//! These defaults apply to nodes that have a certain label. `kontiki start` does not write the keys
//! into the config file, because an earlier release would refuse the file after a rollback.

use crate::{AgentConfig, ImageGc};

/// The entry of `labels` that marks a node of a local cluster.
pub const LOCAL_CLUSTER_LABEL: &str = "kontiki.io/local-cluster=true";

/// Eviction thresholds as fixed amounts. A percentage would evict all pods on a large disk that is
/// full of the user's own files. Replicas refuse writes when only half of this space is free.
const EVICTION_HARD: [(&str, &str); 2] =
    [("nodefs.available", "256Mi"), ("nodefs.inodesFree", "1000")];
/// The memory that is reserved for the control plane. The usual reservation, a quarter of the
/// machine's memory, is meant for much larger clusters.
const RESERVED_MEMORY: &str = "512Mi";
/// The DNS names by which pods reach this machine: Kontiki's own name, and the names that manifests
/// for minikube and Docker use.
const HOST_NAMES: [&str; 3] =
    ["host.kontiki.internal", "host.minikube.internal", "host.docker.internal"];

impl AgentConfig {
    /// Fills in the keys that are not set, if the node belongs to a local cluster.
    #[must_use]
    pub fn with_local_defaults(mut self) -> Self {
        if !self.labels.iter().any(|label| label == LOCAL_CLUSTER_LABEL) {
            return self;
        }
        for (signal, amount) in EVICTION_HARD {
            self.eviction_hard.entry(signal.to_owned()).or_insert_with(|| amount.to_owned());
        }
        self.system_reserved.entry("memory".into()).or_insert_with(|| RESERVED_MEMORY.into());
        // On Docker, the user shares all images with the node, so the node never removes any. The
        // built-in runtime has its own images, but removes them only under disk pressure. Otherwise
        // a nearly full disk would cause the same images to be pulled again and again.
        let is_builtin = self.runtime.as_deref() == Some("builtin");
        self.image_gc.get_or_insert(if is_builtin { ImageGc::DiskPressure } else { ImageGc::Off });
        self.host_gateway_names.get_or_insert_with(|| HOST_NAMES.map(String::from).into());
        // No load balancer stands in front of a local cluster.
        self.proxy_health_port.get_or_insert(0);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(text: &str) -> AgentConfig {
        crate::parse::<AgentConfig>(text).unwrap().with_local_defaults()
    }

    #[test]
    fn label_selects_defaults_for_the_keys_that_are_not_set() {
        assert_eq!(crate::without_defaults(&complete("")).unwrap(), "");

        let label = format!("labels = ['{LOCAL_CLUSTER_LABEL}']\n");
        let local = complete(&label);
        assert_eq!(local.eviction_hard["nodefs.available"], "256Mi");
        assert_eq!(local.image_gc, Some(ImageGc::Off));
        assert_eq!(local.proxy_health_port, Some(0));
        assert_eq!(local.host_gateway_names.unwrap(), HOST_NAMES);

        let changed = complete(&format!(
            "{label}runtime = 'builtin'\nhost-gateway-names = []\n\
             eviction-hard = {{ 'nodefs.available' = '5%' }}"
        ));
        assert_eq!(changed.eviction_hard["nodefs.available"], "5%");
        assert_eq!(changed.eviction_hard["nodefs.inodesFree"], "1000");
        assert_eq!(changed.image_gc, Some(ImageGc::DiskPressure));
        assert_eq!(changed.host_gateway_names, Some(Vec::new()));
    }
}
