//! The node authorizer: a node can read the objects that its pods refer to, and can write the
//! objects in which it reports status.
//!
//! Upstream keeps a graph. Here the pods of a node come from the store's index and are scanned for
//! each request; the references of a pod are extracted once per revision. `node_restriction`
//! decides which fields a node may write.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{self, ResourceId};
use kontiki_policy::rbac::RequestAttributes;
use kontiki_state::{Object, Snapshot};
use serde_json::Value;

use super::{AllowReason, Attributes, Decision};
use crate::request::User;

/// The group of all nodes.
pub(crate) const NODES: &str = "system:nodes";
const PREFIX: &str = "system:node:";
pub(super) const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The annotation of mirror pods, which represent a node's static pods in the API.
pub(crate) const MIRROR: &str = "kubernetes.io/config.mirror";

const ALLOW: Decision = Decision::Allow(AllowReason::Implicit);

/// Static rules, which do not depend on the object: group, resource and verbs.
const RULES: &[(&str, &str, &[&str])] = &[
    ("", "services", READ),
    ("", "events", &["create", "patch", "update"]),
    ("events.k8s.io", "events", &["create", "patch", "update"]),
    ("", "endpoints", &["get"]),
    ("authentication.k8s.io", "tokenreviews", &["create"]),
    ("authorization.k8s.io", "subjectaccessreviews", &["create"]),
    ("authorization.k8s.io", "localsubjectaccessreviews", &["create"]),
    ("certificates.k8s.io", "certificatesigningrequests", &["create", "get", "list", "watch"]),
    ("certificates.k8s.io", "clustertrustbundles", READ),
    ("storage.k8s.io", "csidrivers", READ),
    ("node.k8s.io", "runtimeclasses", READ),
];
const READ: &[&str] = &["get", "list", "watch"];

/// The name of the node that a user represents, if any.
pub(crate) fn node_of(user: &User) -> Option<&str> {
    let name = user.name.strip_prefix(PREFIX)?;
    user.is_in(NODES).then_some(name)
}

pub(super) fn decide(snapshot: &Snapshot, node: &str, attributes: &Attributes<'_>) -> Decision {
    if node.is_empty() {
        return no_opinion(format!("unknown node for user {:?}", attributes.user.name));
    }
    let request =
        NodeAttributes { snapshot, node, namespace: attributes.namespace, ask: attributes.ask };
    let RequestAttributes { group, resource, subresource, path, .. } = attributes.ask;
    if path.is_some() {
        return no_opinion("");
    }
    match (group, resource) {
        ("", "secrets" | "configmaps") => request.read_referenced(),
        ("", "persistentvolumeclaims") if subresource == "status" => request.update_status(),
        ("", "persistentvolumeclaims" | "persistentvolumes") => request.get(),
        ("storage.k8s.io", "volumeattachments") | ("resource.k8s.io", "resourceclaims") => {
            request.get()
        }
        ("resource.k8s.io", "resourceslices") => request.resource_slices(attributes.node_name),
        ("", "serviceaccounts") => request.service_account(),
        ("coordination.k8s.io", "leases") => request.lease(),
        ("storage.k8s.io", "csinodes") => request.csi_node(),
        ("certificates.k8s.io", "podcertificaterequests") => {
            request.pod_certificate(attributes.node_name)
        }
        ("", "nodes") => request.node_object(),
        ("", "pods") => request.pod(attributes.node_name),
        _ => request.by_static_rule(),
    }
}

fn no_opinion(message: impl Into<String>) -> Decision {
    Decision::NoOpinion(message.into())
}

/// A request of a node.
struct NodeAttributes<'a> {
    snapshot: &'a Snapshot,
    node: &'a str,
    namespace: &'a str,
    ask: RequestAttributes<'a>,
}

