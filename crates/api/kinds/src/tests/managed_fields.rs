//! The `managedFields` entries that updates and server-side apply produce.

use kontiki_base::resources::ResourceId;
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_scheme::managed_fields::{
    FieldManager, Shape, duplicate_keys, equal_ignoring_timestamps,
};
use serde_json::{Value, json};

use crate::built_in::{by_path, by_resource};

const CONTROLLER: &str = "kube-controller-manager";

fn writer<'a>(resource: &str, manager: &'a str, time: &'a str) -> FieldManager<'a> {
    FieldManager::new(kind(resource), manager, time)
}

fn kind(resource: &str) -> &'static Kind {
    by_resource(&ResourceId::new(resource)).unwrap()
}

fn status_writer<'a>(resource: &str, manager: &'a str, time: &'a str) -> FieldManager<'a> {
    writer(resource, manager, time).with_subresource(Some(Subresource::Status))
}

/// (manager, subresource, time) of each entry, in order.
fn managers(object: &Value) -> Vec<(&str, &str, &str)> {
    fn text<'a>(entry: &'a Value, field: &str) -> &'a str {
        entry[field].as_str().unwrap_or_default()
    }
    let entries = object["metadata"]["managedFields"].as_array();
    let summaries = entries
        .into_iter()
        .flatten()
        .map(|entry| (text(entry, "manager"), text(entry, "subresource"), text(entry, "time")));
    summaries.collect()
}

fn owned<'a>(object: &'a Value, manager: &str, subresource: &str) -> &'a Value {
    let entries = object["metadata"]["managedFields"].as_array().unwrap();
    let entry = entries.iter().find(|entry| {
        entry["manager"] == manager
            && entry["subresource"].as_str().unwrap_or_default() == subresource
    });
    entry.map_or(&Value::Null, |entry| &entry["fieldsV1"])
}

fn replica_set() -> Value {
    let mut replica_set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": "web", "namespace": "default", "labels": {"app": "web"},
            "ownerReferences": [{"uid": "u1", "name": "web", "kind": "Deployment", "apiVersion": "apps/v1"}]},
        "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "web"}}},
        "status": {"replicas": 0}});
    writer("replicasets.apps", CONTROLLER, "t1").update(None, &mut replica_set);
    replica_set
}

#[test]
fn create_owns_its_fields_except_system_metadata_and_status() {
    let replica_set = replica_set();
    assert_eq!(managers(&replica_set), [(CONTROLLER, "", "t1")]);
    let entry = &replica_set["metadata"]["managedFields"][0];
    assert_eq!(entry["operation"], "Update");
    assert_eq!(entry["apiVersion"], "apps/v1");
    let fields = owned(&replica_set, CONTROLLER, "");
    assert_eq!(
        fields["f:metadata"],
        json!({"f:labels": {".": {}, "f:app": {}},
            "f:ownerReferences": {".": {}, "k:{\"uid\":\"u1\"}": {}}})
    );
    assert_eq!(fields["f:spec"]["f:replicas"], json!({}));
    assert_eq!(fields["f:spec"]["f:selector"], json!({}), "atomic");
    assert!(fields.get("f:status").is_none(), "reset by the strategy");
}

