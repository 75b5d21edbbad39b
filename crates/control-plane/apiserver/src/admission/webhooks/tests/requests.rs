//! Tests of the contents of an AdmissionReview: subresources with their own kinds, streams, and the
//! client's options.

use kontiki_scheme::kind::Subresource;

use super::*;
use crate::request::{FieldValidation, PatchType, Propagation};
use crate::testing::deployment;

fn rules(operation: &str, group: &str, resource: &str) -> Value {
    json!({"rules": [
        {"operations": [operation], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]},
    ]})
}

/// A webhook server that records and allows all requests.
pub(super) async fn recording_webhook() -> (Extension, Arc<Mutex<Vec<Value>>>) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let extension = Extension::start(&[NAME], move |_, review| {
        log.lock().push(review["request"].clone());
        reply(&review, json!({"allowed": true}))
    })
    .await;
    (extension, seen)
}

#[tokio::test]
async fn webhooks_of_each_phase_see_the_managed_fields_of_a_new_object() {
    for resource in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
        let (extension, seen) = recording_webhook().await;
        let server = extension.server().await;
        configure(&server, resource, "only", vec![hook(&extension, "/all", json!({}))]).await;
        let stored = create(&server, "configmaps", "default", config_map("a")).await;
        let entries = &stored["metadata"]["managedFields"];
        assert!(entries.is_array(), "{stored}");
        let request = seen.lock().pop().expect("a review");
        assert_eq!(request["object"]["metadata"]["managedFields"], *entries, "{resource}");
    }
}

#[tokio::test]
async fn scale_review_contains_scale_object() {
    let (extension, seen) = recording_webhook().await;
    let server = extension.server().await;
    create(&server, "deployments.apps", "default", deployment("web", 2)).await;
    let hooks = ["deployments", "deployments/scale", "*/scale"];
    let hooks = hooks.into_iter().enumerate().map(|(i, resource)| {
        hook(&extension, &format!("/h{i}"), rules("UPDATE", "apps", resource))
    });
    validating(&server, hooks.collect()).await;
    let target = object("deployments.apps", "default", "web").with(Subresource::Scale);
    let patch = Body::from(json!({"spec": {"replicas": 5}}));
    let options = WriteOptions {
        field_manager: Some("tester".into()),
        field_validation: FieldValidation::Strict,
        ..WriteOptions::default()
    };
    let patched = server.patch(&admin(), &target, PatchType::Merge, patch, &options).await;
    patched.expect("allowed");
    let seen = std::mem::take(&mut *seen.lock());
    assert_eq!(seen.len(), 2, "not the rule for deployments: {seen:?}");
    for request in seen {
        let scale = json!({"group": "autoscaling", "version": "v1", "kind": "Scale"});
        assert_eq!((&request["kind"], &request["requestKind"]), (&scale, &scale));
        assert_eq!(
            request["resource"],
            json!({"group": "apps", "version": "v1", "resource": "deployments"})
        );
        assert_eq!(request["subResource"], "scale");
        assert_eq!(request["object"]["kind"], "Scale");
        assert_eq!(request["object"]["spec"]["replicas"], 5);
        assert_eq!(request["oldObject"]["spec"]["replicas"], 2);
        let options = json!({"apiVersion": "meta.k8s.io/v1", "kind": "UpdateOptions", "fieldManager": "tester",
            "fieldValidation": "Strict"});
        assert_eq!(request["options"], options);
    }
}

#[tokio::test]
async fn mutated_scale_changes_workload() {
    let extension = Extension::start(&[NAME], |_, review| {
        patched(&review, &json!([{"op": "replace", "path": "/spec/replicas", "value": 3}]))
    })
    .await;
    let server = extension.server().await;
    create(&server, "deployments.apps", "default", deployment("web", 2)).await;
    let fields = rules("UPDATE", "apps", "deployments/scale");
    mutating(&server, vec![hook(&extension, "/most", fields)]).await;
    let target = object("deployments.apps", "default", "web").with(Subresource::Scale);
    let scale = json!({"metadata": {"name": "web"}, "spec": {"replicas": 9}});
    let options = WriteOptions::default();
    let written = server.update(&admin(), &target, Body::from(scale), &options).await;
    let written = written.expect("changed").object.value();
    assert_eq!((&written["kind"], &written["spec"]["replicas"]), (&json!("Scale"), &json!(3)));
}

