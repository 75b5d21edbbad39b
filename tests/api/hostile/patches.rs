//! Patches that expand, change server-managed fields or are expensive to apply.

use anyhow::{Result, ensure};
use kontiki_proto::api::{ObjectRef, PatchRequest, patch_request};
use prost::Message as _;
use serde_json::{Value, json};

use super::Case;
use super::bodies::{CONFIG_MAPS, config_map};
use super::grpc::{INVALID_ARGUMENT, framed};
use crate::server::TestServer;

pub const CASES: &[Case] = &[
    case!(5, "10,001 operations of a JSON patch", many_operations),
    case!(6, "a JSON patch that grows exponentially", doubling),
    case!(7, "patches of server-managed metadata", managed_metadata),
    case!(6, "patches of long lists", long_lists),
    case!(6, "a JSON patch whose result is not an object", non_object_result),
];

async fn create(server: &TestServer, name: &str) -> Result<(String, Value)> {
    let object = config_map(json!({ "name": name, "annotations": {"a": "x"} }));
    let created = server.admin().post(CONFIG_MAPS, &object).await?.json()?;
    Ok((format!("{CONFIG_MAPS}/{name}"), created))
}

async fn remove(server: &TestServer, path: &str) -> Result<()> {
    server.admin().delete(path).await?.expect_code(&[200])
}

async fn many_operations(server: &TestServer) -> Result<()> {
    let (path, _) = create(server, "operations").await?;
    let operation = json!({"op": "test", "path": "/kind", "value": "ConfigMap"});
    let patch = Value::Array(vec![operation; 10_001]);
    let reply = server.admin().patch("json", &path, &patch).await?;
    reply.expect_error(413, "RequestEntityTooLarge", "10000")?;
    remove(server, &path).await
}

async fn doubling(server: &TestServer) -> Result<()> {
    let (path, _) = create(server, "doubling").await?;
    let seed = json!({"op": "add", "path": "/x", "value": {"y": "z".repeat(1024)}});
    let copy = |idx: usize| json!({"op": "copy", "from": "/x", "path": format!("/x/y{idx}")});
    let mut patch = vec![seed];
    patch.extend((0..40).map(copy));
    let reply = server.admin().patch("json", &path, &Value::Array(patch)).await?;
    reply.expect_error(413, "RequestEntityTooLarge", "")?;
    remove(server, &path).await
}

async fn managed_metadata(server: &TestServer) -> Result<()> {
    let (path, before) = create(server, "identity").await?;
    for metadata in [
        json!({"uid": "00000000-0000-0000-0000-000000000000"}),
        json!({"resourceVersion": "1"}),
        json!({"creationTimestamp": "2001-01-01T00:00:00Z"}),
        json!({"name": "another"}),
        json!({"namespace": "kube-system"}),
        json!({"selfLink": "/x"}),
        json!({"generation": 77}),
        json!({"deletionTimestamp": "2001-01-01T00:00:00Z"}),
        json!({"managedFields": [{"manager": ""}]}),
    ] {
        for kind in ["merge", "strategic-merge"] {
            let patch = json!({ "metadata": metadata });
            let reply = server.admin().patch(kind, &path, &patch).await?;
            reply.expect_code(&[200, 400, 409, 422])?;
        }
    }
    let after = server.admin().get(&path).await?.json()?;
    for field in
        ["uid", "creationTimestamp", "name", "namespace", "generation", "deletionTimestamp"]
    {
        ensure!(before["metadata"].get(field) == after["metadata"].get(field), "{field}: {after}");
    }
    remove(server, &path).await
}

/// Checks REST, and gRPC over HTTP/1.1, where a panicking handler would also kill the connection's
/// task.
async fn non_object_result(server: &TestServer) -> Result<()> {
    let (path, _) = create(server, "object").await?;
    let patch = json!([{"op": "replace", "path": "", "value": []}]);
    let reply = server.admin().patch("json", &path, &patch).await?;
    reply.expect_error(422, "Invalid", "not a JSON object")?;
    let request = PatchRequest {
        r#ref: Some(ObjectRef {
            version: "v1".into(),
            resource: "configmaps".into(),
            namespace: "default".into(),
            name: "object".into(),
            ..ObjectRef::default()
        }),
        r#type: patch_request::Type::Json.into(),
        patch: patch.to_string().into(),
        options: None,
    };
    let message = request.encode_to_vec();
    let headers = [("content-type", "application/grpc")];
    let body = framed(&message, message.len());
    let method = "/kontiki.api.v1.ObjectService/Patch";
    let reply = server.admin().send("POST", method, &headers, body).await?;
    let code = reply.headers.get("grpc-status");
    ensure!(code.is_some_and(|code| code == INVALID_ARGUMENT), "{reply:?}");
    remove(server, &path).await
}

/// Merging lists compares their items, and must not take quadratic time for 100,000 of them.
async fn long_lists(server: &TestServer) -> Result<()> {
    let (path, _) = create(server, "lists").await?;
    let items: Vec<String> = (0..100_000).map(|idx| format!("a.b/{idx}")).collect();
    let reversed: Vec<&String> = items.iter().rev().collect();
    let patch = json!({"metadata": {
        "$setElementOrder/finalizers": reversed, "finalizers": items}});
    let reply = server.admin().patch("strategic-merge", &path, &patch).await?;
    reply.expect_code(&[200, 400, 413, 422])?;
    let patch = json!({"metadata": {
        "$deleteFromPrimitiveList/finalizers": items, "finalizers": items}});
    let reply = server.admin().patch("strategic-merge", &path, &patch).await?;
    reply.expect_code(&[200, 400, 413, 422])?;
    let no_finalizers = json!({"metadata": {"finalizers": null}});
    server.admin().patch("merge", &path, &no_finalizers).await?.expect_code(&[200])?;
    remove(server, &path).await
}
