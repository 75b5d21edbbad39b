//! Repeats requests during an outage of the API, so that the outage does not fail a release.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderName;
use kontiki_client::api::Transport;
use kontiki_client::https::Response;
use tokio::time::{Instant, sleep, timeout};

/// How long a request is repeated.
pub const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// A server that has lost its power or its network does not close its connections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type Headers<'a> = &'a [(HeaderName, &'static str)];

#[derive(Clone)]
pub(super) struct Retrying {
    api: Arc<dyn Transport>,
    outage_ms: Arc<AtomicU64>,
}

impl Retrying {
    pub fn new(api: Arc<dyn Transport>) -> Self {
        Self { api, outage_ms: Arc::default() }
    }

    /// The time that all requests together have lost to failed attempts.
    pub fn outage(&self) -> Duration {
        Duration::from_millis(self.outage_ms.load(Ordering::Relaxed))
    }

    /// Also returns whether an attempt has failed, which the server may still have carried out.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: Bytes,
    ) -> Result<(Response, bool)> {
        let deadline = Instant::now() + MAX_OUTAGE;
        let mut is_repeated = false;
        loop {
            let started = Instant::now();
            let response = self.api.request(method, path, headers, body.clone());
            let response = timeout(REQUEST_TIMEOUT, response)
                .await
                .unwrap_or_else(|_| Err(anyhow!("the API server did not respond")));
            // A write that gets a 500 has usually been refused by a webhook, and would be again.
            let is_outage = response.as_ref().map_or(true, |it| {
                matches!(it.code, 429 | 502..=504) || it.code == 500 && method == "GET"
            });
            // A log comes from a node, whose failure says nothing about the API.
            if !is_outage || path.contains("/log?") || Instant::now() >= deadline {
                return Ok((response?, is_repeated));
            }
            sleep(RETRY_INTERVAL).await;
            is_repeated = true;
            self.outage_ms.fetch_add(started.elapsed().as_millis() as u64, Ordering::Relaxed);
        }
    }
}

impl Transport for Retrying {
    fn request<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        headers: Headers<'a>,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Response>> {
        Box::pin(async move { Ok(self.send(method, path, headers, body).await?.0) })
    }
}