#[test]
fn status_fields_belong_to_their_last_writer() {
    let old = replica_set();
    let mut new = old.clone();
    new["status"] = json!({"replicas": 2, "readyReplicas": 1});
    status_writer("replicasets.apps", CONTROLLER, "t2").update(Some(&old), &mut new);
    assert_eq!(managers(&new), [(CONTROLLER, "", "t1"), (CONTROLLER, "status", "t2")]);
    assert_eq!(
        owned(&new, CONTROLLER, "status"),
        &json!({"f:status": {"f:readyReplicas": {}, "f:replicas": {}}})
    );
    let mut taken = new.clone();
    taken["status"]["readyReplicas"] = json!(2);
    status_writer("replicasets.apps", "other", "t3").update(Some(&new), &mut taken);
    assert_eq!(owned(&taken, CONTROLLER, "status"), &json!({"f:status": {"f:replicas": {}}}));
    assert_eq!(owned(&taken, "other", "status"), &json!({"f:status": {"f:readyReplicas": {}}}));
    let mut stale = taken.clone();
    stale["status"] = json!({"replicas": 2});
    status_writer("replicasets.apps", CONTROLLER, "t4").update(Some(&taken), &mut stale);
    assert_eq!(
        managers(&stale),
        [(CONTROLLER, "", "t1"), (CONTROLLER, "status", "t2")],
        "a removed field has no owner, and a manager that gains no field keeps its time"
    );
}

#[test]
fn write_of_spec_and_status_gets_an_entry_for_each() {
    let old = replica_set();
    let mut new = old.clone();
    new["status"]["replicas"] = json!(1);
    new["spec"]["replicas"] = json!(1);
    new["metadata"]["generation"] = json!(2);
    writer("replicasets.apps", "m", "t2").update_with_status(&old, &mut new);
    assert_eq!(owned(&new, "m", ""), &json!({"f:spec": {"f:replicas": {}}}));
    assert_eq!(owned(&new, "m", "status"), &json!({"f:status": {"f:replicas": {}}}));
    assert!(owned(&new, CONTROLLER, "")["f:spec"].get("f:replicas").is_none());
}

#[test]
fn comparison_ignores_entry_times() {
    let old = replica_set();
    let mut new = old.clone();
    new["metadata"]["managedFields"][0]["time"] = json!("t9");
    assert!(equal_ignoring_timestamps(&old, &new) && equal_ignoring_timestamps(&old, &old));
    for path in ["/spec/replicas", "/metadata/name", "/metadata/managedFields/0/manager"] {
        let mut other = new.clone();
        *other.pointer_mut(path).unwrap() = json!("x");
        assert!(!equal_ignoring_timestamps(&old, &other), "{path}");
    }
    new["metadata"]["managedFields"] = json!([]);
    assert!(!equal_ignoring_timestamps(&old, &new));
}

#[test]
fn status_reset_fields_differ_by_kind() {
    let old = replica_set();
    let mut new = old.clone();
    new["metadata"]["labels"]["app"] = json!("x");
    new["spec"]["replicas"] = json!(7);
    status_writer("replicasets.apps", "m", "t2").update(Some(&old), &mut new);
    assert_eq!(owned(&new, "m", "status"), &json!({"f:metadata": {"f:labels": {"f:app": {}}}}));
    let mut entries = old["metadata"]["managedFields"].clone();
    entries[0]["apiVersion"] = json!("v1");
    let pod = json!({"metadata": {"name": "p", "managedFields": entries}});
    let mut new = pod.clone();
    new["metadata"]["ownerReferences"] = json!([{"uid": "x"}]);
    status_writer("pods", "kubelet", "t2").update(Some(&pod), &mut new);
    assert_eq!(owned(&new, "kubelet", "status"), &Value::Null);
}

#[test]
fn untracked_object_stays_untracked_until_first_apply() {
    let old = json!({"metadata": {"name": "a"}, "data": {"x": "1"}});
    let mut new = json!({"metadata": {"name": "a"}, "data": {"x": "2"}});
    writer("configmaps", "m", "t").update(Some(&old), &mut new);
    assert!(new["metadata"].get("managedFields").is_none());
    let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"},
        "data": {"x": "3"}});
    let conflict = writer("configmaps", "me", "t").apply(Some(&old), &config, false);
    assert_eq!(
        conflict.unwrap_err().message,
        "Apply failed with 1 conflict: conflict with \"before-first-apply\" using v1: .data.x"
    );
}

