//! Chooses the node for a restored volume. The claim's pods can only run on that node, so it must
//! satisfy their scheduling constraints.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::scheduling::{any_tolerates, matches_node_affinity};
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_apimachinery::volumes::pod_claim_names;
use kontiki_client::typed::{is_cordoned, is_node_ready, name_of, namespace_of};

use crate::claim::ClaimName;

#[derive(Default)]
pub(super) struct Placement {
    pub(super) nodes: Vec<Node>,
    /// All pods in the namespaces of the claims that need a node.
    pub(super) pods: Vec<Pod>,
    /// The node of each claim with a local volume, by `namespace/name`.
    claims: BTreeMap<String, String>,
    /// The number of local volumes by node.
    n_volumes: BTreeMap<String, usize>,
}

impl Placement {
    pub(super) fn place(&mut self, claim: &ClaimName, node: &str) {
        self.claims.insert(claim.to_string(), node.to_owned());
        *self.n_volumes.entry(node.to_owned()).or_default() += 1;
    }

    /// Chooses and records a node for a claim. If the claim's pods use other local volumes, the
    /// node of those volumes is the only candidate. Otherwise, prefer a node that runs no other pod
    /// of the same controller, and then the node with the fewest volumes.
    pub(super) fn choose(&mut self, claim: &ClaimName) -> Option<String> {
        let pods = (self.pods.iter())
            .filter(|pod| namespace_of(*pod) == claim.namespace && !pod.phase().is_terminal());
        let (users, others): (Vec<&Pod>, Vec<&Pod>) =
            pods.partition(|pod| pod_claim_names(pod).contains(&claim.name));
        let required: BTreeSet<&str> = users.iter().flat_map(|pod| self.claim_nodes(pod)).collect();
        let controllers: BTreeSet<&str> = users.iter().filter_map(|pod| controller(pod)).collect();
        let siblings = others
            .into_iter()
            .filter(|pod| controller(pod).is_some_and(|it| controllers.contains(it)));
        let mut taken = BTreeSet::new();
        for pod in siblings {
            taken.extend(pod.spec.as_ref().and_then(|it| it.node_name.as_deref()));
            taken.extend(self.claim_nodes(pod));
        }
        let candidates = (self.nodes.iter())
            .filter(|node| is_node_ready(node) && !is_cordoned(node) && !runs_stock_kubelet(node))
            .filter(|node| users.iter().all(|pod| suits(node, pod)))
            .map(name_of)
            .filter(|name| required.iter().all(|required| required == name));
        let best = candidates.min_by_key(|name| (taken.contains(name), self.n_volumes.get(*name)));
        let best = best?.to_owned();
        self.place(claim, &best);
        Some(best)
    }

    fn claim_nodes(&self, pod: &Pod) -> Vec<&str> {
        let keys = pod_claim_names(pod).into_iter().map(|it| format!("{}/{it}", namespace_of(pod)));
        keys.filter_map(|key| self.claims.get(&key)).map(String::as_str).collect()
    }
}

fn controller(pod: &Pod) -> Option<&str> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.find(|it| it.controller == Some(true)).map(|it| it.uid.as_str())
}

/// Whether a pod may run on a node. This considers the pod's node selector, node affinity and
/// tolerations, but not its resource requests.
fn suits(node: &Node, pod: &Pod) -> bool {
    let tolerations =
        pod.spec.as_ref().and_then(|it| it.tolerations.as_deref()).unwrap_or_default();
    let mut taints = node.spec.iter().flat_map(|it| it.taints.iter().flatten());
    let labels = node.metadata.labels.clone().unwrap_or_default();
    taints.all(|taint| taint.effect == "PreferNoSchedule" || any_tolerates(tolerations, taint))
        && matches_node_affinity(pod, &labels, name_of(node))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(name: &str, spec: Value) -> Node {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let metadata = json!({"name": name, "labels": {"name": name}});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status}))
            .unwrap()
    }

    fn pod(controller: &str, claims: &[&str], mut spec: Value) -> Pod {
        let volume = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        spec["volumes"] = claims.iter().map(volume).collect();
        let metadata = json!({"namespace": "shop", "ownerReferences": [{"uid": controller, "controller": true}]});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
    }

    #[test]
    fn volume_goes_where_its_pods_can_run() {
        let nodes = vec![
            node("cordoned", json!({"unschedulable": true})),
            node("tainted", json!({"taints": [{"key": "gpu", "effect": "NoSchedule"}]})),
            node("a", json!({})),
            node("b", json!({})),
        ];
        let pods = vec![
            pod("db", &[], json!({"nodeName": "a"})),
            pod("db", &["data", "log"], json!({})),
            pod("web", &["files"], json!({})),
            pod("picky", &["picky"], json!({"nodeSelector": {"name": "tainted"}})),
        ];
        let mut placement = Placement { nodes, pods, ..Placement::default() };
        let chosen = ["data", "log", "files", "picky"]
            .map(|name| placement.choose(&format!("shop/{name}").parse().unwrap()));
        assert_eq!(
            chosen.each_ref().map(Option::as_deref),
            [Some("b"), Some("b"), Some("a"), None]
        );
    }
}
