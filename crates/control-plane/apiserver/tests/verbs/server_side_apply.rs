//! Tests of server-side apply: creation, shared ownership, removal of fields, conflicts and force.

use kontiki_apiserver::testing::{self, create, deployment, object};
use kontiki_apiserver::{Body, PatchType, WriteOptions};
use kontiki_base::status::Reason;
use serde_json::{Value, json};

use super::{apply, assert_contains, force_apply, get, merge, revision};

fn map(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data})
}

fn owned(object: &Value, manager: &str) -> Value {
    let entries = object["metadata"]["managedFields"].as_array().unwrap();
    entries.iter().find(|e| e["manager"] == manager).map_or(Value::Null, |e| e["fieldsV1"].clone())
}

#[tokio::test]
async fn apply_creates_and_is_idempotent() {
    let server = testing::server().await;
    let target = object("configmaps", "default", "a");
    let options = WriteOptions { field_manager: Some("m".into()), ..WriteOptions::default() };
    let body = Body::from(map(json!({"x": "1"})));
    let format = PatchType::Apply { force: false };
    let written = server.patch(&testing::admin(), &target, format, body, &options).await.unwrap();
    assert!(written.created);
    let first = written.object.value();
    assert_eq!(owned(&first, "m"), json!({"f:data": {"f:x": {}}}));
    assert_eq!(first["metadata"]["managedFields"][0]["operation"], "Apply");
    let again = apply(&server, &target, "m", map(json!({"x": "1"}))).await.unwrap();
    assert_eq!(again, first);
}

#[tokio::test]
async fn omitted_fields_are_removed_unless_shared() {
    let server = testing::server().await;
    let target = object("configmaps", "default", "a");
    apply(&server, &target, "one", map(json!({"x": "1", "y": "1", "z": "1"}))).await.unwrap();
    let shared = apply(&server, &target, "two", map(json!({"y": "1"}))).await.unwrap();
    assert_eq!(owned(&shared, "two"), json!({"f:data": {"f:y": {}}}));
    let fewer = apply(&server, &target, "one", map(json!({"z": "2"}))).await.unwrap();
    assert_eq!(fewer["data"], json!({"y": "1", "z": "2"}));
    assert_eq!(owned(&fewer, "one"), json!({"f:data": {"f:z": {}}}));
}

#[tokio::test]
async fn conflict_names_manager_and_force_takes_ownership() {
    let server = testing::server().await;
    create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let config = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 3}});
    let status = apply(&server, &web, "me", config.clone()).await.unwrap_err();
    assert_eq!(status.reason, Reason::Conflict);
    assert_eq!(
        status.message,
        "Apply failed with 1 conflict: conflict with \"kubectl\" using apps/v1: .spec.replicas"
    );
    let causes = status.details.unwrap().causes;
    assert_eq!(causes[0].reason, "FieldManagerConflict");
    assert_eq!(causes[0].field, ".spec.replicas");
    assert_eq!(causes[0].message, "conflict with \"kubectl\" using apps/v1");
    let forced = force_apply(&server, &web, "me", config).await.unwrap();
    assert_eq!(forced["spec"]["replicas"], 3);
    assert_eq!(owned(&forced, "me"), json!({"f:spec": {"f:replicas": {}}}));
    assert!(owned(&forced, "kubectl")["f:spec"].get("f:replicas").is_none());
}

#[tokio::test]
async fn applied_zero_value_clears_and_owns_field() {
    let server = testing::server().await;
    let web = object("deployments.apps", "default", "web");
    let paused = |is_paused: bool| {
        let mut config = deployment("web", 1);
        config["spec"]["paused"] = json!(is_paused);
        config
    };
    let conflict = "Apply failed with 1 conflict: conflict with \"one\": .spec.paused";
    apply(&server, &web, "one", paused(true)).await.unwrap();
    let error = apply(&server, &web, "two", paused(false)).await;
    assert_eq!(error.unwrap_err().message, conflict);
    let runs = apply(&server, &web, "one", paused(false)).await.unwrap();
    assert!(runs["spec"].get("paused").is_none(), "{runs}");
    // Applying the same value shares ownership instead of conflicting.
    apply(&server, &web, "two", paused(false)).await.unwrap();
    let error = apply(&server, &web, "three", paused(true)).await;
    assert_eq!(error.unwrap_err().reason, Reason::Conflict);
}

