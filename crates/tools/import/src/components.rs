//! Recognizes the old cluster's own components: those of Kubernetes, kubeadm, minikube, kind and
//! k3s. Kontiki has its own, so they are not imported.

use std::collections::BTreeSet;

use crate::object::{CRD, NAMESPACE, Object, SERVICE};

/// The namespaces of every cluster. Users install Helm releases there too.
pub const SYSTEM_NAMESPACES: [&str; 3] = ["kube-system", "kube-public", "kube-node-lease"];
/// The namespaces of kind's provisioner and of the usual pod networks of kubeadm clusters.
const COMPONENT_NAMESPACES: [&str; 5] =
    ["local-path-storage", "kube-flannel", "calico-system", "calico-apiserver", "tigera-operator"];
const COMPONENT_LABELS: [&str; 4] = [
    "addonmanager.kubernetes.io/mode",
    "kube-aggregator.kubernetes.io/automanaged",
    "kubernetes.io/bootstrapping",
    "kubernetes.io/minikube-addons",
];
/// The manifests that k3s ships. Objects from a user's own files in `server/manifests` have the
/// same annotations, but with another manifest name, so they are imported.
const K3S_MANIFESTS: [&str; 15] = [
    "aggregated-metrics-reader",
    "auth-delegator",
    "auth-reader",
    "ccm",
    "coredns",
    "gateway-api-crd",
    "local-storage",
    "metrics-apiservice",
    "metrics-server-deployment",
    "metrics-server-service",
    "resource-reader",
    "rolebindings",
    "runtimes",
    "snapshot-controller",
    "traefik",
];
/// The Helm releases in `kube-system` that are part of the cluster.
const COMPONENT_RELEASES: [&str; 6] =
    ["cilium", "coredns", "gateway-api-crd", "metrics-server", "traefik", "traefik-crd"];
const COMPONENT_GROUPS: [&str; 5] =
    ["helm.cattle.io", "k3s.cattle.io", "cilium.io", "crd.projectcalico.org", "operator.tigera.io"];
/// The beginnings of the names of cluster-scoped components that have no label.
const COMPONENT_PREFIXES: [&str; 12] = [
    "calico-",
    "flannel",
    "helm-kube-system-",
    "k3s-",
    "kindnet",
    "kube-apiserver-kubelet-admin",
    "kubeadm:",
    "local-path-provisioner-",
    "minikube-",
    "system-",
    "system:",
    "tigera-",
];

/// The namespaces that are only imported if the user names them.
pub fn namespaces(objects: &[Object]) -> BTreeSet<&str> {
    let mut found = BTreeSet::from_iter(SYSTEM_NAMESPACES.into_iter().chain(COMPONENT_NAMESPACES));
    for object in objects {
        if object.kind() == NAMESPACE && is_component(object) {
            found.insert(object.key.name.as_str());
        } else if is_minikube_ingress_controller(object) {
            found.insert(object.key.namespace.as_str());
        }
    }
    found
}

/// minikube's add-on `ingress` differs from a user's ingress-nginx only in a label of its pods.
fn is_minikube_ingress_controller(object: &Object) -> bool {
    object.key.namespace == "ingress-nginx"
        && object.spec()["template"]["metadata"]["labels"]["gcp-auth-skip-secret"].is_string()
}

pub fn is_component(object: &Object) -> bool {
    if let Some((namespace, release)) = object.helm_release() {
        return namespace == "kube-system" && COMPONENT_RELEASES.contains(&release);
    }
    let name = object.key.name.as_str();
    let is_known = match object.kind() {
        NAMESPACE => SYSTEM_NAMESPACES.contains(&name),
        CRD => object.defined_kind().is_some_and(|(group, _)| COMPONENT_GROUPS.contains(&group)),
        SERVICE | ("", "Endpoints") | ("discovery.k8s.io", "EndpointSlice") => {
            object.key.namespace == "default" && name == "kubernetes"
        }
        _ if object.resource.is_namespaced => false,
        (group, _) if object.is_custom() => COMPONENT_GROUPS.contains(&group),
        _ => COMPONENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
    };
    is_known || SYSTEM_NAMESPACES.contains(&object.key.namespace.as_str()) || is_marked(object)
}

/// Whether a label or an annotation marks the object as part of the cluster.
pub fn is_marked(object: &Object) -> bool {
    let is_of_k3s = object.annotation("objectset.rio.cattle.io/owner-namespace")
        == Some("kube-system")
        && object
            .annotation("objectset.rio.cattle.io/owner-name")
            .is_some_and(|it| K3S_MANIFESTS.contains(&it));
    is_of_k3s
        || COMPONENT_LABELS.iter().any(|label| object.label(label).is_some())
        || object.annotation("apf.kubernetes.io/autoupdate-spec").is_some()
}

/// Whether a workload in a system namespace of the old cluster does a job that is built into
/// Kontiki.
pub fn is_built_in(workload: &str) -> bool {
    const PREFIXES: [&str; 20] = [
        "calico-",
        "cilium",
        "coredns",
        "csi-node-driver",
        "dashboard-metrics-scraper",
        "etcd-",
        "helm-install-",
        "ingress-nginx-",
        "kindnet",
        "kube-apiserver-",
        "kube-controller-manager-",
        "kube-flannel",
        "kube-proxy",
        "kube-scheduler-",
        "local-path-provisioner",
        "metrics-server",
        "storage-provisioner",
        "svclb-",
        "tigera-operator",
        "traefik",
    ];
    PREFIXES.iter().any(|prefix| workload.starts_with(prefix))
}

/// Whether a provisioner creates directories on a node, as Kontiki's own does.
pub fn is_local_provisioner(name: &str) -> bool {
    matches!(
        name,
        "docker.io/hostpath"
            | "hostpath.csi.k8s.io"
            | "k8s.io/minikube-hostpath"
            | "microk8s.io/hostpath"
            | "rancher.io/local-path"
    )
}
