//! Tests of server-side apply and of strict decoding on the scale subresource.

use kontiki_apiserver::testing::{self, admin, create, deployment, object};
use kontiki_apiserver::{Body, PatchType, WriteOptions};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{apply, assert_contains, force_apply, get, patch, put};

fn scale(spec: Value) -> Value {
    json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"}, "spec": spec})
}

#[tokio::test]
async fn applied_scale_conflicts_with_the_owner_of_the_replicas() {
    let server = testing::server().await;
    create(&server, "deployments.apps", "default", deployment("web", 2)).await;
    let web = object("deployments.apps", "default", "web");
    let target = web.clone().with(Subresource::Scale);
    let one = scale(json!({"replicas": 1}));
    let conflict = apply(&server, &target, "scaler", one.clone()).await.unwrap_err();
    assert_eq!(conflict.reason, Reason::Conflict);
    assert_contains(&conflict, "using apps/v1: .spec.replicas");

    let forced = force_apply(&server, &target, "scaler", one).await.unwrap();
    assert_eq!(forced["spec"]["replicas"], 1);
    let stored = get(&server, &web).await.unwrap();
    let entry = &stored["metadata"]["managedFields"][0];
    assert_eq!(
        ["manager", "operation", "subresource", "apiVersion"]
            .map(|field| entry[field].as_str().unwrap()),
        ["scaler", "Apply", "scale", "apps/v1"]
    );
    assert_eq!(entry["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
    assert_eq!(stored["spec"]["replicas"], 1);

    apply(&server, &target, "scaler", scale(json!({"replicas": 0}))).await.unwrap();
    assert_eq!(get(&server, &web).await.unwrap()["spec"]["replicas"], 0);
}

#[tokio::test]
async fn misspelled_and_oversized_replicas_are_reported() {
    let server = testing::server().await;
    create(&server, "deployments.apps", "default", deployment("web", 2)).await;
    let target = object("deployments.apps", "default", "web").with(Subresource::Scale);
    let error = put(&server, &target, scale(json!({"replicas": 1_u64 << 31}))).await;
    assert_eq!(error.unwrap_err().reason, Reason::BadRequest);
    let oversized = json!({"spec": {"replicas": 1_u64 << 31}});
    let error = patch(&server, &target, PatchType::Merge, oversized).await;
    assert_eq!(error.unwrap_err().reason, Reason::Invalid);
    let body = Body::from(scale(json!({"replica": 3})));
    let options = WriteOptions::default();
    let written = server.update(&admin(), &target, body, &options).await;
    assert_eq!(written.unwrap().warnings, ["unknown field \"spec.replica\""]);
}
