//! Tests of custom resources with every verb.

mod redefinition;

use futures::StreamExt as _;
use kontiki_apiserver::PatchType::{Json, Merge, Strategic};
use kontiki_apiserver::testing::{self, admin, define, object};
use kontiki_apiserver::{
    ApiServer, Body, FieldValidation, ListOptions, PatchType, Target, WatchEvent, WatchOptions,
    WriteOptions, convert_item,
};
use kontiki_base::resources::ResourceId;
use kontiki_base::status::{Reason, Status};
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{apply, assert_contains, delete, force_apply, get, list_as, merge, patch, post, put};

fn version(name: &str, is_stored: bool) -> Value {
    json!({
        "name": name, "served": true, "storage": is_stored,
        "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.replicas",
            "statusReplicasPath": ".status.replicas", "labelSelectorPath": ".status.selector"}},
        "selectableFields": [{"jsonPath": ".spec.color"}],
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {
            "spec": {"type": "object", "required": ["cron"],
                "x-kubernetes-validations": [{"rule": "self.replicas <= 5", "message": "too many"}],
                "properties": {
                    "cron": {"type": "string", "pattern": "^\\S+( \\S+)*$"},
                    "color": {"type": "string"},
                    "replicas": {"type": "integer", "minimum": 1, "maximum": 10, "default": 1},
                    "ports": {"type": "array", "x-kubernetes-list-type": "map",
                        "x-kubernetes-list-map-keys": ["name"],
                        "items": {"type": "object", "required": ["name"], "properties": {
                            "name": {"type": "string"}, "port": {"type": "integer"}}}},
                }},
            "status": {"type": "object", "properties": {"replicas": {"type": "integer"},
                "selector": {"type": "string"}}},
        }}},
    })
}

fn definition(versions: &[Value]) -> Value {
    json!({
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {"group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab"}, "versions": versions},
    })
}

fn target(server: &ApiServer, version: &str, name: &str) -> Target {
    let kinds = server.kinds();
    let kind = kinds.by_path("stable.example.com", version, "crontabs");
    Target::object(kind.expect("a served version"), "default", name)
}

fn crontab(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab",
        "metadata": {"name": name}, "spec": spec})
}

async fn server() -> ApiServer {
    let server = testing::server().await;
    define(&server, definition(&[version("v1", true), version("v2", false)])).await;
    server
}

async fn create_crontab(server: &ApiServer, name: &str, spec: Value) -> Result<Value, Status> {
    let collection = target(server, "v1", "");
    let written = post(server, &collection, crontab(name, spec)).await?;
    Ok(written.object.value())
}

#[tokio::test]
async fn objects_are_pruned_defaulted_and_checked() {
    let server = server().await;
    let created = create_crontab(&server, "a", json!({"cron": "* *", "x": 1})).await.unwrap();
    assert_eq!(created["spec"], json!({"cron": "* *", "replicas": 1}));
    assert_eq!(created["metadata"]["generation"], 1);
    for (spec, expected) in [
        (json!({}), "spec.cron: Required value"),
        (
            json!({"cron": 1}),
            "spec.cron: Invalid value: \"integer\": spec.cron in body must be of type string: \"integer\"",
        ),
        (
            json!({"cron": "a", "replicas": 11}),
            "spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10",
        ),
        (json!({"cron": "a", "replicas": 7}), "spec: Invalid value: too many"),
        (
            json!({"cron": "a", "ports": [{"name": "x"}, {"name": "x"}]}),
            "spec.ports[1]: Duplicate value: {\"name\":\"x\"}",
        ),
    ] {
        let error = create_crontab(&server, "b", spec).await.unwrap_err();
        assert_eq!(error.reason, Reason::Invalid);
        assert_contains(&error, expected);
    }
    let strict =
        WriteOptions { field_validation: FieldValidation::Strict, ..WriteOptions::default() };
    let body = Body::from(crontab("c", json!({"cron": "a", "x": 1})));
    let error = server.create(&admin(), &target(&server, "v1", ""), body, &strict).await;
    assert_eq!(
        error.unwrap_err().message,
        "CronTab in version \"v1\" cannot be handled as a CronTab: strict decoding error: unknown field \"spec.x\""
    );
    // Argo CD's finalizer has no path. Custom resources accept it with a warning, built-in kinds
    // reject it.
    let finalizers = json!(["resources-finalizer.argocd.argoproj.io"]);
    let mut held = crontab("d", json!({"cron": "a"}));
    held["metadata"]["finalizers"] = finalizers.clone();
    let options = WriteOptions::default();
    let written =
        server.create(&admin(), &target(&server, "v1", ""), Body::from(held), &options).await;
    let warnings = written.unwrap().warnings;
    assert!(warnings[0].contains("including a path (/)"), "{warnings:?}");
    let map = json!({"metadata": {"name": "d", "finalizers": finalizers}});
    let error = post(&server, &testing::collection("configmaps", "default"), map).await;
    let message = error.unwrap_err().message;
    assert!(message.contains("nor is it fully qualified"), "{message}");
}

