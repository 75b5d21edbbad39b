//! Tests of update: optimistic concurrency, no-ops, status and scale.

use kontiki_apiserver::testing::{self, admin, create, deployment, object};
use kontiki_apiserver::{Body, PatchType, WriteOptions};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use serde_json::json;

use super::{assert_contains, assert_status, fetch, get, put, revision};

const MODIFIED: &str = "Operation cannot be fulfilled on deployments.apps \"web\": the object has been modified; please \
                        apply your changes to the latest version and try again";

#[tokio::test]
async fn stale_revision_conflicts_and_missing_revision_overwrites() {
    let server = testing::server().await;
    let old = create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let mut two = old.clone();
    two["spec"]["replicas"] = json!(2);
    let new = put(&server, &web, two).await.unwrap();
    assert!(revision(&new) > revision(&old));
    assert_eq!(new["metadata"]["generation"], 2);
    let status = put(&server, &web, old).await.unwrap_err();
    assert_status(&status, Reason::Conflict, MODIFIED);
    let forced = put(&server, &web, deployment("web", 3)).await.unwrap();
    assert_eq!(forced["spec"]["replicas"], 3);
    assert_eq!(forced["metadata"]["uid"], new["metadata"]["uid"]);
}

#[tokio::test]
async fn no_op_update_writes_nothing() {
    let server = testing::server().await;
    let old = create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let new = put(&server, &web, old.clone()).await.unwrap();
    assert_eq!(new, old);
    assert_eq!(put(&server, &web, deployment("web", 1)).await.unwrap(), old);
}

/// Compares a Deployment from a Helm chart with what client-go sends back after reading it.
#[tokio::test]
async fn client_go_round_trip_is_no_op() {
    let server = testing::server().await;
    let mut chart = deployment("web", 1);
    chart["spec"]["paused"] = json!(false);
    chart["spec"]["template"]["spec"] = json!({
        "hostNetwork": false, "priorityClassName": "", "nodeSelector": {}, "tolerations": [],
        "volumes": [{"name": "cache", "ephemeral": {"volumeClaimTemplate": {"spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1024Mi"}}}}}}],
        "containers": [{"name": "app", "image": "nginx", "args": [], "env": [{"name": "A", "value": ""}],
            "resources": {"limits": {"cpu": "1000m", "memory": "0.5Gi"}}}],
    });
    let old = create(&server, "deployments.apps", "default", chart).await;
    let read = json!({
        "kind": "Deployment", "apiVersion": "apps/v1", "metadata": old["metadata"],
        "spec": {
            "replicas": 1,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"creationTimestamp": null, "labels": {"app": "web"}},
                "spec": {
                    "volumes": [{"name": "cache", "ephemeral": {"volumeClaimTemplate": {
                        "metadata": {"creationTimestamp": null},
                        "spec": {"accessModes": ["ReadWriteOnce"],
                            "resources": {"requests": {"storage": "1Gi"}}, "volumeMode": "Filesystem"},
                    }}}],
                    "containers": [{
                        "name": "app", "image": "nginx", "env": [{"name": "A"}],
                        "resources": {"limits": {"cpu": "1", "memory": "512Mi"}},
                        "terminationMessagePath": "/dev/termination-log",
                        "terminationMessagePolicy": "File", "imagePullPolicy": "Always",
                    }],
                    "restartPolicy": "Always", "terminationGracePeriodSeconds": 30,
                    "dnsPolicy": "ClusterFirst", "securityContext": {},
                    "schedulerName": "default-scheduler",
                },
            },
            "strategy": {"type": "RollingUpdate",
                "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": "25%"}},
            "revisionHistoryLimit": 10, "progressDeadlineSeconds": 600,
        },
        "status": {},
    });
    let web = object("deployments.apps", "default", "web");
    assert_eq!(put(&server, &web, read).await.unwrap(), old);
}

#[tokio::test]
async fn uid_and_name_must_match() {
    let server = testing::server().await;
    let old = create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let mut other = old.clone();
    other["metadata"]["uid"] = json!("11111111-1111-4111-8111-111111111111");
    let status = put(&server, &web, other).await.unwrap_err();
    assert_eq!(status.reason, Reason::Conflict);
    assert_contains(&status, "Precondition failed: UID in precondition: 11111111");
    let mut renamed = old;
    renamed["metadata"]["name"] = json!("other");
    let status = put(&server, &web, renamed).await.unwrap_err();
    assert_eq!(
        status.message,
        "the name of the object (other) does not match the name on the URL (web)"
    );
    let gone = object("deployments.apps", "default", "gone");
    let status = put(&server, &gone, deployment("gone", 1)).await.unwrap_err();
    assert_eq!(status.reason, Reason::NotFound);
}

