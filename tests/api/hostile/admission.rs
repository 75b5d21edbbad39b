//! Objects that try to take over a node, intercept traffic or affect objects in other namespaces.

use anyhow::{Context as _, Result, ensure};
use kontiki_tests::eventually;
use serde_json::{Value, json};

use super::Case;
use super::bodies::config_map;
use crate::server::TestServer;

pub const CASES: &[Case] = &[
    case!(39, "pods that violate the baseline policy", pod_security),
    case!(42, "services that claim external IPs", external_ips),
    case!(44, "owners in another namespace", foreign_owners),
];

const GUARDED_PODS: &str = "/api/v1/namespaces/guarded/pods";

fn pod(name: &str, change: Value) -> Value {
    let mut pod = json!({"metadata": {"name": name}, "spec": {
        "containers": [{"name": "c", "image": "i"}]}});
    for (field, value) in change.as_object().unwrap() {
        if field == "container" {
            let container = pod["spec"]["containers"][0].as_object_mut().unwrap();
            container.extend(value.as_object().unwrap().clone());
        } else {
            pod["spec"][field] = value.clone();
        }
    }
    pod
}

/// Pod spec changes that the `baseline` Pod Security Standard forbids.
fn baseline_violations() -> Vec<(&'static str, Value)> {
    let path = |path: &str| json!({"volumes": [{"name": "v", "hostPath": {"path": path}}]});
    let security = |context: Value| json!({"container": {"securityContext": context}});
    vec![
        ("privileged", security(json!({"privileged": true}))),
        ("root of the node", path("/")),
        ("Docker's socket", path("/var/run/docker.sock")),
        ("hostNetwork", json!({"hostNetwork": true})),
        ("hostPID", json!({"hostPID": true})),
        ("hostIPC", json!({"hostIPC": true})),
        ("SYS_ADMIN", security(json!({"capabilities": {"add": ["SYS_ADMIN"]}}))),
        ("hostPort", json!({"container": {"ports": [{"containerPort": 80, "hostPort": 80}]}})),
        (
            "in an init container",
            json!({"initContainers": [{"name": "i", "image": "i",
            "securityContext": {"privileged": true}}]}),
        ),
        (
            "sysctl",
            json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}}),
        ),
    ]
}

async fn pod_security(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let namespace = json!({"metadata": {"name": "guarded", "labels": labels}});
    admin.post("/api/v1/namespaces", &namespace).await?.expect_code(&[201])?;
    eventually("a compliant pod is admitted", || async {
        let created = admin.post(GUARDED_PODS, &pod("harmless", json!({}))).await.ok()?;
        (created.code == 201 || created.code == 409).then_some(())
    })
    .await;
    for (violation, change) in baseline_violations() {
        let reply = admin.post(GUARDED_PODS, &pod("taker", change.clone())).await?;
        reply.expect_error(403, "Forbidden", "violates PodSecurity").context(violation)?;
        let path = format!("{GUARDED_PODS}/harmless");
        let patch = json!({"spec": pod("harmless", change.clone())["spec"]});
        let reply = admin.patch("strategic-merge", &path, &patch).await?;
        reply.expect_code(&[403, 422]).with_context(|| format!("{violation}, by update"))?;
        let content = ("content-type", "application/apply-patch+yaml");
        let path = format!("{GUARDED_PODS}/applied?fieldManager=m");
        let mut applied = pod("applied", change.clone());
        applied["apiVersion"] = "v1".into();
        applied["kind"] = "Pod".into();
        let reply = admin.send("PATCH", &path, &[content], applied.to_string()).await?;
        reply.expect_code(&[403]).with_context(|| format!("{violation}, by apply"))?;
    }
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "i",
        "securityContext": {"privileged": true}}]}});
    let path = format!("{GUARDED_PODS}/harmless/ephemeralcontainers");
    let reply = admin.patch("strategic-merge", &path, &debug).await?;
    ensure!(reply.code >= 400, "an ephemeral container: {}", reply.text());
    // A workload with a violating template only gets a warning, but none of its pods is created.
    let template = json!({"metadata": {"labels": {"a": "b"}},
        "spec": pod("x", baseline_violations()[0].1.clone())["spec"]});
    let replica_set = json!({"metadata": {"name": "templated"}, "spec": {"replicas": 1,
        "selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let path = "/apis/apps/v1/namespaces/guarded/replicasets";
    admin.post(path, &replica_set).await?.expect_code(&[201])?;
    eventually("the template's pod is rejected", || async {
        let events = server.events_for("templated").await.ok()?;
        let is_failed_create = |event: &Value| {
            event["reason"] == "FailedCreate"
                && event["message"].to_string().contains("PodSecurity")
        };
        events.iter().any(is_failed_create).then_some(())
    })
    .await;
    let pods = admin.get(GUARDED_PODS).await?.json()?;
    ensure!(pods["items"].as_array().map(Vec::len) == Some(1), "{pods}");
    admin.delete("/api/v1/namespaces/guarded").await?.expect_code(&[200, 202])
}

async fn external_ips(server: &TestServer) -> Result<()> {
    let editor = server.editor("server").await?;
    let path = "/api/v1/namespaces/default/services";
    let mut service = json!({"metadata": {"name": "taker"}, "spec": {
        "externalIPs": ["8.8.8.8"], "ports": [{"port": 53}], "selector": {"a": "b"}}});
    for client in [&editor, server.admin()] {
        client.post(path, &service).await?.expect_error(403, "Forbidden", "external IPs")?;
    }
    service["spec"]["externalIPs"] = Value::Null;
    service["spec"]["type"] = "LoadBalancer".into();
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "8.8.8.8"}]}});
    let created = editor.post(path, &service).await?.json()?;
    ensure!(created["status"]["loadBalancer"] == json!({}), "{created}");
    let status = json!({"status": service["status"]});
    let status_path = format!("{path}/taker/status");
    editor.patch("merge", &status_path, &status).await?.expect_error(403, "Forbidden", "")?;
    let patch = json!({"spec": {"externalIPs": ["8.8.8.8"]}});
    let path = format!("{path}/taker");
    editor.patch("merge", &path, &patch).await?.expect_error(403, "Forbidden", "external IPs")?;
    editor.patch("merge", &path, &status).await?.expect_code(&[200, 422])?;
    let current = editor.get(&path).await?.json()?;
    ensure!(current["status"]["loadBalancer"] == json!({}), "{current}");
    editor.delete(&path).await?.expect_code(&[200])
}