#[tokio::test]
async fn updates_bump_generation_and_status_is_separate() {
    let server = server().await;
    let mut object = create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    let object_target = target(&server, "v1", "a");
    object["spec"]["color"] = json!("red");
    object["status"] = json!({"replicas": 9});
    let updated = put(&server, &object_target, object).await.unwrap();
    assert_eq!(updated["metadata"]["generation"], 2);
    assert!(updated["status"].is_null());
    let status = object_target.clone().with(Subresource::Status);
    let mut object = updated.clone();
    object["status"] = json!({"replicas": 1});
    object["spec"]["color"] = json!("blue");
    let updated = put(&server, &status, object).await.unwrap();
    assert_eq!(updated["status"]["replicas"], 1);
    assert_eq!(updated["spec"]["color"], "red");
    assert_eq!(updated["metadata"]["generation"], 2);
    let mut unpinned = updated;
    unpinned["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    let error = put(&server, &object_target, unpinned).await.unwrap_err();
    assert_contains(&error, "must be specified for an update");
}

#[tokio::test]
async fn supports_json_and_merge_but_not_strategic_patch() {
    let server = server().await;
    create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    let object_target = target(&server, "v1", "a");
    let merged = patch(&server, &object_target, Merge, json!({"spec": {"color": "red"}})).await;
    assert_eq!(merged.unwrap()["spec"]["color"], "red");
    let ops = json!([{"op": "replace", "path": "/spec/color", "value": "blue"}]);
    let patched = patch(&server, &object_target, Json, ops).await;
    assert_eq!(patched.unwrap()["spec"]["color"], "blue");
    let error = patch(&server, &object_target, Strategic, json!({})).await.unwrap_err();
    assert_eq!(error.reason, Reason::UnsupportedMediaType);
}

#[tokio::test]
async fn apply_owns_entries_of_map_lists() {
    let server = server().await;
    let object_target = target(&server, "v1", "a");
    let ports = |list: Value| crontab("a", json!({"cron": "a", "ports": list}));
    let one = ports(json!([{"name": "x", "port": 1}]));
    apply(&server, &object_target, "one", one).await.unwrap();
    let two = json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab",
        "metadata": {"name": "a"}, "spec": {"ports": [{"name": "y", "port": 2}]}});
    let both = apply(&server, &object_target, "two", two).await.unwrap();
    assert_eq!(both["spec"]["ports"].as_array().unwrap().len(), 2);
    let taken = ports(json!([{"name": "y", "port": 3}]));
    let conflict = apply(&server, &object_target, "one", taken.clone()).await.unwrap_err();
    assert_eq!(conflict.reason, Reason::Conflict);
    assert_eq!(
        conflict.message,
        "Apply failed with 1 conflict: conflict with \"two\": .spec.ports[name=\"y\"].port"
    );
    let forced = force_apply(&server, &object_target, "one", taken).await.unwrap();
    assert_eq!(forced["spec"]["ports"], json!([{"name": "y", "port": 3}]));
}

#[tokio::test]
async fn apply_prunes_objects_without_properties() {
    let server = testing::server().await;
    let mut version = version("v1", true);
    let fields = &mut version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"];
    fields["free"] = json!({"type": "array", "items": {"type": "object"}});
    define(&server, definition(&[version])).await;
    let object_target = target(&server, "v1", "a");
    let config = crontab("a", json!({"cron": "a", "free": [{"x": 1}]}));
    let applied = apply(&server, &object_target, "m", config).await.unwrap();
    assert_eq!(applied["spec"]["free"], json!([{}]));
    let config = crontab("a", json!({"cron": "a", "other": 1}));
    let error = apply(&server, &object_target, "m", config).await.unwrap_err();
    assert_contains(&error, ".spec.other: field not declared in schema");
}

