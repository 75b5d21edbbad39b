//! Tests of JSON patch, merge patch and strategic merge patch.

use kontiki_apiserver::PatchType::{Json, Merge, Strategic};
use kontiki_apiserver::testing::{self, admin, create, deployment, object, pod};
use kontiki_apiserver::{Body, WriteOptions};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use serde_json::json;

use super::{create_empty, merge, patch, revision};

#[tokio::test]
async fn json_merge_and_strategic_patches_apply() {
    let server = testing::server().await;
    create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let ops = json!([{"op": "test", "path": "/spec/replicas", "value": 1},
        {"op": "replace", "path": "/spec/replicas", "value": 2}]);
    assert_eq!(patch(&server, &web, Json, ops.clone()).await.unwrap()["spec"]["replicas"], 2);
    let status = patch(&server, &web, Json, ops).await.unwrap_err();
    assert_eq!(status.reason, Reason::Invalid);
    let merged = merge(&server, &web, json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(merged["metadata"]["labels"], json!({"a": "b"}));
    let sidecar = json!({"spec": {"template": {"spec": {"containers": [{"name": "side", "image": "busybox"}]}}}});
    let both = patch(&server, &web, Strategic, sidecar.clone()).await.unwrap();
    let containers = both["spec"]["template"]["spec"]["containers"].as_array().unwrap();
    let names: Vec<&str> = containers.iter().map(|c| c["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["side", "app"]);
    let again = patch(&server, &web, Strategic, sidecar).await.unwrap();
    assert_eq!(revision(&again), revision(&both), "the same patch again writes nothing");
}

#[tokio::test]
async fn strategic_patch_ignores_kind_and_api_version() {
    let server = testing::server().await;
    create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let scale = web.clone().with(Subresource::Scale);
    // As Ansible's k8s_scale sends it.
    let change = |replicas: i64| json!({"kind": "Deployment", "metadata": {"name": "web"}, "spec": {"replicas": replicas}});
    let scaled = patch(&server, &scale, Strategic, change(3)).await.unwrap();
    assert_eq!((&scaled["kind"], &scaled["spec"]["replicas"]), (&json!("Scale"), &json!(3)));
    let error = patch(&server, &scale, Merge, change(4)).await;
    assert_eq!(error.unwrap_err().reason, Reason::BadRequest);

    let other = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": {"a": "b"}}});
    let patched = patch(&server, &web, Strategic, other).await.unwrap();
    assert_eq!(patched["kind"], "Deployment");
    assert_eq!(patched["metadata"]["labels"]["a"], "b");
}

#[tokio::test]
async fn resource_version_in_patch_is_precondition() {
    let server = testing::server().await;
    let old = create_empty(&server, "configmaps", "default", "a").await;
    let target = object("configmaps", "default", "a");
    let with = |value: &str, data: &str| json!({"metadata": {"resourceVersion": value}, "data": {"k": data}});
    let current = old["metadata"]["resourceVersion"].as_str().unwrap();
    merge(&server, &target, with(current, "1")).await;
    let status = patch(&server, &target, Merge, with(current, "2")).await.unwrap_err();
    assert_eq!(status.reason, Reason::Conflict);
}

#[tokio::test]
async fn patched_objects_are_validated_again() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let web = object("pods", "default", "web");
    let status = patch(&server, &web, Merge, json!({"spec": {"nodeName": 3}})).await.unwrap_err();
    assert_eq!(status.reason, Reason::Invalid, "{}", status.message);
    let none = object("pods", "default", "none");
    let status = patch(&server, &none, Merge, json!({})).await.unwrap_err();
    assert_eq!(status.message, "pods \"none\" not found");
    let status =
        patch(&server, &web, Strategic, json!({"metadata": {"name": "b"}})).await.unwrap_err();
    assert_eq!(status.reason, Reason::BadRequest);
    for nothing in [json!([]), json!("x"), json!(null)] {
        let whole = json!([{"op": "replace", "path": "", "value": nothing}]);
        for target in [web.clone(), web.clone().with(Subresource::Status)] {
            let status = patch(&server, &target, Json, whole.clone()).await;
            assert_eq!(status.unwrap_err().reason, Reason::Invalid, "{nothing}");
        }
    }
}

#[tokio::test]
async fn patched_metadata_is_validated() {
    let server = testing::server().await;
    create_empty(&server, "configmaps", "default", "a").await;
    let target = object("configmaps", "default", "a");
    for (metadata, reason, message) in [
        (
            json!({"generateName": "No Prefix"}),
            Reason::Invalid,
            "metadata.generateName: Invalid value",
        ),
        (json!({"name": null}), Reason::BadRequest, "name must be provided"),
        (json!({"uid": "other"}), Reason::Invalid, "metadata.uid: Invalid value"),
        (json!({"finalizers": ["a b/c"]}), Reason::Invalid, "metadata.finalizers: Invalid value"),
        (json!({"finalizers": ["mine"]}), Reason::Invalid, "nor is it fully qualified"),
    ] {
        let status =
            patch(&server, &target, Merge, json!({"metadata": metadata})).await.unwrap_err();
        assert_eq!(status.reason, reason, "{status}");
        assert!(status.message.contains(message), "{status}");
    }
    let owner =
        json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u", "controller": true});
    let patched =
        merge(&server, &target, json!({"metadata": {"ownerReferences": [owner, owner]}})).await;
    assert_eq!(patched["metadata"]["ownerReferences"], json!([owner]));
}

#[tokio::test]
async fn strategic_patch_replaces_the_selector_of_a_budget() {
    let server = testing::server().await;
    let budgets = "poddisruptionbudgets.policy";
    let budget = |label: &str| json!({"metadata": {"name": "b"}, "spec": {"selector": {"matchLabels": {label: "x"}}}});
    create(&server, budgets, "default", budget("old")).await;
    let target = object(budgets, "default", "b");
    let patched = patch(&server, &target, Strategic, budget("new")).await;
    assert_eq!(patched.unwrap()["spec"], budget("new")["spec"]);
}

#[tokio::test]
async fn patched_budget_keeps_its_revision_and_the_nulls_of_its_selector() {
    const BUDGETS: &str = "poddisruptionbudgets.policy";
    let server = testing::server().await;
    let selecting = |app| json!({"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": {"app": app}}}});
    create(&server, BUDGETS, "default", selecting(json!("web"))).await;
    let web = object(BUDGETS, "default", "web");
    let unconditional = json!({"metadata": {"resourceVersion": null}});
    let refused = patch(&server, &web, Merge, unconditional).await;
    assert_eq!(refused.unwrap_err().reason, Reason::Invalid);
    let patched = patch(&server, &web, Strategic, selecting(json!(null))).await;
    assert_eq!(patched.unwrap()["spec"]["selector"], json!({"matchLabels": {"app": ""}}));
}

#[tokio::test]
async fn patch_warns_about_the_beta_fields_that_it_drops() {
    const SLICES: &str = "resourceslices.resource.k8s.io";
    let server = testing::server().await;
    let slice = json!({"metadata": {"name": "a"}, "spec": {
        "driver": "gpu.example.com", "nodeName": "n1", "pool": {"name": "n1", "generation": 0, "resourceSliceCount": 1},
    }});
    create(&server, SLICES, "", slice).await;
    let body = Body::from(json!({"spec": {"devices": [{"name": "a", "allNodes": true}]}}));
    let target = object(SLICES, "", "a");
    let options = WriteOptions::default();
    let written = (server.patch(&admin(), &target, Merge, body, &options).await).unwrap();
    assert_eq!(
        written.warnings,
        ["spec.devices[*].allNodes: dropped, because Kontiki does not support this beta feature"]
    );
}
