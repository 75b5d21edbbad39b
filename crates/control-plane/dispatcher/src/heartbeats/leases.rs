//! Counts each renewal of a stored Lease in `kube-node-lease` as a heartbeat of its node. Only
//! stock kubelets store Leases, so agents' nodes cost nothing here.
//!
//! The leader notes when it sees a Lease change, and ignores the time in it, so the kubelet's clock
//! does not matter. A new leader counts every Lease once, like the grace period that it gives.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_base::resources::LEASES;
use kontiki_state::{Revision, Snapshot};

const NAMESPACE: &str = "kube-node-lease";

/// The revision at which each Lease was last seen.
#[derive(Default)]
pub(super) struct SeenLeases(HashMap<Arc<str>, Revision>);

impl SeenLeases {
    /// The nodes whose Leases have changed since the last call.
    pub(super) fn renewed(&mut self, snapshot: &Snapshot) -> Vec<Arc<str>> {
        let before = std::mem::take(&mut self.0);
        let mut renewed = Vec::new();
        for lease in snapshot.list(LEASES, Some(NAMESPACE), None) {
            let node = Arc::clone(&lease.key.name);
            if before.get(&node) != Some(&lease.revision) {
                renewed.push(Arc::clone(&node));
            }
            self.0.insert(node, lease.revision);
        }
        renewed
    }
}

#[cfg(test)]
mod tests {
    use kontiki_apiserver::testing::{admin, create, object, server};
    use kontiki_apiserver::{Body, WriteOptions};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn each_renewal_counts_once_whatever_its_time() {
        const RESOURCE: &str = "leases.coordination.k8s.io";
        let api = server().await;
        let mut seen = SeenLeases::default();
        create(&api, "namespaces", "", json!({"metadata": {"name": NAMESPACE}})).await;
        create(&api, RESOURCE, "default", json!({"metadata": {"name": "election"}})).await;
        let mut lease = create(&api, RESOURCE, NAMESPACE, json!({"metadata": {"name": "n"}})).await;
        let mut n_renewed = || seen.renewed(&api.store().snapshot()).len();
        assert_eq!([n_renewed(), n_renewed()], [1, 0]);
        lease["spec"]["renewTime"] = "1999-01-01T00:00:00.000000Z".into();
        let target = object(RESOURCE, NAMESPACE, "n");
        let options = WriteOptions::default();
        api.update(&admin(), &target, Body::from(lease), &options).await.unwrap();
        assert_eq!([n_renewed(), n_renewed()], [1, 0]);
    }
}