#[tokio::test]
async fn scale_uses_paths_from_definition() {
    let server = server().await;
    create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    let scale = target(&server, "v1", "a").with(Subresource::Scale);
    let read = get(&server, &scale).await.unwrap();
    assert_eq!(read["spec"]["replicas"], 1);
    let change = json!({"spec": {"replicas": 4}});
    let scaled = merge(&server, &scale, change).await;
    assert_eq!(scaled["kind"], "Scale");
    assert_eq!(scaled["spec"]["replicas"], 4);
    let object = get(&server, &target(&server, "v1", "a")).await.unwrap();
    assert_eq!(object["spec"]["replicas"], 4);
}

#[tokio::test]
async fn objects_are_returned_in_requested_version() {
    let server = server().await;
    create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    let converted = get(&server, &target(&server, "v2", "a")).await.unwrap();
    assert_eq!(converted["apiVersion"], "stable.example.com/v2");
    let second = target(&server, "v2", "");
    let mut body = crontab("b", json!({"cron": "b"}));
    body["apiVersion"] = json!("stable.example.com/v2");
    let create_crontab = post(&server, &second, body).await.unwrap();
    assert_eq!(create_crontab.object.value()["apiVersion"], "stable.example.com/v2");
    let all = target(&server, "v1", "");
    let page = list_as(&server, &admin(), &all).await;
    for item in page.unwrap().items.iter_lazy() {
        assert_eq!(item.value()["apiVersion"], "stable.example.com/v1");
    }
}

#[tokio::test]
async fn defaults_of_the_stored_version_show_in_the_others() {
    let server = testing::server().await;
    let mut stored = version("v1", true);
    let spec = &mut stored["schema"]["openAPIV3Schema"]["properties"]["spec"];
    spec["properties"]["color"]["default"] = json!("red");
    define(&server, definition(&[stored, version("v2", false)])).await;
    let mut body = crontab("a", json!({"cron": "a"}));
    body["apiVersion"] = json!("stable.example.com/v2");
    let create_crontab = post(&server, &target(&server, "v2", ""), body).await.unwrap();
    assert_eq!(create_crontab.object.value()["spec"]["color"], "red");
    for version in ["v1", "v2"] {
        let read = get(&server, &target(&server, version, "a")).await.unwrap();
        assert_eq!(read["spec"]["color"], "red", "{version}");
    }
}

#[tokio::test]
async fn new_defaults_apply_to_existing_objects() {
    let server = server().await;
    create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    let object_target = object(CRD_RESOURCE, "", "crontabs.stable.example.com");
    let mut changed = get(&server, &object_target).await.unwrap();
    let properties = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let properties = changed.pointer_mut(properties).unwrap();
    properties["fresh"] = json!({"type": "string", "default": "new"});
    put(&server, &object_target, changed).await.unwrap();
    let read = get(&server, &target(&server, "v1", "a")).await.unwrap();
    assert_eq!(read["spec"]["fresh"], "new");
    let all = target(&server, "v1", "");
    let page = list_as(&server, &admin(), &all).await;
    let listed = convert_item(&all.kind, &page.unwrap().items[0]).unwrap();
    assert_eq!(listed.value()["spec"]["fresh"], "new");
}

#[tokio::test]
async fn selectable_fields_filter_lists_and_watches() {
    let server = server().await;
    for (name, color) in [("a", "red"), ("b", "blue")] {
        create_crontab(&server, name, json!({"cron": "a", "color": color})).await.unwrap();
    }
    let select = |field: &str| ListOptions {
        field_selector: Some(field.to_owned()),
        ..ListOptions::default()
    };
    let all = target(&server, "v1", "");
    let page = server.list(&admin(), &all, &select("spec.color=red")).await.unwrap();
    assert_eq!(page.items.len(), 1);
    let error = server.list(&admin(), &all, &select("spec.cron=a")).await.unwrap_err();
    assert_eq!(error.message, "field label not supported: spec.cron");
    let options = WatchOptions {
        field_selector: Some("spec.color=blue".to_owned()),
        ..WatchOptions::default()
    };
    let mut events = server.watch(&admin(), &all, &options).await.unwrap();
    let first = events.next().await.unwrap().unwrap();
    assert!(matches!(first, WatchEvent::Added(object) if &*object.key.name == "b"));
    let blue = json!({"spec": {"color": "blue"}});
    patch(&server, &target(&server, "v1", "a"), Merge, blue).await.unwrap();
    let second = events.next().await.unwrap().unwrap();
    assert!(matches!(second, WatchEvent::Added(object) if &*object.key.name == "a"));
}

