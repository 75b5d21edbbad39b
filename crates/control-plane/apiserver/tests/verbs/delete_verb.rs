//! Tests of delete: immediate, graceful, with finalizers, of namespaces and of collections.

use kontiki_apiserver::testing::{self, admin, collection, create, object, pod};
use kontiki_apiserver::{Body, DeleteOptions, ListOptions, Propagation, WriteOptions};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{
    assert_contains, create_empty, create_error, delete, exists, get, merge, post, put, remove,
};

fn map(name: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"app": name}}})
}

#[tokio::test]
async fn immediate_deletion_returns_success_status() {
    let server = testing::server().await;
    let created = create(&server, "configmaps", "default", map("a")).await;
    let target = object("configmaps", "default", "a");
    let status = delete(&server, &target).await.unwrap();
    assert_eq!((&status["kind"], &status["status"]), (&json!("Status"), &json!("Success")));
    let details = json!({"name": "a", "kind": "configmaps", "uid": created["metadata"]["uid"]});
    assert_eq!(status["details"], details);
    assert_eq!(delete(&server, &target).await.unwrap_err().reason, Reason::NotFound);
}

#[tokio::test]
async fn job_deletion_without_propagation_policy_warns() {
    let server = testing::server().await;
    let job = json!({"metadata": {"name": "once"}, "spec": {"template": {"spec": {
        "restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}});
    create(&server, "jobs.batch", "default", job).await;
    let target = object("jobs.batch", "default", "once");
    let warnings = async |propagation| {
        let options = DeleteOptions { propagation, dry_run: true, ..DeleteOptions::default() };
        let deleted = server.delete(&admin(), &target, &options).await;
        deleted.unwrap().warnings
    };
    assert!(warnings(None).await[0].starts_with("child pods are preserved by default"));
    assert_eq!(warnings(Some(Propagation::Background)).await, [""; 0]);
    let all = collection("jobs.batch", "default");
    let select = ListOptions::default();
    let options = DeleteOptions::default();
    let deleted = server.delete_collection(&admin(), &all, &options, &select).await;
    let warnings = deleted.unwrap().warnings;
    assert!(warnings[0].starts_with("child pods are preserved by default"));
}

#[tokio::test]
async fn terminating_object_blocks_its_name() {
    let server = testing::server().await;
    let mut held = map("a");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    create(&server, "configmaps", "default", held).await;
    let target = object("configmaps", "default", "a");
    delete(&server, &target).await.unwrap();
    let again = post(&server, &collection("configmaps", "default"), map("a")).await;
    assert_eq!(
        again.unwrap_err().message,
        "object is being deleted: configmaps \"a\" already exists"
    );
}

#[tokio::test]
async fn failed_preconditions_and_dry_runs_delete_nothing() {
    let server = testing::server().await;
    create(&server, "configmaps", "default", map("a")).await;
    let target = object("configmaps", "default", "a");
    let cases = [
        DeleteOptions { uid: Some("other".into()), ..DeleteOptions::default() },
        DeleteOptions { resource_version: Some("1".into()), ..DeleteOptions::default() },
    ];
    for options in cases {
        let status = server.delete(&admin(), &target, &options).await.unwrap_err();
        assert_eq!(status.reason, Reason::Conflict);
        assert_contains(&status, "in the precondition");
    }
    let dry = DeleteOptions { dry_run: true, ..DeleteOptions::default() };
    server.delete(&admin(), &target, &dry).await.unwrap();
    assert!(get(&server, &target).await.is_ok());
}

#[tokio::test]
async fn only_bound_pods_get_grace_period() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("free")).await;
    let mut bound = pod("bound");
    bound["spec"]["nodeName"] = json!("n1");
    create(&server, "pods", "default", bound).await;
    remove(&server, "pods", "default", "free").await;
    assert!(!exists(&server, "pods", "default", "free").await);
    let target = object("pods", "default", "bound");
    let marked = delete(&server, &target).await.unwrap();
    assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 30);
    assert_eq!(marked["metadata"]["deletionTimestamp"], "2026-01-01T00:00:30Z");
    assert_eq!(
        delete(&server, &target).await.unwrap(),
        marked,
        "a repeated deletion changes nothing"
    );
    let shorter = DeleteOptions { grace_period_seconds: Some(5), ..DeleteOptions::default() };
    let sooner = server.delete(&admin(), &target, &shorter).await.unwrap().object.value();
    assert_eq!(sooner["metadata"]["deletionTimestamp"], "2026-01-01T00:00:05Z");
    let now = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    server.delete(&admin(), &target, &now).await.unwrap();
    assert!(get(&server, &target).await.is_err());
}

#[tokio::test]
async fn negative_and_huge_grace_periods_are_clamped() {
    let server = testing::server().await;
    let most = i64::from(i32::MAX);
    for (name, own, requested, expected) in
        [("own", -1, None, 1), ("asked", 30, Some(-5), 1), ("long", 30, Some(i64::MAX), most)]
    {
        let mut bound = pod(name);
        bound["spec"]["nodeName"] = json!("n1");
        bound["spec"]["terminationGracePeriodSeconds"] = json!(own);
        create(&server, "pods", "default", bound).await;
        let options = DeleteOptions { grace_period_seconds: requested, ..DeleteOptions::default() };
        let target = object("pods", "default", name);
        let marked = server.delete(&admin(), &target, &options).await.unwrap();
        let marked = marked.object.value();
        let grace = &marked["metadata"]["deletionGracePeriodSeconds"];
        assert_eq!(*grace, expected, "{name}");
    }
}

#[tokio::test]
async fn removing_last_finalizer_deletes_object() {
    let server = testing::server().await;
    let mut held = map("a");
    held["metadata"]["finalizers"] = json!(["example.com/x"]);
    create(&server, "configmaps", "default", held).await;
    let target = object("configmaps", "default", "a");
    let marked = delete(&server, &target).await.unwrap();
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    assert!(get(&server, &target).await.is_ok());
    merge(&server, &target, json!({"metadata": {"finalizers": null}})).await;
    assert!(get(&server, &target).await.is_err());
}

#[tokio::test]
async fn propagation_becomes_a_finalizer() {
    let server = testing::server().await;
    for (policy, name, finalizer) in
        [(Propagation::Foreground, "f", "foregroundDeletion"), (Propagation::Orphan, "o", "orphan")]
    {
        create(&server, "configmaps", "default", map(name)).await;
        let target = object("configmaps", "default", name);
        let options = DeleteOptions { propagation: Some(policy), ..DeleteOptions::default() };
        let written = server.delete(&admin(), &target, &options).await.unwrap();
        assert_eq!(written.object.value()["metadata"]["finalizers"], json!([finalizer]));
        assert!(!written.accepted);
    }
    let mut held = map("held");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    create(&server, "configmaps", "default", held).await;
    let options = DeleteOptions {
        propagation: Some(Propagation::Background),
        orphan_dependents: Some(false),
        ..DeleteOptions::default()
    };
    let target = object("configmaps", "default", "held");
    let written = server.delete(&admin(), &target, &options).await.unwrap();
    assert!(written.accepted);
}

#[tokio::test]
async fn terminating_namespace_rejects_creates() {
    let server = testing::server().await;
    create_empty(&server, "namespaces", "", "team").await;
    let target = object("namespaces", "", "team");
    let marked = delete(&server, &target).await.unwrap();
    assert_eq!(marked["status"]["phase"], "Terminating");
    assert_eq!(marked["spec"]["finalizers"], json!(["kubernetes"]));
    let status = create_error(&server, "pods", "team", pod("web")).await;
    assert_eq!(status.reason, Reason::Forbidden);
    assert_eq!(
        status.message,
        "pods \"web\" is forbidden: unable to create new content in namespace team because it is being terminated"
    );
    assert_eq!(status.details.unwrap().causes[0].reason, "NamespaceTerminating");
    let finalize = target.clone().with(Subresource::Finalize);
    let mut done = marked;
    done["spec"]["finalizers"] = json!(["odd"]);
    let status = put(&server, &finalize, done.clone()).await.unwrap_err();
    assert_eq!(status.reason, Reason::Invalid);
    done["spec"]["finalizers"] = json!([]);
    put(&server, &finalize, done).await.unwrap();
    assert!(get(&server, &target).await.is_err());
}

#[tokio::test]
async fn delete_collection_uses_selector() {
    let server = testing::server().await;
    for name in ["a", "b"] {
        create(&server, "configmaps", "default", map(name)).await;
    }
    let select = ListOptions { label_selector: Some("app=a".into()), ..ListOptions::default() };
    let target = collection("configmaps", "default");
    let gone = server
        .delete_collection(&admin(), &target, &DeleteOptions::default(), &select)
        .await
        .unwrap();
    assert_eq!(gone.items.len(), 1);
    assert!(!exists(&server, "configmaps", "default", "a").await);
    assert!(exists(&server, "configmaps", "default", "b").await);
}

#[tokio::test]
async fn eviction_deletes_pod() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let target = object("pods", "default", "web");
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "web"}});
    let to = target.clone().with(Subresource::Eviction);
    let options = WriteOptions::default();
    let written = server.create(&admin(), &to, Body::from(eviction), &options).await.unwrap();
    assert!(written.created);
    assert_eq!(written.object.value()["status"], "Success");
    assert!(get(&server, &target).await.is_err());
}

#[tokio::test]
async fn replication_controller_orphans_pods_by_default() {
    let server = testing::server().await;
    for (name, propagation, finalizers) in [
        ("left", None, json!(["orphan"])),
        ("taken", Some(Propagation::Foreground), json!(["foregroundDeletion"])),
    ] {
        let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod("x")["spec"]});
        let controller = json!({"metadata": {"name": name}, "spec": {"template": template}});
        create(&server, "replicationcontrollers", "default", controller).await;
        let target = object("replicationcontrollers", "default", name);
        let options = DeleteOptions { propagation, ..DeleteOptions::default() };
        server.delete(&admin(), &target, &options).await.unwrap();
        let found = get(&server, &target).await.unwrap();
        assert_eq!(found["metadata"]["finalizers"], finalizers);
    }
}
