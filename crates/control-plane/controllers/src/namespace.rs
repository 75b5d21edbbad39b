//! Namespaces: creates the four that always exist, and deletes the content of those that are being deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::meta::Meta;
use kontiki_state::Object;
use serde_json::{Value, json};

use crate::plan::{Plan, to_value};
use crate::view::View;
use crate::{Controller, Error, Watch, WorkKey, everything, itself};

/// Namespaces that a cluster starts with.
const SYSTEM: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
/// Objects deleted in one step.
const BURST: usize = 1000;
/// What goes first, so that what guards pods stays until the last has ended. Jobs hold pods that they have not counted.
const FIRST: [&str; 2] = ["pods", "jobs.batch"];
/// The finalizer in `spec.finalizers` that says that a namespace is not empty yet.
const FINALIZER: &str = "kubernetes";

/// Makes the namespaces that a cluster starts with.
pub struct Bootstrap;

impl Controller for Bootstrap {
    fn name(&self) -> &'static str {
        "system-namespaces-controller"
    }

    fn field_manager(&self) -> &'static str {
        "kube-apiserver"
    }

    fn watches(&self) -> &'static [Watch] {
        &[Watch {
            resource: "namespaces",
            map: everything,
        }]
    }

    fn initial(&self) -> Vec<WorkKey> {
        vec![WorkKey::all()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        for name in SYSTEM {
            if view.snapshot.find("namespaces", "", name).is_none() {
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

/// Empties namespaces that are being deleted, then lets them go.
pub struct NamespaceController;

impl Controller for NamespaceController {
    fn name(&self) -> &'static str {
        "namespace-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: "namespaces",
                map: itself,
            },
            Watch {
                resource: "",
                map: content_of_deleted,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(namespace) = view.get::<Namespace>("", &key.name)? else {
            return Ok(plan);
        };
        if namespace.metadata.deletion_timestamp.is_none() {
            return Ok(plan);
        }
        let content = content(view, &key.name);
        let has_pods = content.iter().any(|it| &*it.key.resource == "pods");
        let due = content.iter().filter(|object| {
            let is_first = FIRST.contains(&&*object.key.resource);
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

fn content_of_deleted(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if object.key.namespace.is_empty() {
        return Vec::new();
    }
    let namespace = view.snapshot.find("namespaces", "", &object.key.namespace);
    let deleted = namespace.is_some_and(|namespace| namespace.header.deleting);
    deleted
        .then(|| WorkKey::new("", object.key.namespace.clone()))
        .into_iter()
        .collect()
}

/// Everything in a namespace; objects of no served kind are not a user's.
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

/// Says how many objects of each resource a deleted namespace still contains.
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

/// Says which finalizers hold the objects of a deleted namespace.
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
    for (type_, good_reason, good, bad_reason, bad) in [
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
        let (status, reason, message) = match bad {
            Some(bad) => ("True", bad_reason, bad),
            None => ("False", good_reason, good.to_owned()),
        };
        set_condition(view, namespace, type_, status, reason, &message);
    }
}

/// Sets a condition of an object; it is as old as its status.
pub(crate) fn set_condition(
    view: &View<'_>,
    object: &mut Value,
    type_: &str,
    status: &str,
    reason: &str,
    message: &str,
) {
    let conditions = &mut object["status"]["conditions"];
    if !conditions.is_array() {
        *conditions = json!([]);
    }
    let Some(conditions) = conditions.as_array_mut() else {
        return;
    };
    let old = conditions
        .iter()
        .position(|condition| condition["type"] == type_);
    let since = old
        .filter(|idx| conditions[*idx]["status"] == status)
        .map_or_else(
            || to_value(&view.now()),
            |idx| conditions[idx]["lastTransitionTime"].clone(),
        );
    let condition = json!({
        "type": type_, "status": status, "reason": reason, "message": message,
        "lastTransitionTime": since,
    });
    match old {
        Some(idx) => conditions[idx] = condition,
        None => conditions.push(condition),
    }
}
