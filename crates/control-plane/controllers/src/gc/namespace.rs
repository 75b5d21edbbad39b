//! Namespaces: creates the four that always exist, and deletes the content of those that are being deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{JOBS, NAMESPACES, PODS};
use kontiki_state::Object;
use serde_json::{Value, json};

use crate::framework::conditions::set_condition;
use crate::framework::prelude::*;

/// Namespaces that a cluster starts with.
const SYSTEM: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
/// The maximum number of objects deleted in one reconcile.
const BURST: usize = 1000;
/// Deleted first, so that NetworkPolicies and the like protect pods until the last one is gone. Jobs are included because they
/// hold finalizers on uncounted pods.
const DELETED_FIRST: [&str; 2] = [PODS, JOBS];
/// The entry of `spec.finalizers` that keeps a namespace until it is empty.
const FINALIZER: &str = "kubernetes";

/// Creates the system namespaces.
pub struct SystemNamespaces;

impl Controller for SystemNamespaces {
    fn name(&self) -> &'static str {
        "system-namespaces-controller"
    }

    fn field_manager(&self) -> &'static str {
        "kube-apiserver"
    }

    fn watches(&self) -> &'static [Watch] {
        const { &[Watch::new(NAMESPACES, singleton_key)] }
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        for name in SYSTEM {
            if view.snapshot.find(NAMESPACES, "", name).is_none() {
                let labels =
                    BTreeMap::from([("kubernetes.io/metadata.name".into(), name.to_owned())]);
                plan.create(&Namespace {
                    metadata: ObjectMeta {
                        name: Some(name.into()),
                        labels: Some(labels),
                        ..ObjectMeta::default()
                    },
                    ..Namespace::default()
                });
            }
        }
        Ok(plan)
    }
}

/// Deletes the content of terminating namespaces, then removes their finalizer.
pub struct NamespaceController;

impl Controller for NamespaceController {
    fn name(&self) -> &'static str {
        "namespace-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        const {
            &[
                Watch::new(NAMESPACES, own_key),
                Watch::new("", terminating_namespace),
            ]
        }
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(namespace) = view.get::<Namespace>("", &key.name)? else {
            return Ok(plan);
        };
        if namespace.metadata.deletion_timestamp.is_none() {
            return Ok(plan);
        }
        let content = content(view, &key.name);
        let has_pods = content.iter().any(|it| &*it.key.resource == PODS);
        let due = content.iter().filter(|object| {
            let is_first = DELETED_FIRST.contains(&&*object.key.resource);
            !object.header.deleting && (is_first || !has_pods)
        });
        due.take(BURST).for_each(|object| plan.delete(object));
        plan.edit(&namespace.object, |value| {
            value["status"]["phase"] = json!("Terminating");
            if content.is_empty() {
                if let Some(list) = value["spec"]["finalizers"].as_array_mut() {
                    list.retain(|name| name != FINALIZER);
                }
            } else {
                set_conditions(view, value, &content);
            }
        });
        Ok(plan)
    }
}

fn terminating_namespace(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if object.key.namespace.is_empty() {
        return Vec::new();
    }
    let namespace = view.snapshot.find(NAMESPACES, "", &object.key.namespace);
    let deleted = namespace.is_some_and(|namespace| namespace.header.deleting);
    deleted
        .then(|| WorkKey::new("", object.key.namespace.clone()))
        .into_iter()
        .collect()
}

/// All objects in a namespace, except internal ones whose kind is not served.
fn content(view: &View<'_>, namespace: &str) -> Vec<Arc<Object>> {
    let served = view.snapshot.resources().filter(|resource| {
        view.kinds
            .by_resource(resource)
            .is_some_and(|kind| kind.namespaced())
    });
    served
        .flat_map(|resource| view.snapshot.list(resource, Some(namespace), None))
        .collect()
}

/// The condition's message about the objects that remain in a terminating namespace.
fn remaining_resources(content: &[Arc<Object>]) -> Option<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for object in content {
        *counts.entry(&object.key.resource).or_default() += 1;
    }
    let counts = counts.iter().map(|(resource, count)| {
        // Upstream appends the group, also an empty one.
        let dot = if resource.contains('.') { "" } else { "." };
        format!("{resource}{dot} has {count} resource instances")
    });
    let counts: Vec<String> = counts.collect();
    let message = || format!("Some resources are remaining: {}", counts.join(", "));
    (!counts.is_empty()).then(message)
}

/// The condition's message about the finalizers of those objects.
fn remaining_finalizers(content: &[Arc<Object>]) -> Option<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for object in content.iter().filter(|object| object.header.deleting) {
        for name in Meta::of(&object.value()).finalizers() {
            *counts.entry(name.to_owned()).or_default() += 1;
        }
    }
    let counts = counts.iter();
    let counts = counts.map(|(name, count)| format!("{name} in {count} resource instances"));
    let counts: Vec<String> = counts.collect();
    let what = "Some content in the namespace has finalizers remaining";
    (!counts.is_empty()).then(|| format!("{what}: {}", counts.join(", ")))
}

fn set_conditions(view: &View<'_>, namespace: &mut Value, content: &[Arc<Object>]) {
    for (type_, ok_reason, ok_message, failure_reason, failure) in [
        (
            "NamespaceDeletionDiscoveryFailure",
            "ResourcesDiscovered",
            "All resources successfully discovered",
            "",
            None,
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            "ParsedGroupVersions",
            "All legacy kube types successfully parsed",
            "",
            None,
        ),
        (
            "NamespaceDeletionContentFailure",
            "ContentDeleted",
            "All content successfully deleted, may be waiting on finalization",
            "",
            None,
        ),
        (
            "NamespaceContentRemaining",
            "ContentRemoved",
            "All content successfully removed",
            "SomeResourcesRemain",
            remaining_resources(content),
        ),
        (
            "NamespaceFinalizersRemaining",
            "ContentHasNoFinalizers",
            "All content-preserving finalizers finished",
            "SomeFinalizersRemain",
            remaining_finalizers(content),
        ),
    ] {
        let (status, reason, message) = match failure {
            Some(failure) => ("True", failure_reason, failure),
            None => ("False", ok_reason, ok_message.to_owned()),
        };
        set_condition(view, namespace, type_, status, reason, &message);
    }
}