#[test]
fn client_may_resend_or_clear_entries_but_not_corrupt_them() {
    let old = replica_set();
    let sent = |entries: Value| {
        let mut new = old.clone();
        new["spec"]["replicas"] = json!(3);
        new["metadata"]["managedFields"] = entries;
        writer("replicasets.apps", "m", "t2").update(Some(&old), &mut new);
        new
    };
    let both = [(CONTROLLER, "", "t1"), ("m", "", "t2")];
    assert_eq!(managers(&sent(old["metadata"]["managedFields"].clone())), both);
    assert_eq!(managers(&sent(Value::Null)), both, "left out");
    assert_eq!(managers(&sent(json!([{"operation": "x"}]))), both, "broken");
    assert_eq!(managers(&sent(json!([]))), [], "a fresh start");
}

#[test]
fn the_oldest_of_too_many_updaters_are_merged() {
    let mut map = json!({"metadata": {"name": "a"}, "data": {}});
    let times: Vec<String> = (10..25).map(|second| format!("t{second}")).collect();
    for (n, time) in times.iter().enumerate() {
        let manager = format!("m{n}");
        let old = (n > 0).then(|| map.clone());
        map["data"][format!("k{n}")] = json!("1");
        writer("configmaps", &manager, time).update(old.as_ref(), &mut map);
    }
    let names: Vec<&str> = managers(&map).iter().map(|(name, ..)| *name).collect();
    assert_eq!(names.len(), 10);
    assert_eq!(names[0], "ancient-changes");
    assert_eq!(names[9], "m14");
    let ancient = owned(&map, "ancient-changes", "")["f:data"].as_object().unwrap();
    assert_eq!(ancient.len(), 7, "data itself and six keys");
}

#[test]
fn an_applier_conflicts_with_the_controller_that_set_the_field() {
    let live = replica_set();
    let config = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": "web", "namespace": "default"}, "spec": {"replicas": 5}});
    let applier = writer("replicasets.apps", "me", "t2");
    let conflict = applier.apply(Some(&live), &config, false).unwrap_err();
    assert_eq!(
        conflict.message,
        "Apply failed with 1 conflict: conflict with \"kube-controller-manager\" using apps/v1: .spec.replicas"
    );
    let forced = applier.apply(Some(&live), &config, true).unwrap();
    assert_eq!(owned(&forced, "me", ""), &json!({"f:spec": {"f:replicas": {}}}));
    let status = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": "web", "namespace": "default"}, "status": {"replicas": 9}});
    let mut live = live;
    let previous = live.clone();
    live["status"]["replicas"] = json!(2);
    status_writer("replicasets.apps", CONTROLLER, "t2").update(Some(&previous), &mut live);
    let applier = applier.with_subresource(Some(Subresource::Status));
    assert_eq!(
        applier.apply(Some(&live), &status, false).unwrap_err().message,
        "Apply failed with 1 conflict: conflict with \"kube-controller-manager\" with subresource \"status\" \
         using apps/v1: .status.replicas"
    );
}

#[test]
fn canonicalizing_a_value_does_not_change_its_owner() {
    let mut node = json!({"apiVersion": "v1", "kind": "Node",
        "metadata": {"name": "n1", "labels": {"a": "b"}}});
    writer("nodes", "agent", "t1").update(None, &mut node);
    let mut live = node.clone();
    live["status"] = json!({"capacity": {"memory": "8388608Ki"}, "images": []});
    status_writer("nodes", "agent", "t1").update(Some(&node), &mut live);
    let config = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"},
        "status": {"capacity": {"example.com/fpga": "2"}}});
    let other = status_writer("nodes", "other", "t2");
    let applied = other.apply(Some(&live), &config, false).unwrap();
    assert_eq!(owned(&applied, "agent", "status"), owned(&live, "agent", "status"));
    assert_eq!(
        owned(&applied, "other", "status"),
        &json!({"f:status": {"f:capacity": {"f:example.com/fpga": {}}}})
    );
}