#[tokio::test]
async fn terminating_definition_rejects_creates() {
    let server = server().await;
    create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    let collection = target(&server, "v1", "");
    let object_target = object(CRD_RESOURCE, "", "crontabs.stable.example.com");
    let terminating = delete(&server, &object_target).await.unwrap();
    assert_eq!(
        terminating["metadata"]["finalizers"],
        json!(["customresourcecleanup.apiextensions.k8s.io"])
    );
    // A request that resolved its kind before the deletion is rejected too.
    let error = post(&server, &collection, crontab("b", json!({"cron": "b"}))).await;
    assert_eq!(error.unwrap_err().reason, Reason::Forbidden);
    let error = create_crontab(&server, "b", json!({"cron": "b"})).await.unwrap_err();
    assert_contains(&error, "create not allowed while custom resource definition is terminating");
    let dry_run =
        WriteOptions { dry_run: true, field_manager: Some("me".into()), ..WriteOptions::default() };
    let new = target(&server, "v1", "b");
    let body = Body::from(crontab("b", json!({"cron": "b"})));
    let applied =
        server.patch(&admin(), &new, PatchType::Apply { force: false }, body, &dry_run).await;
    assert_eq!(applied.unwrap_err().reason, Reason::Forbidden);
    assert!(get(&server, &target(&server, "v1", "a")).await.is_ok());
    let free = json!({"metadata": {"finalizers": null}});
    merge(&server, &object_target, free).await;
    assert!(server.kinds().by_resource(&ResourceId::new("crontabs.stable.example.com")).is_none());
}

#[tokio::test]
async fn dry_runs_and_unknown_versions_write_nothing() {
    let server = server().await;
    let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let body = Body::from(crontab("a", json!({"cron": "a"})));
    let collection = target(&server, "v2", "");
    let mut value = body.value.clone();
    value["apiVersion"] = json!("stable.example.com/v2");
    let rendered = server.create(&admin(), &collection, Body::from(value), &options).await;
    let rendered = rendered.unwrap().object.value();
    assert_eq!(rendered["apiVersion"], "stable.example.com/v2");
    assert_eq!(rendered["spec"]["replicas"], 1);
    let there = get(&server, &target(&server, "v1", "a")).await.unwrap_err();
    assert_eq!(there.reason, Reason::NotFound);
    let config = crontab("a", json!({"cron": "a", "nope": 1}));
    let format = PatchType::Apply { force: false };
    let error = patch(&server, &target(&server, "v1", "a"), format, config).await;
    assert!(error.is_err());
}

/// Gives `spec.color` a default in one version, and in no other.
async fn set_default_color(server: &ApiServer, name: &str, color: &str) {
    let mut versions = [version("v1", true), version("v2", false)];
    let changed = versions.iter_mut().find(|it| it["name"] == name).unwrap();
    let spec = &mut changed["schema"]["openAPIV3Schema"]["properties"]["spec"];
    spec["properties"]["color"]["default"] = json!(color);
    let definition = object(CRD_RESOURCE, "", "crontabs.stable.example.com");
    merge(server, &definition, json!({"spec": {"versions": versions}})).await;
}

#[tokio::test]
async fn write_is_stored_whichever_default_it_equals() {
    for (version, shown, generation) in [("v2", Value::Null, 2), ("v1", json!("red"), 1)] {
        let server = server().await;
        create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
        set_default_color(&server, version, "red").await;
        let crontab = target(&server, version, "a");
        let change = json!({"spec": {"color": "red"}});
        assert_eq!(get(&server, &crontab).await.unwrap()["spec"]["color"], shown, "{version}");
        let written = merge(&server, &crontab, change.clone()).await;
        assert_eq!(written["metadata"]["generation"], generation, "{version}");
        assert_eq!(merge(&server, &crontab, change).await, written, "a repetition is no change");

        set_default_color(&server, version, "blue").await;
        let read = get(&server, &target(&server, "v1", "a")).await.unwrap();
        assert_eq!(read["spec"]["color"], "red", "{version}");
    }
}