impl NodeAttributes<'_> {
    fn by_static_rule(&self) -> Decision {
        let RequestAttributes { verb, group, resource, subresource, .. } = self.ask;
        let allows = |rule: &(&str, &str, &[&str])| {
            (rule.0, rule.1) == (group, resource)
                && subresource.is_empty()
                && rule.2.contains(&verb)
        };
        if RULES.iter().any(allows) { ALLOW } else { no_opinion("") }
    }

    fn read_referenced(&self) -> Decision {
        if !READ.contains(&self.ask.verb) {
            no_opinion("can only read resources of this type")
        } else if !self.ask.subresource.is_empty() {
            no_opinion("cannot read subresource")
        } else if self.namespace.is_empty() {
            no_opinion("can only read namespaced object of this type")
        } else {
            self.related()
        }
    }

    fn get(&self) -> Decision {
        if self.ask.verb != "get" {
            no_opinion("can only get individual resources of this type")
        } else if !self.ask.subresource.is_empty() {
            no_opinion("cannot get subresource")
        } else {
            self.related()
        }
    }

    fn update_status(&self) -> Decision {
        if !matches!(self.ask.verb, "update" | "patch") {
            return no_opinion("can only get/update/patch this type");
        }
        self.related()
    }

    fn service_account(&self) -> Decision {
        match (self.ask.verb, self.ask.subresource) {
            ("get", "") => self.related(),
            ("create", _) if self.ask.name.is_empty() => {
                no_opinion("can only create tokens for individual service accounts")
            }
            ("create", "token") => self.related(),
            ("create", _) => no_opinion("can only create token subresource of serviceaccount"),
            _ => no_opinion("can only create tokens for individual service accounts"),
        }
    }

    /// The URL of a create has no name, so `node_restriction` checks it.
    fn lease(&self) -> Decision {
        let verbs = ["get", "create", "update", "patch", "delete"];
        if !verbs.contains(&self.ask.verb) {
            no_opinion("can only get, create, update, patch, or delete a node lease")
        } else if self.namespace != LEASE_NAMESPACE {
            no_opinion(format!(
                "can only access leases in the {LEASE_NAMESPACE:?} system namespace"
            ))
        } else if self.ask.verb != "create" && self.ask.name != self.node {
            no_opinion("can only access node lease with the same name as the requesting node")
        } else {
            ALLOW
        }
    }

    fn csi_node(&self) -> Decision {
        let verbs = ["get", "create", "update", "patch", "delete"];
        if !verbs.contains(&self.ask.verb) {
            no_opinion("can only get, create, update, patch, or delete a CSINode")
        } else if !self.ask.subresource.is_empty() {
            no_opinion("cannot authorize CSINode subresources")
        } else if self.ask.verb != "create" && self.ask.name != self.node {
            no_opinion("can only access CSINode with the same name as the requesting node")
        } else {
            ALLOW
        }
    }

    /// A kubelet deletes the slices of the drivers that have left its node.
    fn resource_slices(&self, selected_node: Option<&str>) -> Decision {
        match self.ask.verb {
            "list" | "watch" | "deletecollection" if selected_node == Some(self.node) => ALLOW,
            _ => no_opinion(
                "can only list/watch/deletecollection resourceslices with spec.nodeName field selector",
            ),
        }
    }

    fn node_object(&self) -> Decision {
        let node = self.node;
        let name = self.ask.name;
        match (self.ask.subresource, self.ask.verb) {
            ("", "create" | "update" | "patch") | ("status", "update" | "patch") => ALLOW,
            ("", "get" | "list" | "watch") if name == node => ALLOW,
            ("", "get" | "list" | "watch") if name.is_empty() => {
                no_opinion(format!("node '{node}' cannot read all nodes, only its own Node object"))
            }
            ("", "get" | "list" | "watch") => {
                no_opinion(format!("node '{node}' cannot read '{name}', only its own Node object"))
            }
            _ => no_opinion(""),
        }
    }

    fn pod(&self, selected_node: Option<&str>) -> Decision {
        match (self.ask.subresource, self.ask.verb) {
            ("", "get") => self.related(),
            ("", "list" | "watch") if selected_node == Some(self.node) => ALLOW,
            ("", "list" | "watch") if !self.ask.name.is_empty() => self.related(),
            ("", "list" | "watch") => {
                no_opinion("can only list/watch pods with spec.nodeName field selector")
            }
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
                ALLOW
            }
            _ => no_opinion(""),
        }
    }

    /// `node_restriction` checks the pod that a new request is for.
    fn pod_certificate(&self, selected_node: Option<&str>) -> Decision {
        let stored =
            self.snapshot.find(resources::POD_CERTIFICATE_REQUESTS, self.namespace, self.ask.name);
        let is_own = stored.is_some_and(|it| it.header.field("spec.nodeName") == Some(self.node));
        match (self.ask.subresource, self.ask.verb) {
            ("", "create") => ALLOW,
            ("", "get") if is_own => ALLOW,
            ("", "list" | "watch") if selected_node == Some(self.node) => ALLOW,
            _ => no_opinion("can only create podcertificaterequests, and read those of this node"),
        }
    }

    /// Allows the request if a pod of this node refers to the object.
    fn related(&self) -> Decision {
        let RequestAttributes { group, resource, name, .. } = self.ask;
        if name.is_empty() {
            return no_opinion("No Object name found");
        }
        let is_related = match resource {
            "pods" => self.pods().any(|pod| self.is_in_namespace(&pod) && *pod.key.name == *name),
            "persistentvolumes" => self.mounts_volume(name),
            "volumeattachments" => self.attaches(name),
            _ => {
                let id = ResourceId::from_parts(group, resource);
                self.pods().any(|pod| {
                    self.is_in_namespace(&pod) && PodReferences::cached(&pod).has(&id, name)
                }) || (resource == "secrets" && self.volume_secret(name))
            }
        };
        if is_related {
            return ALLOW;
        }
        no_opinion(format!("no relationship found between node '{}' and this object", self.node))
    }

    fn pods(&self) -> impl Iterator<Item = Arc<Object>> {
        self.snapshot.by_field(resources::PODS, "spec.nodeName", self.node).into_iter()
    }

    fn is_in_namespace(&self, pod: &Object) -> bool {
        *pod.key.namespace == *self.namespace
    }

    /// Volumes that claims of the node's pods are bound to.
    fn volumes(&self) -> impl Iterator<Item = Value> {
        let claims = self.pods().flat_map(|pod| {
            let references = PodReferences::cached(&pod);
            let claims: Vec<String> =
                references.names(resources::PERSISTENT_VOLUME_CLAIMS).map(str::to_owned).collect();
            claims.into_iter().map(move |claim| (Arc::clone(&pod.key.namespace), claim))
        });
        claims.filter_map(|(namespace, claim)| {
            let claim = self
                .snapshot
                .find(resources::PERSISTENT_VOLUME_CLAIMS, &namespace, &claim)?
                .value();
            let volume = claim["spec"]["volumeName"].as_str()?;
            let volume = self.snapshot.find(resources::PERSISTENT_VOLUMES, "", volume)?.value();
            // A claim must not give access to a volume that is bound to another claim.
            let bound = &volume["spec"]["claimRef"];
            let is_bound =
                bound["name"] == claim["metadata"]["name"] && bound["namespace"] == *namespace;
            is_bound.then_some(volume)
        })
    }

    fn mounts_volume(&self, name: &str) -> bool {
        self.volumes().any(|volume| Meta::new(&volume).name() == name)
    }

    /// Secrets that the volume driver needs on the node.
    fn volume_secret(&self, name: &str) -> bool {
        let refers = |reference: &Value| {
            reference["name"] == *name && reference["namespace"] == *self.namespace
        };
        let fields = [
            "nodePublishSecretRef",
            "nodeStageSecretRef",
            "nodeExpandSecretRef",
            "controllerPublishSecretRef",
        ];
        self.volumes().any(|volume| {
            let driver = &volume["spec"]["csi"];
            fields.iter().any(|field| refers(&driver[*field]))
        })
    }

    fn attaches(&self, name: &str) -> bool {
        let attachment = self.snapshot.find(resources::VOLUME_ATTACHMENTS, "", name);
        attachment.is_some_and(|found| found.value()["spec"]["nodeName"] == *self.node)
    }
}

