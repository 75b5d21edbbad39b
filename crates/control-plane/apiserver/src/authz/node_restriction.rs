//! `NodeRestriction` (upstream `plugin/pkg/admission/noderestriction`): a node can only write its
//! own Node and pods, and no fields by which it would attract other pods or gain rights.

use std::collections::BTreeSet;

use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_policy::node_restriction::{PROTECTED_POD_STATUS_FIELDS, may_set_label};
use serde_json::Value;

use super::content::Operation;
use super::node::{LEASE_NAMESPACE, MIRROR, PodReferences, node_of};
use super::{forbidden_target, pod_certificates};
use crate::request::{Context, Target};
use crate::server::ApiServer;

/// A node's write.
struct NodeWrite<'a> {
    server: &'a ApiServer,
    target: &'a Target,
    node: &'a str,
    operation: Operation<'a>,
}

/// Rejects writes that a node may not make. Other users always pass.
pub(super) fn check(
    server: &ApiServer,
    context: &Context,
    target: &Target,
    operation: Operation<'_>,
) -> Result<(), Status> {
    let Some(node) = node_of(&context.user) else {
        return Ok(());
    };
    let write = NodeWrite { server, target, node, operation };
    let subresource = target.subresource.map_or("", kontiki_scheme::kind::Subresource::name);
    match (target.kind.group(), target.kind.plural(), subresource) {
        ("", "pods", "") => write.pod(),
        ("", "pods", "status") => write.pod_status(),
        ("", "pods", "eviction") => write.eviction(),
        ("", "pods", other) => write.deny(format!(
            "unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"
        )),
        ("", "nodes", _) => write.node(),
        ("", "persistentvolumeclaims", "status") => write.claim_status(),
        ("", "persistentvolumeclaims", _) => write.deny("may only update PVC status"),
        ("", "serviceaccounts", "token") => write.token(),
        ("coordination.k8s.io", "leases", _) => write.lease(),
        ("certificates.k8s.io", "podcertificaterequests", _) => {
            let snapshot = server.store().snapshot();
            pod_certificates::check(&snapshot, node, &target.namespace, operation)
                .or_else(|refusal| write.deny(refusal.to_string()))
        }
        ("storage.k8s.io", "csinodes", _) => {
            write.own_name("can only access CSINode with the same name as the requesting node")
        }
        _ => Ok(()),
    }
}

