//! Tests of LimitRanges, Pod Security, external IPs, protected namespaces and RuntimeClasses.

use kontiki_apiserver::testing::{self, MemoryStore, collection, create, object, pod};
use kontiki_apiserver::{ApiServer, Options};
use kontiki_base::status::Reason;
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{assert_contains, assert_status, create_error, delete, fetch, get, post, put};

fn namespace(name: &str, labels: Value) -> Value {
    json!({"metadata": {"name": name, "labels": labels}})
}

/// Creates a namespace and its default ServiceAccount.
async fn create_namespace(server: &ApiServer, name: &str, labels: Value) {
    create(server, "namespaces", "", namespace(name, labels)).await;
    let account = json!({"metadata": {"name": "default"}});
    create(server, "serviceaccounts", name, account).await;
}

fn privileged(name: &str) -> Value {
    let mut pod = pod(name);
    pod["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
    pod
}

const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
const WARN: &str = "pod-security.kubernetes.io/warn";

#[tokio::test]
async fn limit_range_sets_defaults_and_enforces_bounds() {
    let server = testing::server().await;
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [
        {"type": "Container", "default": {"cpu": "1"}, "defaultRequest": {"cpu": "500m"}, "max": {"cpu": "2"}}]}});
    create(&server, "limitranges", "default", range).await;
    let created = create(&server, "pods", "default", pod("a")).await;
    assert_eq!(
        created["spec"]["containers"][0]["resources"],
        json!({"limits": {"cpu": "1"}, "requests": {"cpu": "500m"}})
    );
    assert_eq!(
        created["metadata"]["annotations"]["kubernetes.io/limit-ranger"],
        "LimitRanger plugin set: cpu request for container app; cpu limit for container app"
    );
    assert_eq!(created["status"]["qosClass"], "Burstable");
    let mut large = pod("b");
    large["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "3"}});
    let status = create_error(&server, "pods", "default", large).await;
    let message = "pods \"b\" is forbidden: maximum cpu usage per Container is 2, but limit is 3";
    assert_status(&status, Reason::Forbidden, message);
}

#[tokio::test]
async fn pod_security_enforces_namespace_level() {
    let server = testing::server().await;
    let labels = json!({ENFORCE: "baseline", WARN: "restricted"});
    create_namespace(&server, "safe", labels).await;
    let pods = collection("pods", "safe");
    let status = post(&server, &pods, privileged("a")).await.unwrap_err();
    let message = "pods \"a\" is forbidden: violates PodSecurity \"baseline:latest\": privileged (container \"app\" must not \
             set securityContext.privileged=true)";
    assert_status(&status, Reason::Forbidden, message);
    let created = post(&server, &pods, pod("a")).await.unwrap();
    assert!(
        created.warnings[0]
            .starts_with("would violate PodSecurity \"restricted:latest\": allowPriv")
    );
    let mut changed = created.object.value();
    changed["spec"]["containers"][0]["image"] = json!("other");
    put(&server, &object("pods", "safe", "a"), changed).await.unwrap();
    // Other namespaces are not restricted.
    create(&server, "pods", "default", privileged("a")).await;
}

#[tokio::test]
async fn pod_security_rechecks_image_changes() {
    let server = testing::server().await;
    create_namespace(&server, "later", json!({})).await;
    let created = create(&server, "pods", "later", privileged("a")).await;
    let mut strict = fetch(&server, "namespaces", "", "later").await;
    strict["metadata"]["labels"][ENFORCE] = json!("baseline");
    put(&server, &object("namespaces", "", "later"), strict).await.unwrap();
    let target = object("pods", "later", "a");
    let mut labelled = created.clone();
    labelled["metadata"]["labels"]["more"] = json!("labels");
    let labelled = put(&server, &target, labelled).await.unwrap();
    let mut status = labelled.clone();
    status["status"]["phase"] = json!("Running");
    put(&server, &target.clone().with(Subresource::Status), status).await.unwrap();
    let mut changed = get(&server, &target).await.unwrap();
    changed["spec"]["containers"][0]["image"] = json!("other");
    let error = put(&server, &target, changed).await.unwrap_err();
    assert_contains(&error, "violates PodSecurity");
}