#[tokio::test]
async fn connect_review_contains_exec_options() {
    let (extension, seen) = recording_webhook().await;
    let server = extension.server().await;
    let hooks = [("/all", "pods"), ("/exec", "pods/status")];
    let hooks =
        hooks.map(|(path, resource)| hook(&extension, path, rules("CONNECT", "", resource)));
    validating(&server, hooks.into()).await;
    let target = object("pods", "default", "a").with(Subresource::Status);
    let mut exec =
        json!({"apiVersion": "v1", "kind": "PodExecOptions", "command": ["sh"], "stdout": true});
    let admitted = server.admit_connect(&admin(), &target, &mut exec).await;
    admitted.expect("allowed");
    let seen = std::mem::take(&mut *seen.lock());
    let [request] = seen.as_slice() else {
        panic!("expected one matching rule: {seen:?}");
    };
    assert_eq!(request["operation"], "CONNECT");
    assert_eq!(request["kind"], json!({"group": "", "version": "v1", "kind": "PodExecOptions"}));
    assert_eq!(request["object"], exec);
    assert_eq!((&request["oldObject"], &request["options"]), (&Value::Null, &Value::Null));
    assert_eq!((&request["name"], &request["namespace"]), (&json!("a"), &json!("default")));
}

#[tokio::test]
async fn delete_review_contains_delete_options() {
    let (extension, seen) = recording_webhook().await;
    let server = extension.server().await;
    let stored = create(&server, "configmaps", "default", config_map("a")).await;
    validating(&server, vec![hook(&extension, "/d", json!({}))]).await;
    let target = object("configmaps", "default", "a");
    let uid = stored["metadata"]["uid"].as_str().map(str::to_owned);
    let options = DeleteOptions {
        grace_period_seconds: Some(0),
        propagation: Some(Propagation::Foreground),
        uid: uid.clone(),
        dry_run: true,
        ..DeleteOptions::default()
    };
    let deleted = server.delete(&admin(), &target, &options).await;
    deleted.expect("allowed");
    let request = seen.lock().pop().expect("the webhook was called");
    let expected = json!({
        "apiVersion": "meta.k8s.io/v1", "kind": "DeleteOptions", "dryRun": ["All"], "gracePeriodSeconds": 0,
        "preconditions": {"uid": uid}, "propagationPolicy": "Foreground",
    });
    assert_eq!(request["options"], expected);
}

#[tokio::test]
async fn denial_keeps_code_reason_and_details() {
    let extension = Extension::start(&[NAME], |_, review| {
        let status = json!({"code": 451, "reason": "AlreadyExists", "message": "the law",
            "details": {"causes": [{"reason": "Law", "message": "forbids"}], "retryAfterSeconds": 7}});
        reply(&review, json!({"allowed": false, "status": status}))
    })
    .await;
    let server = extension.server().await;
    validating(&server, vec![hook(&extension, "/law", json!({}))]).await;
    // Use an apply, which would retry if it mistook this `AlreadyExists` for the store's.
    let target = object("configmaps", "default", "a");
    let config = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    let options = WriteOptions { field_manager: Some("tester".into()), ..WriteOptions::default() };
    let patch = PatchType::Apply { force: false };
    let applied = server.patch(&admin(), &target, patch, Body::from(config), &options).await;
    let error = applied.expect_err("refused");
    assert_eq!(error.http_code(), 451);
    let expected = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": 451,
        "reason": "AlreadyExists",
        "message": "admission webhook \"law.example.com\" denied the request: the law",
        "details": {"causes": [{"reason": "Law", "message": "forbids"}], "retryAfterSeconds": 7},
    });
    assert_eq!(error.to_json(), expected);
}
