//! Tests of custom resources whose definition changes while they exist.

use futures::FutureExt as _;

use super::*;

const V1: &str = "/spec/versions/0/schema/openAPIV3Schema/properties";

fn crd() -> Target {
    object(CRD_RESOURCE, "", "crontabs.stable.example.com")
}

async fn redefine(server: &ApiServer, path: &str, value: Value) {
    patch(server, &crd(), Json, json!([{"op": "add", "path": path, "value": value}]))
        .await
        .unwrap();
}

#[tokio::test]
async fn reordered_keyed_list_counts_as_unchanged() {
    let server = server().await;
    let ports =
        |names: [&str; 2]| json!({"cron": "a", "ports": names.map(|it| json!({"name": it}))});
    create_crontab(&server, "a", ports(["x", "y"])).await.unwrap();
    redefine(&server, &format!("{V1}/spec/properties/ports/maxItems"), json!(1)).await;
    let rules = json!([{"rule": "size(self.ports) < 2"}]);
    redefine(&server, &format!("{V1}/spec/x-kubernetes-validations"), rules).await;
    let a = target(&server, "v1", "a");
    let reordered = merge(&server, &a, json!({"spec": ports(["y", "x"])})).await;
    assert_eq!(reordered["spec"]["ports"][0]["name"], "y");
    let changed = patch(&server, &a, Merge, json!({"spec": ports(["y", "z"])})).await;
    assert_contains(&changed.unwrap_err(), "must have at most 1 item");
}

#[tokio::test]
async fn api_version_is_validated_in_every_update() {
    let server = server().await;
    create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    redefine(&server, &format!("{V1}/apiVersion"), json!({"type": "string", "pattern": "v2$"}))
        .await;
    let change = json!({"spec": {"cron": "b"}});
    let error = patch(&server, &target(&server, "v1", "a"), Merge, change).await.unwrap_err();
    assert_contains(&error, "apiVersion in body should match");
}

#[tokio::test]
async fn applied_null_is_refused_until_the_field_is_nullable() {
    let server = server().await;
    let applied = async |ports: Value| {
        let mut config = crontab("a", json!({"cron": "a", "replicas": null, "ports": ports}));
        config["status"] = Value::Null;
        let a = target(&server, "v1", "a");
        apply(&server, &a, "me", config).await?;
        get(&server, &a).await.map(|mut it| it["spec"].take())
    };
    let refusal = "spec.ports in body must be of type array";
    assert_contains(&applied(Value::Null).await.unwrap_err(), refusal);
    applied(json!([{"name": "x"}])).await.unwrap();
    assert_contains(&applied(Value::Null).await.unwrap_err(), refusal);
    redefine(&server, &format!("{V1}/spec/properties/ports/nullable"), json!(true)).await;
    let expected = json!({"cron": "a", "replicas": 1, "ports": null});
    assert_eq!(applied(Value::Null).await.unwrap(), expected);
}

#[tokio::test]
async fn default_of_an_embedded_resource_has_no_unknown_metadata() {
    let server = server().await;
    let embedded = json!({
        "type": "object", "x-kubernetes-embedded-resource": true,
        "x-kubernetes-preserve-unknown-fields": true,
        "default": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "unknown": 1}},
    });
    redefine(&server, &format!("{V1}/template"), embedded).await;
    let created = create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    assert_eq!(created["template"]["metadata"], json!({"name": "p"}));
}

#[tokio::test]
async fn scaling_takes_the_replicas_from_owners_in_every_version() {
    let server = server().await;
    for index in [0, 1] {
        let spec = format!("/spec/versions/{index}/schema/openAPIV3Schema/properties/spec");
        redefine(&server, &format!("{spec}/properties/size"), json!({"type": "integer"})).await;
    }
    let path = "/spec/versions/0/subresources/scale/specReplicasPath";
    redefine(&server, path, json!(".spec.size")).await;
    let a = target(&server, "v1", "a");
    apply(&server, &a, "me", crontab("a", json!({"cron": "a", "size": 2}))).await.unwrap();
    let scale = target(&server, "v2", "a").with(Subresource::Scale);
    merge(&server, &scale, json!({"spec": {"replicas": 3}})).await;
    let applier = &get(&server, &a).await.unwrap()["metadata"]["managedFields"][0];
    assert_eq!(applier["fieldsV1"], json!({"f:spec": {"f:cron": {}}}));
}

#[tokio::test]
async fn watch_ends_when_the_spec_changes_or_the_definition_is_gone() {
    let server = server().await;
    let watch = async || {
        server.watch(&admin(), &target(&server, "v1", ""), &WatchOptions::default()).await.unwrap()
    };
    let mut events = watch().await;
    merge(&server, &crd(), json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert!(events.next().now_or_never().is_none());
    create_crontab(&server, "a", json!({"cron": "a"})).await.unwrap();
    redefine(&server, "/spec/versions/1/served", json!(false)).await;
    assert!(matches!(events.next().await, Some(Ok(WatchEvent::Added(_)))));
    assert!(matches!(events.next().now_or_never(), Some(None)));

    let mut events = watch().await;
    events.next().await.unwrap().unwrap();
    delete(&server, &crd()).await.unwrap();
    assert!(events.next().now_or_never().is_none());
    merge(&server, &crd(), json!({"metadata": {"finalizers": null}})).await;
    assert!(matches!(events.next().now_or_never(), Some(None)));
}

#[tokio::test]
async fn list_that_becomes_atomic_belongs_to_all_owners_of_its_items() {
    let server = server().await;
    let a = target(&server, "v1", "a");
    for manager in ["x", "y"] {
        let config = crontab("a", json!({"cron": "a", "ports": [{"name": manager}]}));
        apply(&server, &a, manager, config).await.unwrap();
    }
    let item = json!({"type": "object", "properties": {"name": {"type": "string"}}});
    let atomic = json!({"type": "array", "items": item});
    redefine(&server, &format!("{V1}/spec/properties/ports"), atomic).await;
    let replacement = crontab("a", json!({"cron": "a", "ports": [{"name": "z"}]}));
    let a = target(&server, "v1", "a");
    let error = apply(&server, &a, "x", replacement).await.unwrap_err();
    assert_eq!(error.reason, Reason::Conflict);

    // When the list has keys again, the manager `y` still owns the list, but none of its items.
    merge(&server, &a, json!({"spec": {"color": "red"}})).await;
    redefine(&server, "/spec/versions", json!([version("v1", true)])).await;
    let without = crontab("a", json!({"cron": "a"}));
    let applied = apply(&server, &target(&server, "v1", "a"), "x", without).await.unwrap();
    assert_eq!(applied["spec"]["ports"], json!([{"name": "x"}, {"name": "y"}]));
}