#[tokio::test]
async fn pod_security_warns_about_templates() {
    let server = testing::server().await;
    create(&server, "namespaces", "", namespace("safe", json!({ENFORCE: "baseline"}))).await;
    let mut template = privileged("x");
    template.as_object_mut().unwrap().remove("kind");
    let template = json!({"metadata": {"labels": {"app": "x"}}, "spec": template["spec"]});
    let deployment = json!({"metadata": {"name": "d"}, "spec": {
        "selector": {"matchLabels": {"app": "x"}}, "template": template}});
    let created = post(&server, &collection("deployments.apps", "safe"), deployment).await.unwrap();
    assert_eq!(
        created.warnings,
        [
            "would violate PodSecurity \"baseline:latest\": privileged (container \"app\" must not set \
          securityContext.privileged=true)"
        ]
    );
}

#[tokio::test]
async fn pod_security_validates_labels_and_warns_about_existing_pods() {
    let server = testing::server().await;
    let invalid = namespace("odd", json!({ENFORCE: "strict"}));
    let status = create_error(&server, "namespaces", "", invalid).await;
    assert_eq!(status.reason, Reason::Invalid);
    assert_contains(&status, "must be one of privileged, baseline, restricted");
    for name in ["b", "a", "c"] {
        create(&server, "pods", "default", privileged(name)).await;
    }
    create(&server, "pods", "default", pod("fine")).await;
    let mut strict = fetch(&server, "namespaces", "", "default").await;
    strict["metadata"]["labels"][ENFORCE] = json!("baseline");
    let written = server
        .update(
            &testing::admin(),
            &object("namespaces", "", "default"),
            kontiki_apiserver::Body::from(strict),
            &kontiki_apiserver::WriteOptions::default(),
        )
        .await
        .unwrap();
    assert_eq!(
        written.warnings,
        [
            "existing pods in namespace \"default\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 2 other pods): privileged",
        ]
    );
}

#[tokio::test]
async fn external_ips_are_denied_by_default() {
    let server = testing::server().await;
    let services = collection("services", "default");
    let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}], "externalIPs": ["203.0.113.9"]}});
    let status = post(&server, &services, service.clone()).await.unwrap_err();
    let message = "services \"s\" is forbidden: Use of external IPs is denied by admission control";
    assert_status(&status, Reason::Forbidden, message);
    let options = Options { allow_service_external_ips: true, ..Options::default() };
    let server = testing::server_with_options(MemoryStore::default(), options).await;
    post(&server, &services, service).await.unwrap();
}

#[tokio::test]
async fn default_namespace_cannot_be_deleted() {
    let server = testing::server().await;
    let status = delete(&server, &object("namespaces", "", "default")).await.unwrap_err();
    let message = "namespaces \"default\" is forbidden: this namespace may not be deleted";
    assert_status(&status, Reason::Forbidden, message);
}

#[tokio::test]
async fn pod_gets_overhead_from_runtime_class() {
    let server = testing::server().await;
    let class = json!({"metadata": {"name": "gvisor"}, "handler": "runsc", "overhead": {"podFixed": {"cpu": "10m"}}});
    create(&server, "runtimeclasses.node.k8s.io", "", class).await;
    let mut sandboxed = pod("a");
    sandboxed["spec"]["runtimeClassName"] = json!("gvisor");
    let created = create(&server, "pods", "default", sandboxed).await;
    assert_eq!(created["spec"]["overhead"], json!({"cpu": "10m"}));
    let mut unresolvable = pod("b");
    unresolvable["spec"]["runtimeClassName"] = json!("kata");
    let status = create_error(&server, "pods", "default", unresolvable).await;
    assert_eq!(
        status.message,
        "pods \"b\" is forbidden: pod rejected: RuntimeClass \"kata\" not found"
    );
}

#[tokio::test]
async fn claim_outside_a_later_limit_range_stays_updatable() {
    const CLAIMS: &str = "persistentvolumeclaims";
    let server = testing::server().await;
    let claim = |name: &str| {
        json!({"metadata": {"name": name}, "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "5Gi"}}}})
    };
    let mut stored = create(&server, CLAIMS, "default", claim("old")).await;
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [
        {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}]}});
    create(&server, "limitranges", "default", range).await;
    stored["metadata"]["labels"] = json!({"a": "b"});
    put(&server, &object(CLAIMS, "default", "old"), stored).await.unwrap();
    let status = create_error(&server, CLAIMS, "default", claim("new")).await;
    assert_contains(&status, "maximum storage usage");
}