/// The objects in its namespace that a pod refers to, as (resource, name).
pub(crate) struct PodReferences(BTreeSet<(&'static ResourceId, String)>);

impl PodReferences {
    /// Cached per revision of the pod. Empty for a mirror pod, because the node creates those
    /// itself.
    pub(crate) fn cached(pod: &Object) -> Arc<Self> {
        let find = |pod: &Object| {
            let value = pod.value();
            let is_mirror = Meta::new(&value).annotation(MIRROR).is_some();
            let mut references = Self::find(&value);
            if is_mirror {
                references.0.clear();
            } else if references.names(resources::SERVICE_ACCOUNTS).next().is_none() {
                references.0.insert((resources::SERVICE_ACCOUNTS, "default".to_owned()));
            }
            Ok::<_, Infallible>(references)
        };
        let Ok(references) = pod.project(find);
        references
    }

    /// Extracts the references of a pod, without caching.
    pub(crate) fn find(pod: &Value) -> Self {
        let mut references = Self(BTreeSet::new());
        let spec = &pod["spec"];
        references.add(resources::SERVICE_ACCOUNTS, &spec["serviceAccountName"]);
        for secret in items(&spec["imagePullSecrets"]) {
            references.add(resources::SECRETS, &secret["name"]);
        }
        let status = &pod["status"];
        for claim in items(&spec["resourceClaims"])
            .iter()
            .chain(items(&status["resourceClaimStatuses"]))
            .chain([&status["extendedResourceClaimStatus"]])
        {
            references.add(resources::RESOURCE_CLAIMS, &claim["resourceClaimName"]);
        }
        items(&spec["volumes"]).iter().for_each(|volume| references.volume(volume, pod));
        for list in ["initContainers", "containers", "ephemeralContainers"] {
            items(&spec[list]).iter().for_each(|container| references.container(container));
        }
        references
    }

    fn volume(&mut self, volume: &Value, pod: &Value) {
        self.add(resources::CONFIG_MAPS, &volume["configMap"]["name"]);
        self.add(resources::SECRETS, &volume["secret"]["secretName"]);
        self.add(
            resources::PERSISTENT_VOLUME_CLAIMS,
            &volume["persistentVolumeClaim"]["claimName"],
        );
        for source in items(&volume["projected"]["sources"]) {
            self.add(resources::CONFIG_MAPS, &source["configMap"]["name"]);
            self.add(resources::SECRETS, &source["secret"]["name"]);
        }
        // Volume sources from before CSI contain the names of their secrets.
        for driver in ["cephfs", "rbd", "flexVolume", "iscsi", "scaleIO", "storageos"] {
            self.add(resources::SECRETS, &volume[driver]["secretRef"]["name"]);
        }
        self.add(resources::SECRETS, &volume["csi"]["nodePublishSecretRef"]["name"]);
        self.add(resources::SECRETS, &volume["azureFile"]["secretName"]);
        if volume["ephemeral"].is_object() {
            let claim = format!("{}-{}", Meta::new(pod).name(), text(&volume["name"]));
            self.0.insert((resources::PERSISTENT_VOLUME_CLAIMS, claim));
        }
    }

    fn container(&mut self, container: &Value) {
        for variable in items(&container["env"]) {
            let from = &variable["valueFrom"];
            self.add(resources::CONFIG_MAPS, &from["configMapKeyRef"]["name"]);
            self.add(resources::SECRETS, &from["secretKeyRef"]["name"]);
        }
        for from in items(&container["envFrom"]) {
            self.add(resources::CONFIG_MAPS, &from["configMapRef"]["name"]);
            self.add(resources::SECRETS, &from["secretRef"]["name"]);
        }
    }

    fn add(&mut self, resource: &'static ResourceId, name: &Value) {
        if let Some(name) = name.as_str().filter(|name| !name.is_empty()) {
            self.0.insert((resource, name.to_owned()));
        }
    }

    fn has(&self, resource: &ResourceId, name: &str) -> bool {
        self.names(resource).any(|other| other == name)
    }

    /// The names of the referenced objects of one resource.
    pub(crate) fn names(&self, resource: &ResourceId) -> impl Iterator<Item = &str> {
        let of_resource = self.0.iter().filter(move |(other, _)| *other == resource);
        of_resource.map(|(_, name)| name.as_str())
    }
}
