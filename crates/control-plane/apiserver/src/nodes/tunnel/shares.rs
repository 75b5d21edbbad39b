//! Limits how many tunnels may be open to the pods of one namespace. A tunnel is a stream from the
//! API server to a node, as for `exec` or `port-forward`. The separate limit for each user is not
//! enough, because a team can have many users.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_base::limits::TUNNELS;
use kontiki_base::resources::PODS;
use kontiki_base::status::{Reason, Status};
use kontiki_state::Snapshot;
use parking_lot::Mutex;

const TUNNELS_PER_NAMESPACE: usize = TUNNELS / 2;
/// The limit on one node is lower, because each tunnel also takes memory and file descriptors of
/// the node's agent.
const TUNNELS_PER_NAMESPACE_AND_NODE: usize = 512;

/// A namespace, and a node or `None` for all nodes.
type Scope = (String, Option<String>);

/// Counts the open tunnels of each namespace. Clones share the counts.
#[derive(Clone, Default)]
pub struct TunnelShares(Arc<Mutex<HashMap<Scope, usize>>>);

/// One open tunnel. It counts against the limits of its namespace until it is dropped.
pub struct TunnelShare {
    shares: TunnelShares,
    scopes: [Scope; 2],
}

impl TunnelShares {
    /// Counts a user's tunnel to a pod, or fails if the pod's namespace has reached a limit.
    ///
    /// Tunnels to the node itself are not counted. Neither are the replica's own tunnels, so that
    /// users cannot keep the replica from calling a webhook.
    pub fn try_acquire(
        &self,
        snapshot: &Snapshot,
        node: &str,
        user: Option<&str>,
        pod_uid: Option<&str>,
    ) -> Result<Option<TunnelShare>, Status> {
        let Some(pod_uid) = user.and(pod_uid) else {
            return Ok(None);
        };
        let pods = snapshot.by_field(PODS, "spec.nodeName", node);
        let pod = pods.into_iter().find(|pod| *pod.header.uid == *pod_uid);
        // If the pod has just been deleted, its namespace is unknown. All such pods are counted
        // together, under an empty name.
        let namespace = pod.map_or_else(String::new, |pod| pod.key.namespace.to_string());
        let scopes = [(namespace.clone(), None), (namespace.clone(), Some(node.to_owned()))];
        let limits = [(TUNNELS_PER_NAMESPACE, "replica"), (TUNNELS_PER_NAMESPACE_AND_NODE, "node")];
        let mut counts = self.0.lock();
        for (scope, (limit, place)) in scopes.iter().zip(limits) {
            if counts.get(scope).is_some_and(|count| *count >= limit) {
                let message = format!(
                    "namespace {namespace:?} has reached its limit of {limit} open streams on \
                     this {place}. Close some streams, or try again later."
                );
                return Err(Status::new(Reason::TooManyRequests, message).with_retry_after(5));
            }
        }
        for scope in &scopes {
            *counts.entry(scope.clone()).or_default() += 1;
        }
        Ok(Some(TunnelShare { shares: self.clone(), scopes }))
    }
}

impl Drop for TunnelShare {
    fn drop(&mut self) {
        let mut counts = self.shares.0.lock();
        for scope in &self.scopes {
            match counts.get_mut(scope) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(counts.remove(scope)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{create, pod, server};

    #[tokio::test]
    async fn namespace_that_has_used_up_its_tunnels_leaves_some_to_others() {
        let server = server().await;
        let nodes = ["a", "b", "c", "d", "e"];
        create(&server, "namespaces", "", serde_json::json!({"metadata": {"name": "other"}})).await;
        let account = serde_json::json!({"metadata": {"name": "default"}});
        create(&server, "serviceaccounts", "other", account).await;
        for (namespace, node) in nodes.map(|it| ("default", it)).into_iter().chain([("other", "a")])
        {
            let mut pod = pod(node);
            pod["spec"]["nodeName"] = node.into();
            create(&server, "pods", namespace, pod).await;
        }
        let shares = TunnelShares::default();
        let snapshot = server.store().snapshot();
        let open = |namespace, node, user| {
            let pod = snapshot.find(PODS, namespace, node).unwrap();
            shares.try_acquire(&snapshot, node, user, Some(&pod.header.uid))
        };
        let held = nodes.map(|node| {
            (0..TUNNELS).map_while(|_| open("default", node, Some("user")).ok()).collect::<Vec<_>>()
        });
        assert_eq!(held.each_ref().map(Vec::len), [512, 512, 512, 512, 0]);
        assert!(open("other", "a", Some("user")).is_ok());
        assert!(open("default", "a", None).is_ok());
        drop(held);
        assert!(shares.0.lock().is_empty());
    }
}
