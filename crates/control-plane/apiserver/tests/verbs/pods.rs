//! Tests of pod subresources (binding, logs, ephemeral containers, resize), and of stored pods that
//! are invalid.

use kontiki_apiserver::testing::{
    self, MemoryStore, admin, collection, create, creation, object, pod,
};
use kontiki_apiserver::{ApiServer, Body, LogOptions, PatchType, WriteOptions};
use kontiki_base::status::{Reason, Status};
use kontiki_replication::{Lane, ReplicatedStore as _};
use kontiki_scheme::kind::Subresource;
use kontiki_state::Proposal;
use serde_json::{Value, json};

use super::quotas::quota;
use super::{assert_contains, create_empty, delete, exists, fetch, get, merge, patch, post};

async fn bind(server: &ApiServer, name: &str, binding: Value) -> Result<Value, Status> {
    let target = object("pods", "default", name).with(Subresource::Binding);
    Ok(post(server, &target, binding).await?.object.value())
}

fn binding_to(node: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "web"},
        "target": {"kind": "Node", "name": node}})
}

#[tokio::test]
async fn invalid_stored_pod_stays_usable_but_gains_no_new_errors() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let too_long = "x".repeat(64);
    let mut invalid = create(&server, "pods", "default", pod("valid")).await;
    invalid["metadata"] = json!({"name": "web", "uid": "u", "labels": {"long": too_long}});
    invalid["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "2"}, "limits": {"cpu": "1"}});
    let pods = collection("pods", "default");
    let error = post(&server, &pods, invalid.clone()).await.unwrap_err();
    assert_contains(&error, "metadata.labels");
    assert_contains(&error, "resources.requests");
    let store = Proposal::batch(vec![creation("pods", "default", invalid)]);
    memory.propose(store, Lane::System).await.unwrap();

    let web = object("pods", "default", "web");
    let stored = get(&server, &web).await.unwrap();
    assert_eq!(stored["metadata"]["labels"]["long"], too_long);
    let label = |value: &str| json!({"metadata": {"labels": {"new": value}}});
    let patched = patch(&server, &web, PatchType::Merge, label("ok")).await;
    assert_eq!(patched.unwrap()["metadata"]["labels"]["new"], "ok");
    let status = web.clone().with(Subresource::Status);
    let running = json!({"status": {"phase": "Running"}});
    let patched = patch(&server, &status, PatchType::Merge, running).await;
    assert_eq!(patched.unwrap()["status"]["phase"], "Running");

    let rejected = patch(&server, &web, PatchType::Merge, label("not ok")).await;
    let error = rejected.unwrap_err();
    assert_eq!(error.reason, Reason::Invalid);
    assert_contains(&error, "not ok");

    delete(&server, &web).await.unwrap();
    assert!(!exists(&server, "pods", "default", "web").await);
}

#[tokio::test]
async fn pod_is_bound_only_once() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let status = object("pods", "default", "web").with(Subresource::Status);
    let nominated = json!({"status": {"nominatedNodeName": "n1"}});
    merge(&server, &status, nominated).await;
    assert_eq!(bind(&server, "web", binding_to("n1")).await.unwrap()["status"], "Success");
    let web = fetch(&server, "pods", "default", "web").await;
    assert_eq!(web["spec"]["nodeName"], "n1");
    assert!(web["status"]["nominatedNodeName"].is_null());
    let conditions = web["status"]["conditions"].as_array().unwrap();
    let scheduled = conditions.iter().find(|c| c["type"] == "PodScheduled").unwrap();
    assert_eq!(scheduled["status"], "True");
    let status = bind(&server, "web", binding_to("n2")).await.unwrap_err();
    assert_eq!(status.reason, Reason::Conflict);
    assert_eq!(
        status.message,
        "Operation cannot be fulfilled on pods/binding \"web\": pod web is already assigned to node \"n1\""
    );
}

#[tokio::test]
async fn bindings_collection_binds_pod_by_name() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let target = collection("bindings", "default");
    let bound = post(&server, &target, binding_to("n1")).await.unwrap();
    assert!(bound.created);
    assert_eq!(bound.object.value()["status"], "Success");
    let web = fetch(&server, "pods", "default", "web").await;
    assert_eq!(web["spec"]["nodeName"], "n1");
    let nameless = json!({"target": {"name": "n1"}});
    let error = post(&server, &target, nameless).await.unwrap_err();
    assert_eq!(error.reason, Reason::BadRequest);
}

#[tokio::test]
async fn rejects_invalid_bindings() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let mut other = binding_to("n1");
    other["metadata"]["uid"] = json!("another");
    let cases = [
        (binding_to(""), Reason::Invalid),
        (other, Reason::Conflict),
        (json!({"kind": "Pod"}), Reason::BadRequest),
    ];
    for (binding, reason) in cases {
        assert_eq!(bind(&server, "web", binding).await.unwrap_err().reason, reason);
    }
    assert_eq!(
        bind(&server, "none", json!({"target": {"name": "n1"}})).await.unwrap_err().reason,
        Reason::NotFound
    );
}