#[test]
fn each_manager_owns_fields_in_its_own_api_version() {
    let v1 = by_path("autoscaling", "v1", "horizontalpodautoscalers").unwrap();
    let v2 = kind("horizontalpodautoscalers.autoscaling");
    let mut live = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "web"},
        "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 40}});
    FieldManager::new(v1, "old", "t1").update(None, &mut live);
    let mut stale = live["metadata"]["managedFields"][0].clone();
    (stale["manager"], stale["apiVersion"]) = (json!("gone"), json!("autoscaling/v2beta1"));
    v1.to_stored(&mut live);
    let metric = |percent: i32| {
        json!([{"type": "Resource", "resource": {"name": "cpu",
            "target": {"type": "Utilization", "averageUtilization": percent}}}])
    };
    let mut new = live.clone();
    new["spec"]["metrics"] = metric(70);
    new["metadata"]["managedFields"].as_array_mut().unwrap().push(stale);
    FieldManager::new(v2, "new", "t2").update(Some(&live), &mut new);
    let names: Vec<&str> = managers(&new).iter().map(|(name, ..)| *name).collect();
    assert_eq!(names, ["old", "new"], "the entry of an unserved version is dropped");
    assert_eq!(owned(&new, "old", "")["f:spec"], json!({"f:maxReplicas": {}}));

    let config = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "web"}, "spec": {"metrics": metric(50)}});
    let applier = FieldManager::new(v2, "me", "t2");
    assert_eq!(
        applier.apply(Some(&live), &config, false).unwrap_err().message,
        "Apply failed with 1 conflict: conflict with \"old\" using autoscaling/v1: \
         .spec.targetCPUUtilizationPercentage"
    );
}

#[test]
fn apply_in_another_version_removes_omitted_fields() {
    let v1 = by_path("autoscaling", "v1", "horizontalpodautoscalers").unwrap();
    let v2 = kind("horizontalpodautoscalers.autoscaling");
    let config = |version: &str, spec: Value| {
        json!({"apiVersion": version, "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "web"}, "spec": spec})
    };
    let old = json!({"maxReplicas": 9, "minReplicas": 4, "targetCPUUtilizationPercentage": 40});
    let old = config("autoscaling/v1", old);
    let mut live = FieldManager::new(v1, "me", "t1").apply(None, &old, false).unwrap();
    v1.to_stored(&mut live);
    assert_eq!(live["spec"]["minReplicas"], 4);
    let new = config("autoscaling/v2", json!({"maxReplicas": 9}));
    let applied = FieldManager::new(v2, "me", "t2").apply(Some(&live), &new, false).unwrap();
    assert_eq!(managers(&applied), [("me", "", "t2")]);
    assert_eq!(owned(&applied, "me", "")["f:spec"], json!({"f:maxReplicas": {}}));
    assert_ne!(applied["spec"]["minReplicas"], 4);
}

#[test]
fn applied_zero_value_gives_a_new_manager_its_time() {
    let live = replica_set();
    for (spec, time) in
        [(json!({"replicas": 2}), ""), (json!({"replicas": 2, "minReadySeconds": 0}), "t2")]
    {
        let config = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "spec": spec});
        let applied = writer("replicasets.apps", "jane", "t2").apply(Some(&live), &config, false);
        assert!(managers(&applied.unwrap()).contains(&("jane", "", time)));
    }
}

#[test]
fn duplicates_are_found_inside_an_atomic_list() {
    let schema = kind("flowschemas.flowcontrol.apiserver.k8s.io").schema();
    let shape = Shape::new(&schema);
    let config = json!({"spec": {"rules": [{"resourceRules": [{"resources": ["pods", "pods"]}]}]}});
    assert_eq!(
        duplicate_keys(shape, &config),
        [r#".spec.rules[0].resourceRules[0].resources: duplicate entries for key [="pods"]"#]
    );
}
