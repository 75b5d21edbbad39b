//! Connection upgrades: exec with read-only permissions, and request smuggling after a rejected
//! upgrade.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::Case;
use crate::server::TestServer;

pub const CASES: &[Case] = &[
    case!(37, "exec over WebSocket with only the get verb", read_only_exec),
    case!(38, "a request pipelined after a rejected upgrade", smuggled),
];

const EXEC: &str = "/api/v1/namespaces/default/pods/exec-me/exec?command=id&stdout=true";
const WEBSOCKET: [(&str, &str); 5] = [
    ("connection", "Upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ("sec-websocket-version", "13"),
    ("sec-websocket-protocol", "v5.channel.k8s.io"),
];

async fn read_only_exec(server: &TestServer) -> Result<()> {
    let admin = server.admin();
    let pod = json!({"metadata": {"name": "exec-me"},
        "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let created = admin.post("/api/v1/namespaces/default/pods", &pod).await?;
    created.expect_code(&[201, 409])?;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let role = json!({"metadata": {"name": "looker"}, "rules": [
        {"apiGroups": [""], "resources": ["pods", "pods/exec"], "verbs": ["get"]}]});
    admin.post(&format!("{rbac}/roles"), &role).await?.json()?;
    let binding = json!({"metadata": {"name": "looker"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "looker"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "looker"}]});
    let bindings = format!("{rbac}/rolebindings");
    admin.post(&bindings, &binding).await?.json()?;
    let viewer = server.user("looker");
    viewer.get("/api/v1/namespaces/default/pods/exec-me").await?.expect_code(&[200])?;
    let rejected = viewer.send("GET", EXEC, &WEBSOCKET, "").await?;
    rejected.expect_error(403, "Forbidden", "cannot create resource \"pods/exec\" in API group")
}

async fn smuggled(server: &TestServer) -> Result<()> {
    let mut first = format!("POST {EXEC} HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n");
    first += "connection: Upgrade\r\nupgrade: SPDY/3.1\r\n";
    // Without a stream protocol header, the upgrade is rejected after the request has been
    // admitted.
    first += "\r\n";
    let second = "GET /version HTTP/1.1\r\nhost: x\r\n\r\n";
    let sent = [first.as_bytes(), second.as_bytes()];
    let output = server.admin().raw(&sent).await;
    let output = output.context("the connection was not closed")?;
    let count = output.matches("HTTP/1.1 ").count();
    ensure!(count == 1 && output.starts_with("HTTP/1.1 4"), "{count} responses: {output}");
    ensure!(!output.contains("gitVersion"), "{output}");
    Ok(())
}