impl NodeWrite<'_> {
    fn deny(&self, message: impl AsRef<str>) -> Result<(), Status> {
        Err(forbidden_target(self.target, message.as_ref()))
    }

    /// The name of the object, which creates only have in their body.
    fn name(&self) -> &str {
        match self.operation {
            Operation::Create(new) if self.target.name.is_empty() => Meta::new(new).name(),
            _ => &self.target.name,
        }
    }

    fn own_name(&self, message: &str) -> Result<(), Status> {
        if self.name() == self.node {
            return Ok(());
        }
        self.deny(message)
    }

    fn lease(&self) -> Result<(), Status> {
        if self.target.namespace != LEASE_NAMESPACE {
            return self.deny(format!(
                "can only access leases in the {LEASE_NAMESPACE:?} system namespace"
            ));
        }
        self.own_name("can only access node lease with the same name as the requesting node")
    }

    fn pod(&self) -> Result<(), Status> {
        let node = self.node;
        match self.operation {
            Operation::Create(pod) => self.mirror_pod(pod),
            Operation::Delete(pod) if is_bound_to(pod, node) => Ok(()),
            Operation::Delete(_) => self.deny(format!(
                "node {node:?} can only delete pods with spec.nodeName set to itself"
            )),
            Operation::Update(..) => self.deny(format!(
                "unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods"
            )),
        }
    }

    /// Checks a mirror pod, which represents a static pod of the node. It must not refer to
    /// objects, because the node would gain access to them.
    fn mirror_pod(&self, pod: &Value) -> Result<(), Status> {
        let node = self.node;
        if Meta::new(pod).annotation(MIRROR).is_none() {
            return self.deny(format!(
                "pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"
            ));
        }
        if !is_bound_to(pod, node) {
            return self.deny(format!(
                "node {node:?} can only create pods with spec.nodeName set to itself"
            ));
        }
        self.owned_by_node(pod)?;
        let references = PodReferences::find(pod);
        for (resource, what) in [
            (resources::SERVICE_ACCOUNTS, "a service account"),
            (resources::SECRETS, "secrets"),
            (resources::CONFIG_MAPS, "configmaps"),
            (resources::PERSISTENT_VOLUME_CLAIMS, "persistentvolumeclaims"),
        ] {
            if references.names(resource).next().is_some() {
                let message = format!("node {node:?} can not create pods that reference {what}");
                return self.deny(message);
            }
        }
        if !pod["spec"]["resourceClaims"][0].is_null() {
            return self
                .deny(format!("node {node:?} can not create pods that reference resourceclaims"));
        }
        let volumes = items(&pod["spec"]["volumes"]);
        let mut sources = volumes.iter().flat_map(|volume| items(&volume["projected"]["sources"]));
        if sources.any(|source| source["clusterTrustBundle"].is_object()) {
            return self.deny(format!(
                "node {node:?} can not create pods that reference clustertrustbundles"
            ));
        }
        Ok(())
    }

    fn owned_by_node(&self, pod: &Value) -> Result<(), Status> {
        let node = self.node;
        let owner = match Meta::new(pod).owners() {
            [owner] => owner,
            [] => {
                return self.deny(format!(
                    "node {node:?} can only create pods with an owner reference set to itself"
                ));
            }
            _ => {
                return self.deny(format!(
                    "node {node:?} can only create pods with a single owner reference set to itself"
                ));
            }
        };
        let is = |field: &str, value: &str| owner[field] == *value;
        if !(is("apiVersion", "v1") && is("kind", "Node") && is("name", node)) {
            return self.deny(format!(
                "node {node:?} can only create pods with an owner reference set to itself"
            ));
        }
        if owner["controller"] != true {
            return self.deny(format!(
                "node {node:?} can only create pods with a controller owner reference set to itself"
            ));
        }
        if owner["blockOwnerDeletion"] == true {
            return self.deny(format!(
                "node {node:?} must not set blockOwnerDeletion on an owner reference"
            ));
        }
        let snapshot = self.server.store().snapshot();
        let stored = snapshot
            .find(resources::NODES, "", node)
            .ok_or_else(|| Status::not_found("", "nodes", node))?;
        let uid = owner["uid"].as_str().unwrap_or_default();
        if *stored.header.uid == *uid {
            return Ok(());
        }
        self.deny(format!("node {node} UID mismatch: expected {uid} got {}", stored.header.uid))
    }

    fn pod_status(&self) -> Result<(), Status> {
        let node = self.node;
        let Operation::Update(old, new) = self.operation else {
            return self.deny("unexpected operation");
        };
        if !is_bound_to(old, node) {
            return self.deny(format!(
                "node {node:?} can only update pod status for pods with spec.nodeName set to itself"
            ));
        }
        if labels(old) != labels(new) {
            return self.deny(format!("node {node:?} cannot update labels through pod status"));
        }
        let is_changed = |field: &&str| old["status"][field] != new["status"][field];
        if PROTECTED_POD_STATUS_FIELDS.iter().any(is_changed) {
            return self.deny(format!("node {node:?} cannot update resource claim statues"));
        }
        Ok(())
    }

    fn eviction(&self) -> Result<(), Status> {
        let snapshot = self.server.store().snapshot();
        let Target { namespace, name, .. } = self.target;
        let pod = snapshot
            .find(resources::PODS, namespace, name)
            .ok_or_else(|| Status::not_found("", "pods", name))?;
        if is_bound_to(&pod.value(), self.node) {
            return Ok(());
        }
        self.deny(format!(
            "node {} can only evict pods with spec.nodeName set to itself",
            self.node
        ))
    }

    fn node(&self) -> Result<(), Status> {
        let node = self.node;
        let name = self.name();
        if name != node {
            return self.deny(format!("node {node:?} is not allowed to modify node {name:?}"));
        }
        match self.operation {
            Operation::Create(new) => self.new_node(new),
            Operation::Update(old, new) => self.changed_node(old, new),
            Operation::Delete(_) => Ok(()),
        }
    }

    fn new_node(&self, new: &Value) -> Result<(), Status> {
        let node = self.node;
        if !Meta::new(new).owners().is_empty() {
            return self.deny(format!("node {node:?} is not allowed to set ownerReferences"));
        }
        if !new["spec"]["configSource"].is_null() {
            return self.deny(format!(
                "node {node:?} is not allowed to create pods with a non-nil configSource"
            ));
        }
        let set = labels(new).into_iter().map(|(key, _)| key);
        match forbidden_labels(set.collect()).as_slice() {
            [] => Ok(()),
            labels => self.deny(format!(
                "node {node:?} is not allowed to set the following labels: {}",
                labels.join(", ")
            )),
        }
    }

    fn changed_node(&self, old: &Value, new: &Value) -> Result<(), Status> {
        let node = self.node;
        if items(&old["spec"]["taints"]) != items(&new["spec"]["taints"]) {
            return self.deny(format!("node {node:?} is not allowed to modify taints"));
        }
        if Meta::new(old).owners() != Meta::new(new).owners() {
            return self.deny(format!("node {node:?} is not allowed to modify ownerReferences"));
        }
        // A node may read what its objects refer to, so it must not add references itself.
        let source = |value: &Value| value["spec"]["configSource"].clone();
        if !source(new).is_null() && source(old) != source(new) {
            return self.deny(format!(
                "node {node:?} is not allowed to update configSource to a new non-nil configSource"
            ));
        }
        let old = labels(old);
        let new = labels(new);
        let changed = old.symmetric_difference(&new).map(|(key, _)| *key);
        match forbidden_labels(changed.collect()).as_slice() {
            [] => Ok(()),
            labels => self.deny(format!("is not allowed to modify labels: {}", labels.join(", "))),
        }
    }

    fn claim_status(&self) -> Result<(), Status> {
        let Operation::Update(old, new) = self.operation else {
            return self.deny("unexpected operation");
        };
        let without_writable_fields = |claim: &Value| {
            let mut claim = claim.clone();
            for (part, fields) in [
                ("metadata", &["resourceVersion", "managedFields"][..]),
                (
                    "status",
                    &["capacity", "conditions", "allocatedResourceStatuses", "allocatedResources"],
                ),
            ] {
                if let Some(part) = claim.get_mut(part).and_then(Value::as_object_mut) {
                    fields.iter().for_each(|field| drop(part.remove(*field)));
                }
            }
            claim
        };
        if without_writable_fields(old) == without_writable_fields(new) {
            return Ok(());
        }
        self.deny(format!(
            "node {:?} is not allowed to update fields other than status.capacity and status.conditions",
            self.node
        ))
    }

    /// A node may only request tokens that are bound to a pod on it.
    fn token(&self) -> Result<(), Status> {
        let Operation::Create(request) = self.operation else {
            return Ok(());
        };
        let bound = &request["spec"]["boundObjectRef"];
        let text = |field: &str| bound[field].as_str().unwrap_or_default();
        let name = text("name");
        let uid = text("uid");
        if text("apiVersion") != "v1" || text("kind") != "Pod" || name.is_empty() {
            return self.deny("node requested token not bound to a pod");
        }
        if uid.is_empty() {
            return self.deny("node requested token with a pod binding without a uid");
        }
        let snapshot = self.server.store().snapshot();
        let pod = snapshot
            .find(resources::PODS, &self.target.namespace, name)
            .ok_or_else(|| Status::not_found("", "pods", name))?;
        if *pod.header.uid != *uid {
            return self.deny(format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might \
                 have been deleted and then recreated"
            ));
        }
        if is_bound_to(&pod.value(), self.node) {
            return Ok(());
        }
        self.deny("node requested token bound to a pod scheduled on a different node")
    }
}

fn is_bound_to(pod: &Value, node: &str) -> bool {
    pod["spec"]["nodeName"] == *node
}

fn labels(object: &Value) -> BTreeSet<(&str, &str)> {
    Meta::new(object).labels().collect()
}

fn forbidden_labels(keys: BTreeSet<&str>) -> Vec<&str> {
    keys.into_iter().filter(|key| !may_set_label(key)).collect()
}
