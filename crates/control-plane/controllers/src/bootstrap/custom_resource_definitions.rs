//! CustomResourceDefinitions: decides which names are accepted and which kinds are served, and
//! deletes all objects of a kind before its definition.
//!
//! Upstream has a controller for each condition (naming, establishing, non-structural schemas, API
//! approval, finalizing). Here `kontiki_scheme::custom` computes all conditions, and one write
//! stores them.

use std::convert::Infallible;
use std::sync::Arc;

use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::meta::remove_finalizer;
use kontiki_apimachinery::time;
use kontiki_base::resources::ResourceId;
use kontiki_scheme::custom::{CLEANUP_FINALIZER, CRD_RESOURCE, compute_status, set_terminating};
use serde_json::{Value, json};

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
        let now = time::rfc3339(view.now_ms);
        for idx in 0..definitions.len() {
            let (object, own) = &definitions[idx];
            if own.is_settled {
                continue;
            }
            let mut value = object.value();
            let requested = all_names(&value["spec"]["names"]);
            let rivals = definitions.iter().filter(|(other, it)| {
                it.names.iter().any(|name| requested.contains(name)) && other.key != object.key
            });
            let rivals: Vec<&Value> = rivals.map(|(_, it)| &it.accepted).collect();
            if update_status(&mut value, &rivals, &now) {
                plan.set_status(object, &value["status"]);
                definitions[idx].1 = Arc::new(Summary::new(&value));
            }
        }
        Ok(plan)
    }
}

/// Maps a CRD to its API group, because names only conflict within a group.
fn group(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let group = object.key.name.split_once('.').map_or("", |(_, group)| group);
    vec![WorkKey::new("", group)]
}

/// The parts of a CRD that are needed to find name conflicts in its group. The summary is cached,
/// so that adding a CRD does not decode the schemas of all the others.
struct Summary {
    /// The CRD, reduced to `status.acceptedNames`.
    accepted: Value,
    names: Vec<String>,
    /// Whether all requested names are accepted and the status is up to date. Other CRDs cannot
    /// change the status of such a CRD.
    is_settled: bool,
}

impl Summary {
    fn new(definition: &Value) -> Self {
        let names = &definition["status"]["acceptedNames"];
        let accepted = json!({"status": {"acceptedNames": names}});
        Self { accepted, names: all_names(names), is_settled: false }
    }
}

fn all_names(names: &Value) -> Vec<String> {
    let single = ["plural", "singular", "kind", "listKind"].map(|field| &names[field]);
    let all = single.into_iter().chain(items(&names["shortNames"]));
    all.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns whether the status has changed.
fn update_status(definition: &mut Value, others: &[&Value], now: &str) -> bool {
    let new = compute_status(definition, others, now);
    let old = definition["status"].clone();
    definition["status"]["acceptedNames"] = new.accepted_names;
    definition["status"]["conditions"] = new.conditions.into();
    definition["status"] != old
}

fn crds_in_group(view: &View<'_>, group: &str) -> Vec<(Arc<Object>, Arc<Summary>)> {
    let all = view.snapshot.list(CRD_RESOURCE, None, None);
    let own = all.filter(|object| {
        object.key.name.split_once('.').is_some_and(|(_, name_group)| name_group == group)
    });
    own.map(|object| {
        let Ok(summary) = object.project(|object| {
            let mut value = object.value();
            let stored = Summary::new(&value);
            // The time can be empty, because it is only written to conditions that change.
            Ok::<_, Infallible>(Summary {
                is_settled: !update_status(&mut value, &[], ""),
                ..stored
            })
        });
        (object, summary)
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
