//! Applies a manifest while somebody else writes the same object.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderName;
use kontiki_client::api::Transport;
use kontiki_client::https::Response;
use kontiki_client::objects::ObjectClient;
use serde_json::{Value, json};

use super::{Applied, apply_recording};
use crate::undo::ApplyId;

/// Has one ConfigMap, which no patch changes. Another client writes it after each read, until it
/// is at `last_revision`.
struct Server {
    revision: AtomicU64,
    last_revision: u64,
}

impl Transport for Server {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        _headers: &'a [(HeaderName, &'static str)],
        body: Bytes,
    ) -> BoxFuture<'a, Result<Response>> {
        let revision = self.revision.load(Ordering::SeqCst);
        let version = revision.to_string();
        let stored = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"other": version},
            "metadata": {"name": "app", "namespace": "shop", "resourceVersion": version}});
        let (code, document) = match (method, path) {
            ("GET", "/api") => {
                let resource = json!({"resource": "configmaps", "scope": "Namespaced",
                    "responseKind": {"kind": "ConfigMap"}});
                let versions = json!([{"version": "v1", "resources": [resource]}]);
                (200, json!({"items": [{"versions": versions}]}))
            }
            ("GET", "/apis") => (200, json!({})),
            ("GET", _) => {
                self.revision.store(self.last_revision.min(revision + 1), Ordering::SeqCst);
                (200, stored)
            }
            _ => {
                let patch: Value = serde_json::from_slice(&body).unwrap();
                match patch["metadata"]["resourceVersion"].as_str() {
                    Some(required) if required != version => (409, json!({"message": "conflict"})),
                    _ => (200, stored),
                }
            }
        };
        let body = document.to_string().into();
        Box::pin(async move { Ok(Response { code, body, warnings: Vec::new() }) })
    }
}

#[tokio::test]
async fn concurrent_write_is_not_recorded_as_part_of_the_apply() {
    let manifests = [json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "app"}})];
    for (last_revision, expected) in [(2, "unchanged"), (u64::MAX, "configured")] {
        let server = Server { revision: AtomicU64::new(1), last_revision };
        let objects = ObjectClient::discover(Box::new(server), "shop".to_owned()).await.unwrap();
        let mut written = ApplyId::default();
        let mut outcomes = Vec::new();
        let report = |applied: Applied| {
            outcomes.push(applied.outcome.unwrap());
            ControlFlow::Continue(())
        };
        apply_recording(&objects, &manifests, "shop", None, &mut written, report).await.unwrap();
        assert_eq!(outcomes, [expected]);
        assert!(written.is_empty(), "{written}");
    }
}
