//! Log injection into the audit log, and Secret data that leaks into responses, events or logs.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::Case;
use super::bodies::CONFIG_MAPS;
use crate::server::TestServer;

pub const CASES: &[Case] = &[
    case!(47, "line breaks in audited requests", forged_records),
    case!(50, "Secret data in responses, events and logs", canary),
];

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

async fn forged_records(server: &TestServer) -> Result<()> {
    let forged = "\r\n{\"kind\":\"Event\",\"user\":{\"username\":\"forged\"}}";
    let escaped =
        "%0d%0a%7b%22kind%22%3a%22Event%22%2c%22user%22%3a%7b%22username%22%3a%22forged%22%7d%7d";
    let admin = server.admin();
    for path in [
        format!("{CONFIG_MAPS}/a{escaped}"),
        format!("/api/v1/namespaces/a{escaped}/configmaps"),
        format!("/apis/a{escaped}/v1/things"),
        format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3da{escaped}"),
    ] {
        admin.get(&path).await?.expect_code(&[200, 400, 404])?;
    }
    let object = json!({"metadata": {"name": format!("a{forged}")}});
    admin.post("/api/v1/namespaces/default/serviceaccounts", &object).await?.expect_code(&[422])?;
    let mallory = server.user(&format!("mallory{forged}"));
    mallory.get(CONFIG_MAPS).await?.expect_code(&[401, 403])?;
    let headers = [("user-agent", "agent\t\"}{\"kind\":\"Event\""), ("audit-id", "\"},{\"x\":\"")];
    admin.send("GET", CONFIG_MAPS, &headers, "").await?.expect_code(&[200])?;
    // A header with control characters makes the whole request invalid.
    let head = format!("GET {CONFIG_MAPS} HTTP/1.1\r\nhost: x\r\nuser-agent: a\rb\x00c\r\n\r\n");
    let output = admin.raw(&[head.as_bytes()]).await?;
    ensure!(output.starts_with("HTTP/1.1 400"), "{output}");

    let last = admin.get(&format!("{CONFIG_MAPS}/the-last-of-the-row")).await?;
    last.expect_code(&[404])?;
    kontiki_tests::eventually("the last request is audited", || async {
        server.audit_log().contains("the-last-of-the-row").then_some(())
    })
    .await;
    for line in server.audit_log().lines() {
        let event: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        ensure!(event["kind"] == "Event" && event["auditID"].is_string(), "{line}");
        ensure!(event["user"]["username"] != "forged", "{line}");
    }
    Ok(())
}

/// No error about a Secret may reveal its data.
async fn canary(server: &TestServer) -> Result<()> {
    let canary = "canary-c2VjcmV0-0123456789";
    let encoded = STANDARD.encode(canary);
    let admin = server.admin();
    let secret = |name: &str, fields: Value| {
        let mut secret = json!({"metadata": {"name": name}});
        secret.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        secret
    };
    let mut replies = Vec::new();
    for fields in [
        json!({"data": {"k": canary}}),
        json!({"data": {"k": [canary]}}),
        json!({"data": [canary]}),
        json!({"stringData": {"k": {"x": canary}}}),
        json!({"stringData": canary}),
        json!({"type": "kubernetes.io/tls", "data": {"tls.crt": encoded}}),
        json!({"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": encoded}}),
        json!({"type": "kubernetes.io/dockercfg", "stringData": {".dockercfg": canary}}),
        json!({"type": "kubernetes.io/ssh-auth", "data": {"k": encoded}}),
        json!({"type": "kubernetes.io/basic-auth", "data": {"k": encoded}}),
        json!({"data": {"not a key!": encoded}}),
        json!({"data": {"k": encoded, "large": STANDARD.encode("x".repeat(1 << 20))}}),
        json!({"immutable": canary, "data": {"k": encoded}}),
        json!({"unknown": {"x": canary}, "data": {"k": encoded}, "type": 7}),
    ] {
        for validation in ["Strict", "Warn"] {
            let path = format!("{SECRETS}?dryRun=All&fieldValidation={validation}");
            let reply = admin.post(&path, &secret("bad", fields.clone())).await?;
            ensure!(reply.code >= 400, "{fields}: {}", reply.text());
            replies.push(reply);
        }
    }
    let good = secret("canary", json!({"immutable": true, "data": {"k": encoded}}));
    admin.post(SECRETS, &good).await?.expect_code(&[201])?;
    replies.push(admin.post(SECRETS, &good).await?);
    let path = format!("{SECRETS}/canary");
    for patch in [
        json!({"data": {"k": STANDARD.encode("other")}}),
        json!({"data": {"k": 7}}),
        json!({"type": {"x": 7}}),
        json!({"immutable": "x"}),
        json!({"metadata": {"resourceVersion": "1"}}),
        json!({"metadata": {"labels": {"a": "not valid!"}}}),
    ] {
        replies.push(admin.patch("merge", &path, &patch).await?);
        replies.push(admin.patch("strategic-merge", &path, &patch).await?);
    }
    for patch in [
        json!([{"op": "test", "path": "/data/k", "value": "x"}]),
        json!([{"op": "copy", "from": "/data/k", "path": "/immutable"}]),
        json!([{"op": "copy", "from": "/data/k", "path": "/metadata/namespace"}]),
        json!([{"op": "move", "from": "/data/k", "path": "/data"}]),
        json!([{"op": "copy", "from": "/data", "path": "/metadata/labels"}]),
        json!([{"op": "copy", "from": "/data/k", "path": "/type"}]),
    ] {
        replies.push(admin.patch("json", &path, &patch).await?);
    }
    let content = ("content-type", "application/apply-patch+yaml");
    let applied = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "canary"},
        "data": {"k": STANDARD.encode("other")}});
    let path = format!("{path}?fieldManager=other");
    replies.push(admin.send("PATCH", &path, &[content], applied.to_string()).await?);
    // A pod that refers to a missing key of the Secret.
    let pod = json!({"metadata": {"name": "reads-canary"}, "spec": {"nodeName": "absent-node",
        "containers": [{"name": "c", "image": "i", "env": [{"name": "K", "valueFrom": {
            "secretKeyRef": {"name": "canary", "key": "absent"}}}]}]}});
    replies.push(admin.post("/api/v1/namespaces/default/pods", &pod).await?);
    let events = admin.get("/api/v1/events").await?;
    replies.push(events);

    let parts = [canary, encoded.as_str()];
    for reply in &replies {
        let headers = format!("{:?}", reply.headers);
        for part in parts {
            ensure!(!reply.text().contains(part), "{}: {}", reply.code, reply.text());
            ensure!(!headers.contains(part), "{headers}");
        }
    }
    admin.delete(&format!("{SECRETS}/canary")).await?.expect_code(&[200])?;
    let pod = "/api/v1/namespaces/default/pods/reads-canary?gracePeriodSeconds=0";
    admin.delete(pod).await?.expect_code(&[200])?;
    for part in parts {
        ensure!(!server.log().contains(part), "the server log leaks the secret");
        ensure!(!server.audit_log().contains(part), "the audit log leaks the secret");
    }
    Ok(())
}
