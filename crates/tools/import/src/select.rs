//! Chooses the objects to import. These are the objects in the chosen namespaces that no controller
//! creates again, and the cluster-scoped objects that they need.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, OwnerReference};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::group_of;

use crate::data::HELPER_LABEL;
use crate::object::{
    CLAIM, GroupKind, JOB, Key, NAMESPACE, Object, POD, RBAC, SERVICE, SERVICE_ACCOUNT,
    STORAGE_CLASS, VOLUME,
};
use crate::portable::is_generated_token;
use crate::view::View;
use crate::{Options, components};

/// Why an object is not imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Skip {
    /// It is part of the old cluster itself.
    Component,
    /// A controller creates it again.
    Regenerated,
    /// It is being deleted, is a pod that has ended, or is a volume whose claim is gone.
    Ended,
    /// It is a snapshot in the old cluster's storage system.
    Snapshot,
    /// It is in, or belongs to, a namespace that was not chosen.
    OtherNamespace,
    /// It is cluster-scoped, and no chosen object refers to it.
    NotNeeded,
}

pub struct Selection<'a> {
    pub namespaces: BTreeSet<&'a str>,
    /// The old cluster's own namespaces, unless the user has named them.
    pub component_namespaces: BTreeSet<&'a str>,
    pub objects: Vec<&'a Object>,
    pub skipped: Vec<(&'a Object, Skip)>,
}

impl<'a> Selection<'a> {
    pub fn new(all: &'a [Object], options: &Options) -> Result<Self> {
        let existing = all.iter().filter(|it| it.kind() == NAMESPACE);
        let mut namespaces: BTreeSet<&str> =
            existing.clone().map(|it| it.key.name.as_str()).collect();
        for name in &options.excluded_namespaces {
            ensure!(
                namespaces.contains(name.as_str()),
                "the old cluster has no namespace {name:?}"
            );
        }
        let mut component_namespaces = components::namespaces(all);
        component_namespaces.retain(|name| !options.namespaces.iter().any(|it| it == name));
        for namespace in existing {
            let name = &namespace.key.name;
            ensure!(
                !(is_deleted(namespace) && options.namespaces.contains(name)),
                "the namespace {name:?} is being deleted in the old cluster. Remove it from \
                 --namespace."
            );
            let is_named = options.namespaces.is_empty() || options.namespaces.contains(name);
            let is_excluded = options.excluded_namespaces.contains(name)
                || component_namespaces.contains(name.as_str());
            if !is_named || is_excluded || is_deleted(namespace) {
                namespaces.remove(name.as_str());
            }
        }
        let mut selection =
            Self { namespaces, component_namespaces, objects: Vec::new(), skipped: Vec::new() };
        let selecting_services: BTreeSet<&Key> = all
            .iter()
            .filter(|it| matches!(it.view(), View::Service(spec) if spec.selector.is_some()))
            .map(|it| &it.key)
            .collect();
        let mut candidates = Vec::new();
        for object in all {
            match selection.reason_to_skip(object, &selecting_services) {
                Some(reason) => selection.skipped.push((object, reason)),
                None if object.resource.is_namespaced || object.kind() == NAMESPACE => {
                    selection.objects.push(object);
                }
                None => candidates.push(object),
            }
        }
        selection.add_needed(candidates, options.all_cluster_objects);
        Ok(selection)
    }

    fn reason_to_skip(&self, object: &Object, selecting_services: &BTreeSet<&Key>) -> Option<Skip> {
        let key = &object.key;
        let namespace = if object.kind() == NAMESPACE { &key.name } else { &key.namespace };
        if self.component_namespaces.contains(namespace.as_str()) {
            Some(Skip::Component)
        } else if !namespace.is_empty() && !self.namespaces.contains(namespace.as_str()) {
            Some(Skip::OtherNamespace)
        } else if object.kind() != STORAGE_CLASS && components::is_component(object) {
            // Claims keep the name of their class, so even the old cluster's own can be needed.
            Some(Skip::Component)
        } else if is_regenerated(object, selecting_services) {
            Some(Skip::Regenerated)
        } else if is_deleted(object) || has_ended(object) {
            Some(Skip::Ended)
        } else if key.group.ends_with("snapshot.storage.k8s.io") && !key.kind.ends_with("Class") {
            Some(Skip::Snapshot)
        } else {
            None
        }
    }

