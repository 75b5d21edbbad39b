//! Decides which rules of a NetworkPolicy admit the Ingress proxy. The proxy is no pod, so peers
//! are matched against pods that it poses as: its own, and those of the controllers whose classes
//! it serves.
//!
//! Nodes know each other's addresses, so a policy only says which rules admit the proxy, and does
//! not change when nodes come and go.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{IngressClass, NetworkPolicyPeer, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{INGRESS_CLASSES, NAMESPACES};
use kontiki_routes::ingress::CONTROLLER;
use kontiki_routes::proxy_roles::{ROLES, Role};
use kontiki_state::Snapshot;

type Labels = BTreeMap<String, String>;

#[derive(PartialEq)]
struct VirtualPod {
    namespace: &'static str,
    namespace_labels: Labels,
    labels: Labels,
}

/// The pods that the proxy poses as at one revision.
#[derive(Default, PartialEq)]
pub(super) struct Proxy(Vec<VirtualPod>);

impl Proxy {
    pub(super) fn new(snapshot: &Snapshot) -> Self {
        if kontiki_queries::cluster_settings(snapshot).disabled.ingress {
            return Self::default();
        }
        let is_active = |role: &&Role| role.class.is_none_or(|class| is_served(snapshot, class));
        let pod = |role: &Role| VirtualPod {
            namespace: role.namespace,
            namespace_labels: namespace_labels(snapshot, role),
            labels: role.labels(),
        };
        Self(ROLES.iter().filter(is_active).map(pod).collect())
    }

    /// The indexes of the ingress rules that have the proxy among their peers.
    pub(super) fn admitting_rules(&self, namespace: &str, spec: &NetworkPolicySpec) -> Vec<usize> {
        let selects = |peer| self.0.iter().any(|pod| pod.is_selected(peer, namespace));
        let rules = spec.ingress.iter().flatten().enumerate();
        rules.filter(|(_, rule)| rule.from.iter().flatten().any(selects)).map(|it| it.0).collect()
    }
}

impl VirtualPod {
    fn is_selected(&self, peer: &NetworkPolicyPeer, policy_namespace: &str) -> bool {
        let matches = |selector: &meta::LabelSelector, labels: &Labels| {
            LabelSelector::from_object(selector).is_ok_and(|it| it.matches(labels))
        };
        let is_in_scope = match &peer.namespace_selector {
            Some(selector) => matches(selector, &self.namespace_labels),
            None => policy_namespace == self.namespace,
        };
        peer.ip_block.is_none()
            && is_in_scope
            && peer.pod_selector.as_ref().is_none_or(|it| matches(it, &self.labels))
    }
}

/// Whether no other controller has an IngressClass with this name.
fn is_served(snapshot: &Snapshot, class: &str) -> bool {
    snapshot.find(INGRESS_CLASSES, "", class).is_none_or(|object| {
        object.typed::<IngressClass>().is_ok_and(|class| {
            class.spec.as_ref().and_then(|it| it.controller.as_deref()) == Some(CONTROLLER)
        })
    })
}

/// The labels of a role's namespace, which need not exist.
fn namespace_labels(snapshot: &Snapshot, role: &Role) -> Labels {
    let mut labels = role.namespace_labels();
    if let Some(namespace) = snapshot.find(NAMESPACES, "", role.namespace) {
        let actual = namespace.header.labels.iter();
        labels.extend(actual.map(|(key, value)| (key.to_string(), value.to_string())));
    }
    labels
}
