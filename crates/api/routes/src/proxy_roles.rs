//! The pods that the proxy poses as towards NetworkPolicies: its own, and those of the controllers
//! whose classes it serves.

use std::collections::BTreeMap;

const SYSTEM: &str = "kube-system";
const NAME: &str = "app.kubernetes.io/name";
const INSTANCE: &str = "app.kubernetes.io/instance";
const COMPONENT: &str = "app.kubernetes.io/component";

/// A pod that the proxy poses as.
pub struct Role {
    /// The class that the proxy must be serving.
    pub class: Option<&'static str>,
    pub namespace: &'static str,
    labels: &'static [(&'static str, &'static str)],
}

/// The controllers' pods are those of their Helm charts. k3s installs Traefik in `kube-system`.
pub static ROLES: [Role; 4] = [
    Role { class: None, namespace: SYSTEM, labels: &[(NAME, "kontiki-proxy")] },
    Role {
        class: Some("nginx"),
        namespace: "ingress-nginx",
        labels: &[(NAME, "ingress-nginx"), (INSTANCE, "ingress-nginx"), (COMPONENT, "controller")],
    },
    Role {
        class: Some("traefik"),
        namespace: "traefik",
        labels: &[(NAME, "traefik"), (INSTANCE, "traefik-traefik")],
    },
    Role {
        class: Some("traefik"),
        namespace: SYSTEM,
        labels: &[(NAME, "traefik"), (INSTANCE, "traefik-kube-system")],
    },
];

impl Role {
    pub fn labels(&self) -> BTreeMap<String, String> {
        self.labels.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    /// The labels that this role's namespace is assumed to have, even if the namespace does not
    /// exist. For an ingress controller, these include the labels that its manifests or its users
    /// usually add.
    pub fn namespace_labels(&self) -> BTreeMap<String, String> {
        let usual: &[&str] = if self.namespace == SYSTEM { &[] } else { &["name", NAME, INSTANCE] };
        let keys = usual.iter().chain(&["kubernetes.io/metadata.name"]);
        keys.map(|&key| (key.to_owned(), self.namespace.to_owned())).collect()
    }
}