#[tokio::test]
async fn status_update_changes_only_status() {
    let server = testing::server().await;
    let old = create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let mut new = old.clone();
    new["spec"]["replicas"] = json!(9);
    new["status"] = json!({"replicas": 1, "observedGeneration": 1});
    let new = put(&server, &web.clone().with(Subresource::Status), new).await.unwrap();
    assert_eq!(new["spec"], old["spec"]);
    assert_eq!(new["status"]["replicas"], 1);
    let entries = new["metadata"]["managedFields"].as_array().unwrap();
    let status = entries.iter().find(|entry| entry["subresource"] == "status").unwrap();
    assert_eq!(
        status["fieldsV1"],
        json!({"f:status": {"f:observedGeneration": {}, "f:replicas": {}}})
    );
    let mut main = get(&server, &web).await.unwrap();
    main["status"] = json!({"replicas": 7});
    main["spec"]["replicas"] = json!(2);
    assert_eq!(put(&server, &web, main).await.unwrap()["status"]["replicas"], 1);
}

#[tokio::test]
async fn scale_reads_and_writes_replicas() {
    let server = testing::server().await;
    create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let scale_target = object("deployments.apps", "default", "web").with(Subresource::Scale);
    let mut scale = get(&server, &scale_target).await.unwrap();
    assert_eq!((&scale["kind"], &scale["spec"]["replicas"]), (&json!("Scale"), &json!(1)));
    assert_eq!(scale["status"]["selector"], "app=web");
    let stale = scale.clone();
    scale["spec"]["replicas"] = json!(4);
    let scaled = put(&server, &scale_target, scale).await.unwrap();
    assert_eq!(scaled["spec"]["replicas"], 4);
    assert_eq!(put(&server, &scale_target, stale).await.unwrap_err().reason, Reason::Conflict);
    for no_scale in [json!([]), json!("x"), json!({"spec": "x"})] {
        let error = put(&server, &scale_target, no_scale).await.unwrap_err();
        assert_eq!(error.reason, Reason::BadRequest);
    }
    let web = fetch(&server, "deployments.apps", "default", "web").await;
    let entries = web["metadata"]["managedFields"].as_array().unwrap();
    let entry = entries.iter().find(|entry| entry["subresource"] == "scale").unwrap();
    assert_eq!(entry["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
}

#[tokio::test]
async fn scale_patch_retries_after_conflict() {
    let memory = testing::MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let web = object("deployments.apps", "default", "web");
    let stored = create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    testing::overtake(&memory, &web, &stored, "controller");
    let target = web.clone().with(Subresource::Scale);
    let body = Body::from(json!({"spec": {"replicas": 5}}));
    let options = WriteOptions::default();
    let patched = server.patch(&admin(), &target, PatchType::Merge, body, &options).await;
    assert_eq!(patched.unwrap().object.value()["spec"]["replicas"], 5);
    let web = get(&server, &web).await.unwrap();
    assert_eq!(web["metadata"]["labels"], json!({"by": "controller"}));
    assert_eq!(web["spec"]["replicas"], 5);
}

#[tokio::test]
async fn dry_run_changes_nothing() {
    let server = testing::server().await;
    let old = create(&server, "deployments.apps", "default", deployment("web", 1)).await;
    let web = object("deployments.apps", "default", "web");
    let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let body = Body::from(deployment("web", 5));
    let written = server.update(&admin(), &web, body, &options).await.unwrap();
    assert_eq!(written.object.value()["spec"]["replicas"], 5);
    assert_eq!(get(&server, &web).await.unwrap(), old);
}

#[tokio::test]
async fn update_creates_if_kind_allows_it() {
    let server = testing::server().await;
    let lease = object("leases.coordination.k8s.io", "default", "l");
    let created = put(&server, &lease, json!({"spec": {"holderIdentity": "a"}})).await.unwrap();
    assert_eq!(created["spec"]["holderIdentity"], "a");
    let again = json!({"spec": {"holderIdentity": "b"}});
    let error = put(&server, &lease, again).await.unwrap_err();
    assert_eq!(
        error.message,
        "leases.coordination.k8s.io \"l\" is invalid: metadata.resourceVersion: Invalid value: 0: must be \
         specified for an update"
    );
    let map = object("configmaps", "default", "m");
    let error = put(&server, &map, json!({"data": {}})).await.unwrap_err();
    assert_eq!(error.reason, Reason::NotFound);
}

#[tokio::test]
async fn revision_zero_makes_a_write_unconditional() {
    let server = testing::server().await;
    let map = |value: &str| {
        json!({"apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": "a", "resourceVersion": "0"}, "data": {"key": value}})
    };
    let target = testing::object("configmaps", "default", "a");
    super::post(&server, &testing::collection("configmaps", "default"), map("new")).await.unwrap();
    assert_eq!(put(&server, &target, map("put")).await.unwrap()["data"]["key"], "put");
    assert_eq!(super::merge(&server, &target, map("patch")).await["data"]["key"], "patch");
    super::force_apply(&server, &target, "me", map("apply")).await.unwrap();
}