#[tokio::test]
async fn logs_of_a_pod_without_a_node_are_empty_and_options_are_checked() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let web = object("pods", "default", "web");
    let logs = async |options| server.logs(&admin(), &web, options).await;
    assert!(logs(LogOptions::default()).await.is_ok());
    let bad = LogOptions { tail_lines: Some(-1), ..LogOptions::default() };
    let status = logs(bad).await.err().unwrap();
    assert_eq!(status.details.unwrap().causes[0].field, "tailLines");
    bind(&server, "web", binding_to("n1")).await.unwrap();
    let status = logs(LogOptions::default()).await.err().unwrap();
    assert_eq!(status.reason, Reason::BadRequest, "{}", status.message);
}

#[tokio::test]
async fn ephemeral_container_is_added_and_immutable() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let target = object("pods", "default", "web").with(Subresource::EphemeralContainers);
    // What kubectl debug sends.
    let patch = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "busybox", "stdin": true, "tty": true,
        "targetContainerName": "app", "resources": {}}]}});
    let options =
        WriteOptions { field_manager: Some("kubectl-debug".into()), ..WriteOptions::default() };
    let strategic = PatchType::Strategic;
    let patched = server.patch(&admin(), &target, strategic, Body::from(patch), &options).await;
    let web = patched.unwrap().object.value();
    assert_eq!(web["kind"], "Pod");
    assert_eq!(web["spec"]["ephemeralContainers"][0]["imagePullPolicy"], "Always");
    assert_eq!(web["metadata"]["generation"], 2);
    let entries = web["metadata"]["managedFields"].as_array().unwrap();
    let entry = entries.iter().find(|entry| entry["manager"] == "kubectl-debug");
    assert_eq!(entry.unwrap()["subresource"], "ephemeralcontainers");
    let mut changed = web.clone();
    changed["spec"]["ephemeralContainers"][0]["image"] = json!("other");
    let updated = server.update(&admin(), &target, Body::from(changed.clone()), &options).await;
    let error = updated.unwrap_err();
    assert_eq!(error.reason, Reason::Invalid);
    let message = "existing ephemeral containers \"d\" may not be changed";
    assert_contains(&error, message);
    // An update of the main resource cannot change it either.
    let target = object("pods", "default", "web");
    let updated = server.update(&admin(), &target, Body::from(changed), &options).await;
    let error = updated.unwrap_err();
    let message = "pod updates may not change fields other than";
    assert_contains(&error, message);
}

#[tokio::test]
async fn pod_security_applies_to_ephemeral_containers() {
    let server = testing::server().await;
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let namespace = json!({"metadata": {"name": "held", "labels": labels}});
    create(&server, "namespaces", "", namespace).await;
    create_empty(&server, "serviceaccounts", "held", "default").await;
    create(&server, "pods", "held", pod("web")).await;
    let target = object("pods", "held", "web").with(Subresource::EphemeralContainers);
    let patch = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "busybox",
        "securityContext": {"privileged": true}}]}});
    let patched = super::patch(&server, &target, PatchType::Strategic, patch).await;
    let error = patched.unwrap_err();
    assert_eq!(error.reason, Reason::Forbidden);
    assert_contains(&error, "violates PodSecurity \"baseline:latest\"");
}

#[tokio::test]
async fn resize_respects_quotas_and_limit_ranges() {
    let server = testing::server().await;
    quota(&server, json!({"requests.cpu": "2"})).await;
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [{"type": "Container", "min": {"cpu": "100m"}}]}});
    create(&server, "limitranges", "default", range).await;
    let mut web = pod("web");
    web["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    create(&server, "pods", "default", web).await;
    let target = object("pods", "default", "web").with(Subresource::Resize);
    for (cpu, refusal) in [
        ("2", None),
        (
            "3",
            Some(
                "exceeded quota: q, requested: requests.cpu=1, used: requests.cpu=2, limited: requests.cpu=2",
            ),
        ),
        ("50m", Some("minimum cpu usage per Container is 100m, but request is 50m")),
    ] {
        let patch = json!({"spec": {"containers": [{"name": "app", "resources": {"requests": {"cpu": cpu}}}]}});
        let patched = super::patch(&server, &target, PatchType::Strategic, patch).await;
        match refusal {
            None => assert_eq!(
                patched.unwrap()["spec"]["containers"][0]["resources"]["requests"]["cpu"],
                cpu
            ),
            Some(message) => {
                let error = patched.unwrap_err();
                assert_contains(&error, message);
            }
        }
    }
}

