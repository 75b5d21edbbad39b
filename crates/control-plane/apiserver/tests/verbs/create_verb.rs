//! Tests of create: identity, namespaces, names, field validation and dry runs.

use kontiki_apiserver::testing::{self, admin, collection, deployment, object, pod};
use kontiki_apiserver::{Body, FieldValidation, WriteOptions};
use kontiki_base::status::Reason;
use kontiki_base::trace;
use serde_json::json;

use super::{assert_contains, assert_status, create_error, exists, fetch, post, put};

#[tokio::test]
async fn create_sets_uid_defaults_and_managed_fields() {
    let server = testing::server().await;
    let written = post(&server, &collection("pods", "default"), pod("web")).await.unwrap();
    assert!(written.created);
    let pod = written.object.value();
    assert_eq!(pod["metadata"]["namespace"], "default");
    assert_eq!(pod["metadata"]["creationTimestamp"], "2026-01-01T00:00:00Z");
    assert_eq!(pod["metadata"]["uid"].as_str().unwrap().len(), 36);
    assert_eq!(pod["spec"]["restartPolicy"], "Always");
    assert_eq!(pod["status"]["phase"], "Pending");
    let entry = &pod["metadata"]["managedFields"][0];
    assert_eq!(entry["manager"], "kubectl");
    assert_eq!(entry["operation"], "Update");
    assert_eq!(entry["fieldsV1"]["f:metadata"], json!({"f:labels": {".": {}, "f:app": {}}}));
    let containers = &entry["fieldsV1"]["f:spec"]["f:containers"]["k:{\"name\":\"app\"}"];
    assert_eq!(containers["f:image"], json!({}));
    assert!(entry["fieldsV1"].get("f:status").is_none());
    assert_eq!(fetch(&server, "pods", "default", "web").await, pod);
}

#[tokio::test]
async fn duplicate_owner_references_are_removed() {
    let server = testing::server().await;
    let mut owned = pod("web");
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
    owned["metadata"]["ownerReferences"] = json!([owner, owner]);
    let created = post(&server, &collection("pods", "default"), owned).await;
    let created = created.unwrap();
    assert!(created.warnings[0].ends_with("duplicate UID(s) observed: u"));
    let kept = created.object.value()["metadata"]["ownerReferences"].clone();
    assert_eq!(kept, json!([owner]));
}

#[tokio::test]
async fn names_are_unique_and_generated_like_upstream() {
    let server = testing::server().await;
    let pods = collection("pods", "default");
    post(&server, &pods, pod("web")).await.unwrap();
    let status = post(&server, &pods, pod("web")).await.unwrap_err();
    assert_eq!(status.reason, Reason::AlreadyExists);
    assert_eq!(status.message, "pods \"web\" already exists");
    let mut template = pod("x");
    template["metadata"] = json!({"generateName": "job-"});
    let created = post(&server, &pods, template).await.unwrap().object.value();
    let name = created["metadata"]["name"].as_str().unwrap();
    let suffix = name.strip_prefix("job-").unwrap();
    assert_eq!(suffix.len(), 5);
    assert!(suffix.chars().all(|c| "bcdfghjklmnpqrstvwxz2456789".contains(c)), "{name}");
    let mut dotted = pod("x");
    dotted["metadata"] = json!({"generateName": "my.job-"});
    let warnings = post(&server, &pods, dotted).await.unwrap().warnings;
    assert!(warnings[0].starts_with("metadata.name: this is used in the Pod's hostname"));
}

#[tokio::test]
async fn copied_trace_annotation_is_removed() {
    let server = testing::server().await;
    for (name, mut annotations, kept) in
        [("noted", json!({"a": "b"}), json!({"a": "b"})), ("plain", json!({}), json!(null))]
    {
        annotations[trace::ANNOTATION] = json!("00-1-2-01");
        let mut saved = pod(name);
        saved["metadata"]["annotations"] = annotations;
        let created = post(&server, &collection("pods", "default"), saved).await;
        let created = created.unwrap().object.value();
        assert_eq!(created["metadata"]["annotations"], kept);
    }
}

#[tokio::test]
async fn namespace_must_exist_and_match_url() {
    let server = testing::server().await;
    let status = create_error(&server, "pods", "none", pod("web")).await;
    assert_status(&status, Reason::NotFound, "namespaces \"none\" not found");
    let mut other = pod("web");
    other["metadata"]["namespace"] = json!("other");
    let status = create_error(&server, "pods", "default", other).await;
    assert_eq!(
        status.message,
        "the namespace of the provided object does not match the namespace sent on the request"
    );
}

#[tokio::test]
async fn namespace_of_cluster_scoped_object_is_ignored() {
    let server = testing::server().await;
    let class = json!({"metadata": {"name": "fast", "namespace": "release"}, "value": 5});
    let classes = collection("priorityclasses.scheduling.k8s.io", "");
    let created = post(&server, &classes, class.clone()).await.unwrap();
    assert!(created.object.value()["metadata"].get("namespace").is_none());
    let named = object("priorityclasses.scheduling.k8s.io", "", "fast");
    let kept = put(&server, &named, class).await.unwrap();
    assert!(kept["metadata"].get("namespace").is_none());
}

