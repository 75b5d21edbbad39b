//! Deletes the content of terminating namespaces, and reports what remains in their status.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::time::unix_ms;
use kontiki_base::resources::{JOBS, NAMESPACES, PODS, ResourceId};
use serde_json::{Value, json};

use crate::framework::conditions::set_condition;
use crate::framework::pods::mentions;
use crate::framework::prelude::*;

/// The maximum number of objects deleted in one reconcile.
const BURST: usize = 1000;
/// How long to wait after a namespace is deleted before deleting its content (upstream's
/// `namespaceDeletionGracePeriod`). `kubectl delete -f` deletes a manifest's Namespace first, and
/// fails if the other objects are gone before it reaches them.
const GRACE_PERIOD_MS: u64 = 5_000;
/// Deleted first, so that NetworkPolicies and the like protect pods until the last one is gone.
/// Jobs are included because they hold finalizers on uncounted pods.
const DELETED_FIRST: [&ResourceId; 2] = [PODS, JOBS];
/// The entry of `spec.finalizers` that keeps a namespace until it is empty.
const FINALIZER: &str = "kubernetes";

/// Deletes the content of terminating namespaces, then removes their finalizer.
pub struct NamespaceController;

impl Controller for NamespaceController {
    fn name(&self) -> &'static str {
        "namespace-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NAMESPACES => own_key, _ => terminating_namespace]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(namespace) = view.get::<Namespace>("", &key.name)? else {
            return Ok(plan);
        };
        let Some(deleted) = &namespace.metadata.deletion_timestamp else {
            return Ok(plan);
        };
        // A timestamp from a clock that is far ahead must not delay the deletion.
        let wait_ms = (unix_ms(deleted) + GRACE_PERIOD_MS).saturating_sub(view.now_ms);
        if (1..=2 * GRACE_PERIOD_MS).contains(&wait_ms) {
            plan.requeue_after_ms(wait_ms);
            return Ok(plan);
        }
        let content = content(view, &key.name);
        let has_pods = content.iter().any(|it| it.key.resource == PODS);
        let due = content.iter().filter(|object| {
            let is_first = DELETED_FIRST.contains(&&object.key.resource);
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
    deleted.then(|| WorkKey::new("", object.key.namespace.clone())).into_iter().collect()
}

/// All objects in a namespace, except internal ones whose kind is not served.
fn content(view: &View<'_>, namespace: &str) -> Vec<Arc<Object>> {
    let served = view
        .snapshot
        .resources()
        .filter(|resource| view.kinds.by_resource(resource).is_some_and(|kind| kind.namespaced()));
    served.flat_map(|resource| view.snapshot.list(resource, Some(namespace), None)).collect()
}

/// The condition's message about the objects that remain in a terminating namespace.
fn remaining_resources(content: &[Arc<Object>]) -> Option<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for object in content {
        *counts.entry(&object.key.resource).or_default() += 1;
    }
    let counts = counts.iter().map(|(resource, count)| {
        // Upstream appends a dot and the group, even if the group is empty.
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
    // Most objects that are being deleted are pods in their grace period, which need not be
    // decoded.
    for object in content.iter().filter(|it| it.header.deleting && mentions(it, "finalizers")) {
        for name in Meta::new(&object.value()).finalizers() {
            *counts.entry(name.to_owned()).or_default() += 1;
        }
    }
    let counts: Vec<String> = counts
        .iter()
        .map(|(name, count)| format!("{name} in {count} resource instances"))
        .collect();
    let what = "Some content in the namespace has finalizers remaining";
    (!counts.is_empty()).then(|| format!("{what}: {}", counts.join(", ")))
}

fn set_conditions(view: &View<'_>, namespace: &mut Value, content: &[Arc<Object>]) {
    for (type_, ok_reason, ok_message, failure) in [
        (
            "NamespaceDeletionDiscoveryFailure",
            "ResourcesDiscovered",
            "All resources successfully discovered",
            None,
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            "ParsedGroupVersions",
            "All legacy kube types successfully parsed",
            None,
        ),
        (
            "NamespaceDeletionContentFailure",
            "ContentDeleted",
            "All content successfully deleted, may be waiting on finalization",
            None,
        ),
        (
            "NamespaceContentRemaining",
            "ContentRemoved",
            "All content successfully removed",
            remaining_resources(content).map(|message| ("SomeResourcesRemain", message)),
        ),
        (
            "NamespaceFinalizersRemaining",
            "ContentHasNoFinalizers",
            "All content-preserving finalizers finished",
            remaining_finalizers(content).map(|message| ("SomeFinalizersRemain", message)),
        ),
    ] {
        let (status, reason, message) = match failure {
            Some((reason, message)) => ("True", reason, message),
            None => ("False", ok_reason, ok_message.to_owned()),
        };
        set_condition(view, namespace, type_, status, reason, &message);
    }
}
