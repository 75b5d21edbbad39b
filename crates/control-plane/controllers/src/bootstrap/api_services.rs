//! The APIServices of the group versions that this server provides itself. They are always
//! available.
//!
//! Like upstream's registration at startup: missing APIServices are created, and those created here
//! are deleted when their version is no longer served. Other APIServices are not changed; the code
//! that forwards requests to their servers checks whether those are available.

use std::collections::BTreeSet;

use kontiki_apimachinery::meta::Meta;
use kontiki_kinds::Kinds;
use kontiki_kinds::discovery::group_versions;
use kontiki_kinds::extensions::api_service::{RESOURCE, available_condition};
use serde_json::{Value, json};

use crate::framework::prelude::*;

/// The label of APIServices that are registered automatically.
const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The label's value for built-in groups, which are registered at startup.
const ON_START: &str = "onstart";
/// The group that gets no APIService. Upstream has no built-in server for it, so the installers of
/// metrics-server and prometheus-adapter create its APIService, and would fail if it already
/// existed.
const METRICS_GROUP: &str = "metrics.k8s.io";

pub struct ApiServices;

impl Controller for ApiServices {
    fn name(&self) -> &'static str {
        "autoregister-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![RESOURCE => singleton_key]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let mut served = BTreeSet::new();
        // Custom kinds don't exist at startup.
        let kinds = Kinds::built_in();
        let mut versions = group_versions(&kinds);
        versions.retain(|(group, _)| *group != METRICS_GROUP);
        for (i, (group, version)) in versions.iter().enumerate() {
            let name = format!("{version}.{group}");
            match view.snapshot.find(RESOURCE, "", &name) {
                None => plan.create_value(
                    RESOURCE,
                    local_api_service(&name, group, version, i, versions.len()),
                ),
                Some(found) => mark_available(view, &mut plan, &found),
            }
            served.insert(name);
        }
        for object in view.snapshot.list(RESOURCE, None, None) {
            let is_ours = object
                .header
                .labels
                .iter()
                .any(|(key, value)| **key == *AUTOMANAGED_LABEL && **value == *ON_START);
            if is_ours && !served.contains(&*object.key.name) {
                plan.delete(&object);
            }
        }
        Ok(plan)
    }
}

/// Priorities follow the order of groups and of their versions in discovery: the first one has the
/// highest.
fn local_api_service(
    name: &str,
    group: &str,
    version: &str,
    index: usize,
    num_versions: usize,
) -> Value {
    let priority = if group.is_empty() { 18_000 } else { 16_700 + (num_versions - index) as i64 };
    json!({
        "metadata": {"name": name, "labels": {AUTOMANAGED_LABEL: ON_START}},
        "spec": {
            "group": group,
            "version": version,
            "groupPriorityMinimum": priority,
            "versionPriority": (num_versions - index) as i64,
        },
    })
}

fn mark_available(view: &View<'_>, plan: &mut Plan, object: &Object) {
    let value = object.value();
    let is_local = value["spec"]["service"].is_null();
    let is_marked = available_condition(&value).is_some_and(|found| found["reason"] == "Local");
    if !is_local || is_marked || Meta::new(&value).is_deleting() {
        return;
    }
    let condition = json!({
        "type": "Available",
        "status": "True",
        "reason": "Local",
        "message": "Local APIServices are always available",
        "lastTransitionTime": kontiki_apimachinery::time::rfc3339(view.now_ms),
    });
    plan.edit_status(object, |value| value["status"]["conditions"] = json!([condition]));
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::framework::testing::TestStore;

    #[test]
    fn each_served_version_has_an_available_api_service() {
        let store = TestStore::default();
        for _ in 0..2 {
            store.apply(store.reconcile(&ApiServices, &WorkKey::singleton()));
        }
        let snapshot = store.snapshot();
        assert_eq!(store.reconcile(&ApiServices, &WorkKey::singleton()).writes, []);
        let num_versions = group_versions(&Kinds::built_in()).len();
        // The two versions of metrics.k8s.io have no APIService.
        assert_eq!(snapshot.count(RESOURCE), num_versions - 2);
        let metrics = snapshot.find(RESOURCE, "", "v1beta1.metrics.k8s.io");
        assert!(metrics.is_none(), "it would conflict with the add-on's");
        let apps = snapshot.find(RESOURCE, "", "v1.apps").unwrap().value();
        assert_eq!(apps["metadata"]["labels"][AUTOMANAGED_LABEL], ON_START);
        let condition = available_condition(&apps).unwrap();
        assert_eq!((&condition["status"], &condition["reason"]), (&json!("True"), &json!("Local")));
        let kind = &kontiki_kinds::extensions::api_service::KIND;
        for object in snapshot.list(RESOURCE, None, None) {
            assert_eq!(kind.validate(&object.value(), None), [], "{}", object.key);
        }
    }

    #[test]
    fn only_stale_automanaged_api_services_are_deleted() {
        let store = TestStore::default();
        let mut plan = Plan::default();
        for (name, label) in [("v0.gone.example.com", ON_START), ("v1.theirs.example.com", "true")]
        {
            let mut object = local_api_service(name, "example.com", "v1", 0, 1);
            object["metadata"]["labels"][AUTOMANAGED_LABEL] = label.into();
            plan.create_value(RESOURCE, object);
        }
        store.apply(plan);
        store.apply(store.reconcile(&ApiServices, &WorkKey::singleton()));
        let snapshot = store.snapshot();
        assert!(snapshot.find(RESOURCE, "", "v0.gone.example.com").is_none());
        assert!(snapshot.find(RESOURCE, "", "v1.theirs.example.com").is_some());
    }
}