    /// Adds the cluster-scoped objects that the chosen objects need, and then the objects that
    /// those need, until none is missing. The loop ends because each round uses up at least one
    /// candidate.
    fn add_needed(&mut self, mut candidates: Vec<&'a Object>, takes_all: bool) {
        let mut needs = Needs::default();
        let mut added = self.objects.clone();
        loop {
            for object in added {
                needs.add(object);
            }
            (added, candidates) = candidates.into_iter().partition::<Vec<_>, _>(|object| {
                let homes = home_namespaces(object);
                homes.iter().any(|it| self.namespaces.contains(it))
                    || needs.refers_to(object)
                    || (homes.is_empty() && needs.completes(object))
                    || (takes_all && self.reason_to_leave(object) == Skip::NotNeeded)
            });
            if added.is_empty() {
                break;
            }
            self.objects.extend(added.iter().copied());
        }
        for object in candidates {
            let reason = self.reason_to_leave(object);
            self.skipped.push((object, reason));
        }
    }

    /// The reason to skip a cluster-scoped object that nothing needs.
    fn reason_to_leave(&self, object: &Object) -> Skip {
        let homes = home_namespaces(object);
        let is_of_components = |namespace: &str| self.component_namespaces.contains(namespace);
        // The manifests of an add-on label its cluster-scoped objects with its name.
        let application = object.label("app.kubernetes.io/name");
        let is_local_class = matches!(object.view(), View::StorageClass(class) if components::is_local_provisioner(&class.provisioner));
        if is_local_class
            || components::is_component(object)
            || homes.iter().copied().chain(application).any(is_of_components)
        {
            Skip::Component
        } else if homes.is_empty() {
            Skip::NotNeeded
        } else {
            Skip::OtherNamespace
        }
    }
}

fn is_deleted(object: &Object) -> bool {
    object.meta().is_deleting()
}

/// Whether the object is a released volume, a finished pod, or a helper pod. A released volume is
/// not imported, because a new claim with the name of its old claim would bind the copy.
fn has_ended(object: &Object) -> bool {
    if let View::Volume(volume) = object.view() {
        let phase = volume.status.as_ref().map(|it| it.phase.or_empty());
        return matches!(phase, Some("Released" | "Failed"));
    }
    // A killed import can leave its helper pod behind.
    object.kind() == POD && (object.is_finished() || object.label(HELPER_LABEL).is_some())
}

fn is_regenerated(object: &Object, selecting_services: &BTreeSet<&Key>) -> bool {
    let Key { namespace, name, .. } = &object.key;
    let has_owner = |kind: GroupKind<'_>| {
        object.owners().iter().any(|it| (group_of(&it.api_version), it.kind.as_str()) == kind)
    };
    let is_regenerated_kind = match object.kind() {
        POD => object.owners().iter().any(|it| it.controller == Some(true)),
        JOB => has_owner(("batch", "CronJob")) && !object.is_finished(),
        VOLUME => object.annotation("pv.kubernetes.io/provisioned-by").is_some(),
        SERVICE_ACCOUNT => object.is_plain_default_account(),
        ("", "ConfigMap") => name == "kube-root-ca.crt",
        ("", "Endpoints") => selecting_services.contains(&Key::new(SERVICE, namespace, name)),
        ("", "Secret") => {
            let account = object.annotation("kubernetes.io/service-account.name");
            object.is_token_secret() && account.is_some_and(|it| is_generated_token(name, it))
        }
        ("apps", "ReplicaSet") => has_owner(("apps", "Deployment")),
        ("coordination.k8s.io", "Lease") => object.helm_release().is_none(),
        ("discovery.k8s.io", "EndpointSlice") => object
            .label("endpointslice.kubernetes.io/managed-by")
            .is_some_and(|it| it.ends_with(".k8s.io")),
        _ => false,
    };
    // A claim that a pod owns is only skipped if it is an ephemeral volume, which the pod controls
    // and which is named after the pod. The retention policy of a StatefulSet can also make a pod
    // the owner of a claim, but that claim outlives the pod.
    let is_ephemeral = |owner: &OwnerReference| {
        owner.controller == Some(true) && name.starts_with(&format!("{}-", owner.name))
    };
    let belongs_to_pod =
        has_owner(POD) && (object.kind() != CLAIM || object.owners().iter().any(is_ephemeral));
    is_regenerated_kind || belongs_to_pod || has_owner(("", "Node"))
}

/// The namespaces that a cluster-scoped object belongs to: the namespace of its Helm release, and
/// those of the Services, ServiceAccounts or claim that it refers to.
fn home_namespaces(object: &Object) -> Vec<&str> {
    let mut homes = Vec::from_iter(object.helm_release().map(|(namespace, _)| namespace));
    match object.view() {
        View::Webhooks(webhooks) => {
            let services = webhooks.iter().filter_map(|it| it.client_config.service.as_ref());
            homes.extend(services.map(|it| it.namespace.as_str()));
        }
        View::Definition(definition) => {
            let webhook = definition.conversion.as_ref().and_then(|it| it.webhook.as_ref());
            let service = webhook.and_then(|it| it.client_config.as_ref()?.service.as_ref());
            homes.extend(service.map(|it| it.namespace.as_str()));
        }
        View::ApiService(spec) => {
            homes.extend(spec.service.as_ref().and_then(|it| it.namespace.as_deref()));
        }
        View::Volume(volume) => {
            let claim = volume.spec.as_ref().and_then(|it| it.claim_ref.as_ref());
            homes.extend(claim.and_then(|it| it.namespace.as_deref()));
        }
        View::RoleBinding(binding) => {
            homes.extend(binding.subjects.or_empty().iter().filter_map(|subject| {
                let group = subject.name.strip_prefix("system:serviceaccounts:");
                group.or(subject.namespace.as_deref())
            }));
        }
        _ => {}
    }
    homes
}