#[tokio::test]
async fn update_takes_ownership_of_changed_fields() {
    let server = testing::server().await;
    let target = object("configmaps", "default", "a");
    apply(&server, &target, "one", map(json!({"x": "1", "y": "1"}))).await.unwrap();
    let patched = merge(&server, &target, json!({"data": {"x": "2"}})).await;
    assert_eq!(owned(&patched, "one"), json!({"f:data": {"f:y": {}}}));
    assert_eq!(owned(&patched, "kubectl"), json!({"f:data": {"f:x": {}}}));
    let status = apply(&server, &target, "one", map(json!({"x": "1"}))).await.unwrap_err();
    assert!(
        status.message.ends_with("conflict with \"kubectl\" using v1: .data.x"),
        "{}",
        status.message
    );
}

#[tokio::test]
async fn keyed_lists_merge_by_key() {
    let server = testing::server().await;
    let web = object("services", "default", "web");
    let service = |port: u16, name: &str| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
            "spec": {"ports": [{"port": port, "name": name}]}})
    };
    apply(&server, &web, "one", service(80, "http")).await.unwrap();
    let both = apply(&server, &web, "two", service(443, "https")).await.unwrap();
    let ports: Vec<u64> = both["spec"]["ports"]
        .as_array()
        .unwrap()
        .iter()
        .map(|p| p["port"].as_u64().unwrap())
        .collect();
    assert_eq!(ports, [80, 443]);
    let key = "k:{\"port\":443,\"protocol\":\"TCP\"}";
    let expected = json!({"f:spec": {"f:ports": {key: {".": {}, "f:name": {}, "f:port": {}}}}});
    assert_eq!(owned(&both, "two"), expected);
}

#[tokio::test]
async fn rejects_duplicate_list_keys() {
    let server = testing::server().await;
    let mut web = deployment("web", 1);
    web["apiVersion"] = json!("apps/v1");
    web["kind"] = json!("Deployment");
    let container = &mut web["spec"]["template"]["spec"]["containers"][0];
    container["env"] =
        json!([{"name": "A", "value": "1"}, {"name": "B"}, {"name": "A", "value": "2"}]);
    let target = object("deployments.apps", "default", "web");
    let error = apply(&server, &target, "m", web).await.unwrap_err();
    assert_eq!(
        error.message,
        "failed to create typed patch object (default/web; apps/v1, Kind=Deployment): \
         .spec.template.spec.containers[name=\"app\"].env: duplicate entries for key [name=\"A\"]"
    );
}

#[tokio::test]
async fn rejects_invalid_apply_requests() {
    let server = testing::server().await;
    let target = object("configmaps", "default", "a");
    let mut managed = map(json!({}));
    managed["metadata"]["managedFields"] = json!([{}]);
    let mut unknown = map(json!({}));
    unknown["datum"] = json!(1);
    let mut unknowns = unknown.clone();
    unknowns["more"] = json!({});
    let cases = [
        ("", map(json!({})), "is required for apply patch"),
        ("m", managed, "metadata.managedFields must be nil"),
        ("m", unknown, ": .datum: field not declared in schema"),
        (
            "m",
            unknowns,
            "errors:\n  .datum: field not declared in schema\n  .more: field not declared in schema",
        ),
        (
            "m",
            json!({"apiVersion": "v2", "kind": "ConfigMap"}),
            "does not match the expected API version",
        ),
    ];
    for (manager, config, message) in cases {
        let status = apply(&server, &target, manager, config).await.unwrap_err();
        assert_contains(&status, message);
    }
    assert!(get(&server, &target).await.is_err());
}

#[tokio::test]
async fn untracked_fields_belong_to_before_first_apply() {
    let server = testing::server().await;
    let target = object("configmaps", "default", "a");
    create(&server, "configmaps", "default", map(json!({"x": "1"}))).await;
    let reset = json!({"metadata": {"managedFields": [{}]}});
    let bare = merge(&server, &target, reset).await;
    assert!(bare["metadata"].get("managedFields").is_none(), "{bare}");
    let applied = apply(&server, &target, "m", map(json!({"x": "1", "y": "2"}))).await.unwrap();
    assert_eq!(owned(&applied, "before-first-apply"), json!({"f:data": {".": {}, "f:x": {}}}));
    assert_eq!(owned(&applied, "m"), json!({"f:data": {"f:x": {}, "f:y": {}}}));
    assert!(revision(&applied) > revision(&bare));
}
