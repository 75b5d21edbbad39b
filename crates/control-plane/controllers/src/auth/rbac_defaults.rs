//! The default roles and bindings of every cluster. They are created, and repaired, whenever a
//! replica becomes the leader.
//!
//! As upstream, missing rules and subjects are restored and added ones are kept. Objects with the
//! annotation `rbac.authorization.kubernetes.io/autoupdate: "false"` are left alone. A deleted role
//! stays deleted until the next change of leader. The roles are defined in
//! `rbac_defaults/*.policy`, which `policy` parses.

mod policy;
#[cfg(test)]
mod tests;

use k8s_openapi::api::rbac::v1::{PolicyRule, Subject};
use kontiki_base::resources::{NAMESPACES, ResourceId};
use kontiki_policy::rbac::{GROUP, missing};
use policy::{DefaultRole, defaults};
use serde_json::{Value, json};

use crate::framework::prelude::*;

const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const BOOTSTRAPPING: &str = "kubernetes.io/bootstrapping";
/// The prefix of aggregation labels.
const AGGREGATE: &str = "rbac.authorization.k8s.io/";

/// The controller has one work key for the cluster scope, and one for each namespace with default
/// roles.
pub struct RbacDefaults;

impl Controller for RbacDefaults {
    fn name(&self) -> &'static str {
        "rbac-bootstrap"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NAMESPACES => reserved_namespace]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        for default in defaults().iter().filter(|it| it.namespace == *key.name) {
            ensure_role(view, default, &mut plan);
            ensure_binding(view, default, &mut plan);
        }
        Ok(plan)
    }
}

/// Matches the namespaces that have default roles.
fn reserved_namespace(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_reserved = defaults().iter().any(|it| it.namespace == *object.key.name);
    let is_concerned = is_reserved && !object.header.deleting;
    is_concerned.then(|| WorkKey::new("", object.key.name.clone())).into_iter().collect()
}

fn resource(default: &DefaultRole, plural: &str) -> ResourceId {
    let scope = if default.namespace.is_empty() { "cluster" } else { "" };
    ResourceId::from_parts(GROUP, &format!("{scope}{plural}"))
}

fn metadata(default: &DefaultRole, name: &str) -> Value {
    let mut metadata = json!({
        "name": name,
        "labels": {BOOTSTRAPPING: "rbac-defaults"},
        "annotations": {AUTOUPDATE: "true"},
    });
    if !default.namespace.is_empty() {
        metadata["namespace"] = default.namespace.as_str().into();
    }
    metadata
}

fn ensure_role(view: &View<'_>, default: &DefaultRole, plan: &mut Plan) {
    let resource = resource(default, "roles");
    let mut labels = json!({});
    if let Some(aggregation_label) = &default.aggregation_label {
        labels[format!("{AGGREGATE}{aggregation_label}")] = "true".into();
    }
    let selector = default
        .aggregates
        .as_ref()
        .map(|label| json!({"matchLabels": {format!("{AGGREGATE}{label}"): "true"}}));
    match view.snapshot.find(&resource, &default.namespace, &default.name) {
        None => {
            let mut object = json!({"metadata": metadata(default, &default.name)});
            merge(&mut object["metadata"]["labels"], &labels);
            match selector {
                Some(selector) => {
                    object["aggregationRule"] = json!({"clusterRoleSelectors": [selector]});
                    object["rules"] = json!([]);
                }
                None => object["rules"] = to_value(&default.rules),
            }
            plan.create_value(resource, object);
        }
        Some(found) => repair(&found, plan, |object| {
            merge(&mut object["metadata"]["labels"], &labels);
            if let Some(selector) = &selector {
                add_missing(&mut object["aggregationRule"]["clusterRoleSelectors"], selector);
                return;
            }
            let existing: Vec<PolicyRule> =
                match kontiki_apimachinery::json::decode(object.get("rules")) {
                    Ok(rules) => rules,
                    Err(error) => return (view.on_decode_error)(&error.into()),
                };
            let absent = missing(&existing, &default.rules);
            if !absent.is_empty() {
                let rules = existing.into_iter().chain(absent).collect::<Vec<_>>();
                object["rules"] = to_value(&rules);
            }
        }),
    }
}

fn ensure_binding(view: &View<'_>, default: &DefaultRole, plan: &mut Plan) {
    let Some((name, subjects)) = &default.binding else {
        return;
    };
    let resource = resource(default, "rolebindings");
    let kind = if default.namespace.is_empty() { "ClusterRole" } else { "Role" };
    let reference = json!({"apiGroup": GROUP, "kind": kind, "name": default.name});
    let mut object = json!({"metadata": metadata(default, name), "roleRef": reference});
    if !subjects.is_empty() {
        object["subjects"] = to_value(subjects);
    }
    match view.snapshot.find(&resource, &default.namespace, name) {
        None => plan.create_value(resource, object),
        // `roleRef` is immutable, so the binding is deleted, and the next reconcile recreates it.
        Some(found) if found.value()["roleRef"] != reference => {
            if !is_autoupdate_disabled(&found.value()) {
                plan.delete(&found);
                plan.requeue_after_ms(1000);
            }
        }
        Some(found) => repair(&found, plan, |object| {
            for subject in subjects {
                add_missing(&mut object["subjects"], &to_value::<Subject>(subject));
            }
        }),
    }
}

fn is_autoupdate_disabled(object: &Value) -> bool {
    object["metadata"]["annotations"][AUTOUPDATE] == "false"
}

/// Adds missing parts to an existing object, unless its annotation forbids that.
fn repair(found: &Object, plan: &mut Plan, change: impl FnOnce(&mut Value)) {
    if is_autoupdate_disabled(&found.value()) {
        return;
    }
    plan.edit(found, |object| {
        let label = json!({BOOTSTRAPPING: "rbac-defaults"});
        let annotation = json!({AUTOUPDATE: "true"});
        merge(&mut object["metadata"]["labels"], &label);
        merge(&mut object["metadata"]["annotations"], &annotation);
        change(object);
    });
}

/// Sets the entries of `more`.
fn merge(map: &mut Value, more: &Value) {
    let more = more.as_object().into_iter().flatten();
    for (key, value) in more {
        map[key.as_str()] = value.clone();
    }
}

/// Appends an item unless the list has it.
fn add_missing(list: &mut Value, item: &Value) {
    let list = array_mut(list);
    if !list.contains(item) {
        list.push(item.clone());
    }
}
