//! Helpers to read the bodies of requests from replicas, and to build JSON responses.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::StatusCode;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_image_transfer::ByteStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{HttpResponse, JSON, respond};

/// The size limit of a JSON request. The largest valid request describes an image with the maximum
/// number of layers, and is a tenth of this size.
const MAX_JSON_BYTES: usize = 256 << 10;
const JSON_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the agent keeps discarding a request's body after it has responded early.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn ok(value: impl Serialize) -> HttpResponse {
    respond(StatusCode::OK, JSON, json!(value).to_string())
}

/// Lets `read` consume a body, and then discards the rest. Dropping an unread body would close the
/// connection, and the sender could miss the response.
pub(super) async fn with_drained<F: Future>(
    body: ByteStream,
    read: impl FnOnce(ByteStream) -> F,
) -> F::Output {
    let body = Arc::new(Mutex::new(body.fuse()));
    let borrowed = stream::unfold(Arc::clone(&body), |body| async move {
        let chunk = body.lock().await.next().await?;
        Some((chunk, body))
    });
    let outcome = read(borrowed.boxed()).await;
    spawn(TaskKind::Request, async move {
        let mut body = body.lock().await;
        let drain = async { while let Some(Ok(_)) = body.next().await {} };
        let _ = timeout(DRAIN_TIMEOUT, drain).await;
    });
    outcome
}

pub(super) async fn read_json<T: DeserializeOwned>(mut body: ByteStream) -> Result<T> {
    let read = async {
        let mut json = Vec::new();
        while let Some(chunk) = body.try_next().await? {
            json.extend_from_slice(&chunk);
            ensure!(json.len() <= MAX_JSON_BYTES, "the body is larger than {MAX_JSON_BYTES} bytes");
        }
        Ok(serde_json::from_slice(&json)?)
    };
    timeout(JSON_TIMEOUT, read)
        .await
        .unwrap_or_else(|late| Err(late.into()))
        .context("invalid request")
}
