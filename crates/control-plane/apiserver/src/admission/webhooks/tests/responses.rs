//! Tests of the response formats that real webhooks use. `scripts/checks/differential` checks the
//! same formats against kube-apiserver.

use std::sync::atomic::{AtomicBool, Ordering};

use base64::engine::general_purpose::STANDARD;

use super::*;

const ADD_KEY: &str = r#"[{"op": "add", "path": "/data/added", "value": "by the webhook"}]"#;

/// Creates a ConfigMap under a mutating webhook that answers with `response`.
async fn mutated_by(response: Value, fields: Value) -> Result<Value, Status> {
    let extension =
        Extension::start(&[NAME], move |_, review| reply(&review, response.clone())).await;
    let server = extension.server().await;
    mutating(&server, vec![hook(&extension, "/mutate", fields)]).await;
    let written = try_create(&server, config_map("a"), false).await?;
    Ok(written.object.value()["data"].clone())
}

fn with_patch(patch: impl Into<Value>) -> Value {
    json!({"allowed": true, "patchType": "JSONPatch", "patch": patch.into()})
}

#[tokio::test]
async fn null_is_an_empty_patch() {
    let data = mutated_by(with_patch(STANDARD.encode("null")), json!({})).await;
    assert_eq!(data, Ok(json!({"a": "1"})));
}

#[tokio::test]
async fn patch_may_be_wrapped_base64_or_a_list_of_bytes() {
    let mut wrapped = STANDARD.encode(ADD_KEY) + "\n";
    wrapped.insert_str(76, "\r\n");
    for patch in [json!(wrapped), json!(ADD_KEY.as_bytes())] {
        let data = mutated_by(with_patch(patch), json!({})).await;
        assert_eq!(data, Ok(json!({"a": "1", "added": "by the webhook"})));
    }
}

#[tokio::test]
async fn malformed_response_is_a_failed_call() {
    for response in [
        json!({"allowed": "true"}),
        json!({"allowed": true, "warnings": "careful"}),
        json!({"allowed": false, "status": {"code": "403"}}),
        json!({"allowed": false, "patchType": "JSONPatch"}),
        with_patch(STANDARD.encode("[1]")),
        with_patch(STANDARD.encode("{}")),
    ] {
        let error = mutated_by(response.clone(), json!({})).await.unwrap_err();
        assert!(error.message.contains("failed calling webhook"), "{response}: {error}");
        let ignored = mutated_by(response.clone(), json!({"failurePolicy": "Ignore"})).await;
        assert_eq!(ignored, Ok(json!({"a": "1"})), "{response}");
    }
}

#[tokio::test]
async fn validating_webhook_may_not_patch() {
    let extension = Extension::start(&[NAME], |_, review| patched(&review, &json!([]))).await;
    let server = extension.server().await;
    validating(&server, vec![hook(&extension, "/validate", json!({}))]).await;
    let error = try_create(&server, config_map("a"), false).await.unwrap_err();
    assert!(error.message.ends_with("validating webhook may not return response.patch"), "{error}");
}

#[tokio::test]
async fn denial_carries_the_warnings_of_all_webhooks() {
    let extension = Extension::start(&[NAME], |path, review| {
        reply(&review, json!({"allowed": path != "/deny", "warnings": [path]}))
    })
    .await;
    let server = extension.server().await;
    let hooks = ["/deny", "/warn"].map(|path| hook(&extension, path, json!({})));
    validating(&server, hooks.into()).await;
    let error = try_create(&server, config_map("a"), false).await.unwrap_err();
    assert_eq!(error.details.unwrap().warnings, ["/deny", "/warn"]);
}

#[tokio::test]
async fn call_is_repeated_after_retry_after_and_after_a_redirect_within_the_server() {
    let is_ready = AtomicBool::new(false);
    let extension = Extension::start(&[NAME], move |path, review| match path {
        "/slash" => Reply::Header(307, "location", "/slash/"),
        "/away" => Reply::Header(307, "location", "https://other.default.svc:8443/slash/"),
        "/busy" if !is_ready.swap(true, Ordering::SeqCst) => Reply::Header(503, "retry-after", "0"),
        "/stuck" => Reply::Header(429, "retry-after", "0"),
        _ => reply(&review, json!({"allowed": true})),
    })
    .await;
    for (path, is_allowed) in
        [("/slash", true), ("/away", false), ("/busy", true), ("/stuck", false)]
    {
        let server = extension.server().await;
        validating(&server, vec![hook(&extension, path, json!({}))]).await;
        let written = try_create(&server, config_map("a"), false).await;
        assert_eq!(written.is_ok(), is_allowed, "{path}");
    }
}

#[tokio::test]
async fn create_with_a_resource_version_is_admitted_before_it_is_refused() {
    let extension =
        Extension::start(&[NAME], |_, review| reply(&review, json!({"allowed": false}))).await;
    let server = extension.server().await;
    validating(&server, vec![hook(&extension, "/deny", json!({}))]).await;
    let object = json!({"metadata": {"name": "a", "resourceVersion": "5"}});
    let error = try_create(&server, object, false).await.unwrap_err();
    assert!(error.message.contains("denied the request"), "{error}");
}