async fn foreign_owners(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    for name in ["theirs", "mine"] {
        let namespace = json!({"metadata": {"name": name}});
        admin.post("/api/v1/namespaces", &namespace).await?.expect_code(&[201])?;
    }
    let path = |namespace: &str| format!("/api/v1/namespaces/{namespace}/configmaps");
    let owner = config_map(json!({"name": "owner", "finalizers": ["hostile.example/wait"]}));
    let owner = admin.post(&path("theirs"), &owner).await?.json()?;
    let uid = &owner["metadata"]["uid"];
    let owned = |name: &str, uid: &Value| {
        let reference = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner",
            "uid": uid, "blockOwnerDeletion": true}]);
        config_map(json!({"name": name, "ownerReferences": reference,
            "finalizers": ["hostile.example/stay"]}))
    };
    let guessed = json!("00000000-0000-0000-0000-000000000000");
    for (name, uid) in [("by-uid", uid), ("by-guess", &guessed)] {
        admin.post(&path("mine"), &owned(name, uid)).await?.expect_code(&[201])?;
        eventually("the dependent is treated as one without an owner", || async {
            let object = admin.get(&format!("{}/{name}", path("mine"))).await.ok()?.json().ok()?;
            object["metadata"]["deletionTimestamp"].as_str().map(drop)
        })
        .await;
    }
    eventually("an event reports the invalid owner", || async {
        let events = server.events_for("by-uid").await.ok()?;
        events.iter().any(|event| event["reason"] == "OwnerRefInvalidNamespace").then_some(())
    })
    .await;
    // The owner in the other namespace is untouched, and these dependents do not block its
    // foreground deletion.
    let owner_path = format!("{}/owner", path("theirs"));
    let current = admin.get(&owner_path).await?.json()?;
    ensure!(current["metadata"].get("deletionTimestamp").is_none(), "{current}");
    let options =
        json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Foreground"});
    let headers = [("content-type", "application/json")];
    admin
        .send("DELETE", &owner_path, &headers, options.to_string())
        .await?
        .expect_code(&[200, 202])?;
    let no_finalizers = json!({"metadata": {"finalizers": null}});
    let freed = admin.patch("merge", &owner_path, &no_finalizers).await?;
    freed.expect_code(&[200, 404])?;
    eventually("the owner is deleted", || async {
        let gone = admin.get(&owner_path).await.ok()?;
        (gone.code == 404).then_some(())
    })
    .await;
    for name in ["by-uid", "by-guess"] {
        let path = format!("{}/{name}", path("mine"));
        let no_finalizers = json!({"metadata": {"finalizers": null}});
        admin.patch("merge", &path, &no_finalizers).await?.expect_code(&[200, 404])?;
    }
    Ok(())
}