#[tokio::test]
async fn binding_cannot_make_a_pod_invalid() {
    let server = testing::server().await;
    create(&server, "pods", "default", pod("web")).await;
    let with = |field: &str, entries: Value| {
        let mut binding = binding_to("n1");
        binding["metadata"][field] = entries;
        binding
    };
    for (binding, field) in [
        (binding_to("Not a node"), "target.name"),
        (with("labels", json!({"zone": "a b"})), "metadata.labels"),
        (with("annotations", json!({"a b": "c"})), "metadata.annotations"),
        (with("annotations", json!({"kubernetes.io/config.mirror": "a"})), "metadata.annotations"),
    ] {
        let status = bind(&server, "web", binding).await.unwrap_err();
        assert_eq!(status.reason, Reason::Invalid);
        assert_contains(&status, field);
    }
    bind(&server, "web", with("annotations", json!({"a": "b"}))).await.unwrap();
}

#[tokio::test]
async fn init_container_is_only_resized_on_a_node_that_declares_the_feature() {
    const FEATURE: &str = "InPlacePodVerticalScalingInitContainers";
    let server = testing::server().await;
    let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let mut web = pod("web");
    web["spec"]["nodeName"] = "n1".into();
    web["spec"]["containers"][0]["resources"] = cpu("1");
    web["spec"]["initContainers"] = json!([{"name": "init", "image": "i", "resources": cpu("1")}]);
    create(&server, "pods", "default", web).await;
    let target = object("pods", "default", "web").with(Subresource::Resize);
    let resize = |list: &str, name: &str| {
        let change = json!({"spec": {list: [{"name": name, "resources": cpu("2")}]}});
        patch(&server, &target, PatchType::Strategic, change)
    };
    assert_contains(&resize("initContainers", "init").await.unwrap_err(), "node \"n1\" not found");

    let node = json!({"metadata": {"name": "n1"}, "status": {"allocatable": {"cpu": "4"}}});
    create(&server, "nodes", "", node).await;
    resize("containers", "app").await.unwrap();
    let error = resize("initContainers", "init").await.unwrap_err();
    assert_eq!(error.reason, Reason::Forbidden);
    assert_contains(&error, &format!("requires features {FEATURE} which are not available"));

    let status = object("nodes", "", "n1").with(Subresource::Status);
    let declared = json!({"status": {"declaredFeatures": [FEATURE]}});
    patch(&server, &status, PatchType::Merge, declared).await.unwrap();
    resize("initContainers", "init").await.unwrap();
}

#[tokio::test]
async fn resize_that_the_node_could_never_make_is_refused() {
    let server = testing::server().await;
    let requests = |cpu: &str, memory: &str| json!({"requests": {"cpu": cpu, "memory": memory}});
    let mut web = pod("web");
    web["spec"]["nodeName"] = "n1".into();
    web["spec"]["containers"][0]["resources"] = requests("1", "1Mi");
    create(&server, "pods", "default", web).await;
    let status = json!({"allocatable": {"cpu": "2", "memory": "2Mi"}});
    create(&server, "nodes", "", json!({"metadata": {"name": "n1"}, "status": status})).await;
    let target = object("pods", "default", "web").with(Subresource::Resize);
    let resize = |cpu: &str, memory: &str| {
        let container = json!({"name": "app", "resources": requests(cpu, memory)});
        patch(&server, &target, PatchType::Strategic, json!({"spec": {"containers": [container]}}))
    };

    resize("2", "2Mi").await.unwrap();
    let error = resize("2001m", "3Mi").await.unwrap_err();
    assert_eq!(error.reason, Reason::Forbidden);
    assert_contains(&error, "cpu, requested: 2001, allocatable: 2000; memory, requested: 3145728,");
    assert_eq!(error.details.unwrap().causes[0].reason, "NodeCapacity");

    let windows = json!({"metadata": {"labels": {"kubernetes.io/os": "windows"}}});
    patch(&server, &object("nodes", "", "n1"), PatchType::Merge, windows).await.unwrap();
    resize("2", "2Mi").await.expect("a request that changes nothing is not checked");
    let error = resize("1", "2Mi").await.unwrap_err();
    assert_eq!(error.details.unwrap().causes[0].reason, "UnsupportedPlatform");
}

#[tokio::test]
async fn finished_container_only_runs_again_if_a_rule_restarts_all_containers() {
    let server = testing::server().await;
    for (name, action, is_allowed) in
        [("one", "Restart", false), ("all", "RestartAllContainers", true)]
    {
        let rule = json!({"action": action, "exitCodes": {"operator": "In", "values": [42]}});
        let mut job = pod(name);
        job["spec"]["restartPolicy"] = "Never".into();
        job["spec"]["initContainers"] = json!([
            {"name": "watcher", "image": "i", "restartPolicy": "Always", "restartPolicyRules": [rule]},
        ]);
        create(&server, "pods", "default", job).await;
        let target = object("pods", "default", name).with(Subresource::Status);
        let report = |state: Value| {
            let status =
                json!({"status": {"containerStatuses": [{"name": "app", "state": state}]}});
            patch(&server, &target, PatchType::Merge, status)
        };
        report(json!({"terminated": {"exitCode": 0}})).await.unwrap();
        assert_eq!(report(json!({"running": {}})).await.is_ok(), is_allowed, "{action}");
    }
}
