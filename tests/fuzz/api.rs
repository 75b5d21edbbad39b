//! Fuzzes REST requests end to end, against a router with an in-memory API server. No input may
//! cause a 5xx response, or a response that is out of proportion to the request.

use axum::Router;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use kontiki_apiserver::testing::{self, ADMIN_TOKEN};
use kontiki_rest::{RestOptions, router};
use serde_json::json;
use tower::ServiceExt as _;

use crate::driver::{Verdict, fuzz};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ROUNDS: u64 = 1500;
/// Allowance for a response (such as the stored objects), on top of eight times the request's size.
const RESPONSE_SLACK_BYTES: usize = 64 * 1024;

/// A server with one pod, `a`.
struct Server {
    runtime: tokio::runtime::Runtime,
    router: Router,
}

impl Server {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.unwrap();
        let router = runtime.block_on(async {
            let server = testing::server().await;
            let mut pod = testing::pod("a");
            pod["metadata"]["finalizers"] = json!(["hostile.example/a"]);
            testing::create(&server, "pods", "default", pod).await;
            router(server, RestOptions::default())
        });
        Self { runtime, router }
    }

    fn send(&self, method: &str, path: &str, content_type: &str, body: &[u8]) -> Verdict {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("authorization", format!("Bearer {ADMIN_TOKEN}"))
            .header("content-type", content_type)
            .body(Body::from(body.to_vec()));
        // An input that is not a valid URL never reaches the server.
        let Ok(request) = request else {
            return Ok(());
        };
        let exchange = async {
            let response = self.router.clone().oneshot(request).await;
            let (parts, body) = response.unwrap().into_parts();
            (parts.status.as_u16(), body.collect().await.unwrap().to_bytes())
        };
        let (code, reply) = self.runtime.block_on(exchange);
        let excerpt = String::from_utf8_lossy(&reply[..reply.len().min(2000)]).into_owned();
        // Upstream also returns this 500 for an apply configuration that does not match the schema.
        if code >= 500 && !excerpt.contains("failed to create typed patch object") {
            return Err(format!("{code}: {excerpt}"));
        }
        if reply.len() > RESPONSE_SLACK_BYTES + 8 * (body.len() + path.len()) {
            return Err(format!("{} bytes: {excerpt}", reply.len()));
        }
        Ok(())
    }
}

fn fuzz_bodies(name: &str, method: &str, path: &str, content_type: &str) {
    let server = Server::new();
    fuzz(name, ROUNDS, |input| server.send(method, path, content_type, input));
}

#[test]
fn json_creates() {
    fuzz_bodies("object", "POST", &format!("{PODS}?dryRun=All"), "application/json");
}

#[test]
fn yaml_creates() {
    let path = format!("{PODS}?dryRun=All&fieldValidation=Strict");
    fuzz_bodies("yaml", "POST", &path, "application/yaml");
}

#[test]
fn json_patches() {
    let path = format!("{PODS}/a?dryRun=All");
    fuzz_bodies("json-patch", "PATCH", &path, "application/json-patch+json");
}

#[test]
fn merge_patches() {
    let path = format!("{PODS}/a?dryRun=All&fieldValidation=Warn");
    fuzz_bodies("merge-patch", "PATCH", &path, "application/merge-patch+json");
}

#[test]
fn strategic_merge_patches() {
    let path = format!("{PODS}/a?dryRun=All");
    let content_type = "application/strategic-merge-patch+json";
    fuzz_bodies("strategic-merge-patch", "PATCH", &path, content_type);
}

#[test]
fn server_side_applies() {
    let path = format!("{PODS}/a?dryRun=All&fieldManager=m&force=true");
    fuzz_bodies("apply", "PATCH", &path, "application/apply-patch+yaml");
}

/// Fuzzes the field paths in `metadata.managedFields`.
#[test]
fn managed_fields() {
    let path = format!("{PODS}/a?dryRun=All");
    fuzz_bodies("managed-fields", "PATCH", &path, "application/merge-patch+json");
}

#[test]
fn queries() {
    let server = Server::new();
    fuzz("query", ROUNDS, |input| {
        let query: String = input.iter().map(|byte| percent_encode(*byte)).collect();
        server.send("GET", &format!("{PODS}?{query}"), "", b"")
    });
}

/// Percent-encodes a byte, but keeps the query syntax (`=`, `&`, `%`, `+`) so that the fuzzer can
/// reach it.
fn percent_encode(byte: u8) -> String {
    let is_literal = byte.is_ascii_alphanumeric() || b"=&%-._~+".contains(&byte);
    if is_literal { char::from(byte).to_string() } else { format!("%{byte:02x}") }
}

#[test]
fn continue_tokens() {
    let server = Server::new();
    fuzz("continue-token", ROUNDS, |input| {
        let token: String = input.iter().map(|byte| percent_encode(*byte)).collect();
        server.send("GET", &format!("{PODS}?limit=1&continue={token}"), "", b"")
    });
}