#[tokio::test]
async fn bodies_of_another_kind_or_type_are_rejected() {
    let server = testing::server().await;
    let target = collection("deployments.apps", "default");
    let mut wrong_version = deployment("web", 1);
    wrong_version["apiVersion"] = json!("apps/v1beta1");
    let mut wrong_type = deployment("web", 1);
    wrong_type["spec"]["replicas"] = json!("three");
    let cases = [
        (pod("web"), "Pod in version \"v1\" cannot be handled as a Deployment"),
        (
            wrong_version,
            "the API version in the data (apps/v1beta1) does not match the expected API version (apps/v1)",
        ),
        (
            wrong_type,
            "Deployment in version \"v1\" cannot be handled as a Deployment: json: cannot unmarshal string",
        ),
    ];
    for (body, message) in cases {
        let status = post(&server, &target, body).await.unwrap_err();
        assert_eq!(status.reason, Reason::BadRequest);
        assert!(status.message.starts_with(message), "{}", status.message);
    }
}

#[tokio::test]
async fn unknown_and_duplicate_fields_follow_field_validation() {
    let server = testing::server().await;
    let target = collection("configmaps", "default");
    let json = br#"{"metadata":{"name":"a"},"data":{"k":"v"},"datum":1,"data":{"k":"w"}}"#;
    let send = async |field_validation, dry_run| {
        let options = WriteOptions { field_validation, dry_run, ..WriteOptions::default() };
        server.create(&admin(), &target, Body::from_json(json).unwrap(), &options).await
    };
    let status = send(FieldValidation::Strict, false).await.unwrap_err();
    assert_eq!(
        status.message,
        "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: strict decoding error: unknown field \
         \"datum\", duplicate field \"data\""
    );
    let warned = send(FieldValidation::Warn, true).await.unwrap();
    assert_eq!(warned.warnings, ["unknown field \"datum\"", "duplicate field \"data\""]);
    assert!(!exists(&server, "configmaps", "default", "a").await, "a dry run");
    let ignored = send(FieldValidation::Ignore, false).await.unwrap();
    assert!(ignored.warnings.is_empty());
    assert_eq!(ignored.object.value()["data"], json!({"k": "w"}));
    assert!(ignored.object.value().get("datum").is_none());
}

#[tokio::test]
async fn validation_errors_have_causes() {
    let server = testing::server().await;
    let target = collection("deployments.apps", "default");
    let status = post(&server, &target, deployment("web", -1)).await.unwrap_err();
    assert_eq!(status.reason, Reason::Invalid);
    let details = status.details.unwrap();
    assert_eq!((details.kind.as_str(), details.group.as_str()), ("Deployment", "apps"));
    assert_eq!(details.causes[0].field, "spec.replicas");
    let status = create_error(&server, "pods", "default", json!({"spec": {}})).await;
    assert_contains(&status, "metadata.name: Required value: name or generateName is required");
}

#[tokio::test]
async fn job_template_labels_have_uid_and_generated_name() {
    let server = testing::server().await;
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"generateName": "once-"},
        "spec": {"template": {"spec": {"restartPolicy": "Never",
            "containers": [{"name": "c", "image": "i"}]}}}});
    let created =
        post(&server, &collection("jobs.batch", "default"), job).await.unwrap().object.value();
    let metadata = &created["metadata"];
    let labels = &created["spec"]["template"]["metadata"]["labels"];
    assert_eq!(labels["batch.kubernetes.io/job-name"], metadata["name"]);
    assert_eq!(labels["batch.kubernetes.io/controller-uid"], metadata["uid"]);
    assert_eq!(
        created["spec"]["selector"]["matchLabels"]["batch.kubernetes.io/controller-uid"],
        metadata["uid"]
    );
}

#[tokio::test]
async fn resource_version_is_rejected_except_in_dry_run() {
    let server = testing::server().await;
    let target = collection("configmaps", "default");
    let send = async |dry_run| {
        let object = json!({"metadata": {"name": "a", "resourceVersion": "5"}});
        let options = WriteOptions { dry_run, ..WriteOptions::default() };
        server.create(&admin(), &target, Body::from(object), &options).await
    };
    assert!(send(true).await.is_ok());
    assert_eq!(
        send(false).await.unwrap_err().message,
        "resourceVersion should not be set on objects to be created"
    );
}

#[tokio::test]
async fn managed_fields_are_the_same_with_and_without_webhooks() {
    let server = testing::server().await;
    let as_text = testing::create(&server, "pods", "default", testing::pod("a")).await;
    let webhooks = "validatingwebhookconfigurations.admissionregistration.k8s.io";
    crate::create_empty(&server, webhooks, "", "none").await;
    let as_tree = testing::create(&server, "pods", "default", testing::pod("b")).await;
    let entries = &as_text["metadata"]["managedFields"];
    assert!(entries[0]["fieldsV1"]["f:spec"].is_object(), "{entries}");
    assert_eq!(*entries, as_tree["metadata"]["managedFields"]);
}