/// What the chosen objects refer to.
#[derive(Default)]
struct Needs<'a> {
    /// The kinds and names of cluster-scoped objects.
    names: BTreeSet<(&'a str, &'a str)>,
    kinds: BTreeSet<GroupKind<'a>>,
    /// The API groups in the rules of roles. They reveal the CRDs that an operator needs in order
    /// to start. Those CRDs cannot be found through their release, because Helm does not mark the
    /// CRDs in a chart's `crds` directory.
    permitted_groups: BTreeSet<&'a str>,
    defined_kinds: BTreeSet<GroupKind<'a>>,
    aggregation_selectors: Vec<&'a LabelSelector>,
    uids: BTreeSet<&'a str>,
    owner_uids: BTreeSet<&'a str>,
}

impl<'a> Needs<'a> {
    fn add(&mut self, object: &'a Object) {
        self.kinds.insert(object.kind());
        self.uids.insert(object.uid());
        self.owner_uids.extend(object.meta().owner_uids());
        self.defined_kinds.extend(object.defined_kind());
        self.permitted_groups.extend(permitted_groups(object));
        match object.view() {
            View::Workload { pod, claim_templates } => {
                self.names.insert(("PriorityClass", pod.priority_class_name.or_empty()));
                self.names.insert(("RuntimeClass", pod.runtime_class_name.or_empty()));
                let volumes = pod.volumes.or_empty().iter();
                let ephemeral =
                    volumes.filter_map(|it| it.ephemeral.as_ref()?.volume_claim_template.as_ref());
                for claim in claim_templates.iter().chain(ephemeral) {
                    self.names.insert(("StorageClass", claim.spec.storage_class_name.or_empty()));
                }
            }
            View::Claim(claim) => {
                let class = claim.spec.as_ref().map(|it| it.storage_class_name.or_empty());
                self.names.extend(class.map(|name| ("StorageClass", name)));
            }
            View::Role(role) => {
                let rule = role.aggregation_rule.iter();
                self.aggregation_selectors
                    .extend(rule.flat_map(|it| it.cluster_role_selectors.or_empty()));
            }
            View::RoleBinding(binding) => {
                self.names.insert((&binding.role_ref.kind, &binding.role_ref.name));
            }
            View::PolicyBinding(binding) => {
                let policy_kind = object.key.kind.trim_end_matches("Binding");
                self.names.insert((policy_kind, &binding.policy_name));
            }
            _ => {}
        }
    }

    /// Whether a chosen object needs `object` in order to work.
    fn refers_to(&self, object: &'a Object) -> bool {
        let is_used = |kind: GroupKind<'a>| {
            self.kinds.contains(&kind) || self.permitted_groups.contains(kind.0)
        };
        self.owner_uids.contains(object.uid())
            || self.names.contains(&(object.key.kind.as_str(), object.key.name.as_str()))
            || object.defined_kind().is_some_and(is_used)
            || self.aggregation_selectors.iter().any(|selector| {
                let mut labels = selector.match_labels.iter().flatten().peekable();
                object.kind() == (RBAC, "ClusterRole")
                    && labels.peek().is_some()
                    && labels.all(|(name, value)| object.label(name) == Some(value.as_str()))
            })
    }

    /// Whether `object` belongs with the chosen objects. It does if one of them owns it, if a
    /// chosen CRD defines its kind, or if it extends the built-in roles by such a kind.
    fn completes(&self, object: &'a Object) -> bool {
        let is_aggregated = object
            .meta()
            .labels()
            .any(|(name, _)| name.starts_with("rbac.authorization.k8s.io/aggregate-to-"));
        let is_defined = |group: &str| self.defined_kinds.iter().any(|it| it.0 == group);
        object.meta().owner_uids().any(|it| self.uids.contains(it))
            || (object.is_custom() && self.defined_kinds.contains(&object.kind()))
            || (is_aggregated && permitted_groups(object).any(is_defined))
    }
}

/// The API groups in the rules of a role.
fn permitted_groups(object: &Object) -> impl Iterator<Item = &str> {
    let rules = match object.view() {
        View::Role(role) => role.rules.or_empty(),
        _ => &[],
    };
    rules.iter().flat_map(|rule| rule.api_groups.or_empty()).map(String::as_str)
}
