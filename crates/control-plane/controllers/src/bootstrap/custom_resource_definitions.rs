//! CustomResourceDefinitions: decides which names are accepted and which kinds are served, and
//! deletes all objects of a kind before its definition.
//!
//! Upstream has a controller for each condition (naming, establishing, non-structural schemas, API
//! approval, finalizing). Here `kontiki_scheme::custom` computes all conditions, and one write
//! stores them.

use kontiki_apimachinery::meta::remove_finalizer;
use kontiki_apimachinery::time;
use kontiki_base::resources::ResourceId;
use kontiki_scheme::custom::{CLEANUP_FINALIZER, CRD_RESOURCE, compute_status, set_terminating};
use serde_json::Value;

use crate::framework::prelude::*;

/// The maximum number of objects deleted in one reconcile.
const BURST: usize = 1000;

/// Accepts names and establishes kinds.
pub struct CrdNaming;

impl Controller for CrdNaming {
    fn name(&self) -> &'static str {
        "crd-naming-controller"
    }

    fn field_manager(&self) -> &'static str {
        "kube-apiserver"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![CRD_RESOURCE => group]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        // Processes one group at a time, in order of age: if two definitions want the same name,
        // the older one gets it.
        let mut definitions = crds_in_group(view, &key.name);
        definitions.sort_by_key(|(object, _)| object.created);
        let mut updated: Vec<Value> = definitions.iter().map(|(_, value)| value.clone()).collect();
        for idx in 0..definitions.len() {
            let others: Vec<&Value> = updated
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != idx)
                .map(|(_, value)| value)
                .collect();
            let now = time::rfc3339(view.now_ms);
            let status = compute_status(&updated[idx], &others, &now);
            let conditions = Value::from(status.conditions);
            let is_same = updated[idx]["status"]["acceptedNames"] == status.accepted_names
                && updated[idx]["status"]["conditions"] == conditions;
            if is_same {
                continue;
            }
            updated[idx]["status"]["acceptedNames"] = status.accepted_names.clone();
            updated[idx]["status"]["conditions"] = conditions.clone();
            plan.edit_status(&definitions[idx].0, |value| {
                value["status"]["acceptedNames"] = status.accepted_names;
                value["status"]["conditions"] = conditions;
            });
        }
        Ok(plan)
    }
}

/// Maps a CRD to its API group, because names only conflict within a group.
fn group(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let group = object.key.name.split_once('.').map_or("", |(_, group)| group);
    vec![WorkKey::new("", group)]
}

fn crds_in_group(view: &View<'_>, group: &str) -> Vec<(std::sync::Arc<Object>, Value)> {
    let all = view.snapshot.list(CRD_RESOURCE, None, None);
    let own = all.filter(|object| {
        object.key.name.split_once('.').is_some_and(|(_, name_group)| name_group == group)
    });
    own.map(|object| {
        let value = object.value();
        (object, value)
    })
    .collect()
}

/// Deletes all objects of a kind whose definition is being deleted, and then removes the
/// definition's finalizer.
pub struct CrdFinalizer;

impl Controller for CrdFinalizer {
    fn name(&self) -> &'static str {
        "crd-finalizing-controller"
    }

    fn field_manager(&self) -> &'static str {
        "kube-apiserver"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![CRD_RESOURCE => own_key, _ => terminating_crd]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(definition) = view.snapshot.find(CRD_RESOURCE, "", &key.name) else {
            return Ok(plan);
        };
        if !definition.header.deleting {
            return Ok(plan);
        }
        let resource = &ResourceId::new(&definition.key.name);
        let is_empty = view.snapshot.count(resource) == 0;
        let objects = view.snapshot.list(resource, None, None);
        let remaining = objects.filter(|object| !object.header.deleting);
        for object in remaining.take(BURST) {
            plan.delete(&object);
        }
        let now = time::rfc3339(view.now_ms);
        // As upstream, the finalizer is removed through the status subresource, so admission rules
        // on CRDs cannot block it.
        plan.edit_status(&definition, |value| {
            if is_empty {
                remove_finalizer(value, CLEANUP_FINALIZER);
                let done = ("False", "InstanceDeletionCompleted", "removed all instances");
                set_terminating(value, done, &now);
            } else {
                let in_progress = (
                    "True",
                    "InstanceDeletionInProgress",
                    "CustomResource deletion is in progress",
                );
                set_terminating(value, in_progress, &now);
            }
        });
        Ok(plan)
    }
}

/// Maps a custom resource to its CRD if that is being deleted.
fn terminating_crd(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    // The core group has no definitions.
    if !object.key.resource.contains('.') {
        return Vec::new();
    }
    let Some(definition) = view.snapshot.find(CRD_RESOURCE, "", &object.key.resource) else {
        return Vec::new();
    };
    let key = || WorkKey::for_object(&definition);
    definition.header.deleting.then(key).into_iter().collect()
}
