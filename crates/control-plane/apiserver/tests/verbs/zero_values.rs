//! Tests of the fields that upstream writes even if they are unset.

use kontiki_apiserver::PatchType::Json;
use kontiki_apiserver::testing::{self, MemoryStore, create, creation, deployment, object};
use kontiki_state::Proposal;
use serde_json::json;

use super::{create_empty, force_apply, get, merge, patch, put};

#[tokio::test]
async fn unset_fields_are_stored_and_can_be_patched() {
    let server = testing::server().await;
    let node = json!({"metadata": {"name": "n"}, "status": {"nodeInfo": {"kubeletVersion": "v1"}}});
    let node = create(&server, "nodes", "", node).await;
    assert_eq!(node["status"]["nodeInfo"]["machineID"], "");

    let leases = "leases.coordination.k8s.io";
    create_empty(&server, leases, "default", "l").await;
    let add = json!([{"op": "add", "path": "/spec/holderIdentity", "value": "me"}]);
    let lease = patch(&server, &object(leases, "default", "l"), Json, add).await;
    assert_eq!(lease.unwrap()["spec"], json!({"holderIdentity": "me"}));
}

#[tokio::test]
async fn object_of_an_older_version_gains_zero_values_without_a_new_generation() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let mut old = create(&server, "deployments.apps", "default", deployment("model", 1)).await;
    old["metadata"] = json!({"name": "web", "generation": 1});
    old["spec"]["template"]["spec"]["securityContext"]["sysctls"] = json!([{"name": "kernel.sem"}]);
    let web = object("deployments.apps", "default", "web");
    memory.lag_behind(Proposal::batch(vec![creation("deployments.apps", "default", old)]));
    let old = get(&server, &web).await.unwrap();

    assert_eq!(put(&server, &web, old.clone()).await.unwrap(), old);
    let new = merge(&server, &web, json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(new["metadata"]["generation"], 1);
    assert_eq!(new["spec"]["template"]["spec"]["securityContext"]["sysctls"][0]["value"], "");
}

#[tokio::test]
async fn applied_null_resets_its_field() {
    let server = testing::server().await;
    create(&server, "deployments.apps", "default", deployment("web", 3)).await;
    let web = object("deployments.apps", "default", "web");
    let config = json!({"metadata": {"creationTimestamp": null}, "spec": {"replicas": null}});
    let applied = force_apply(&server, &web, "m", config).await.unwrap();
    assert_eq!(applied["spec"]["replicas"], 1);
    assert!(applied["metadata"]["creationTimestamp"].is_string());
}
