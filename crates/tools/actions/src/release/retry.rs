//! Retries requests while the API server is unavailable, so that a short outage does not cause a
//! deployment to fail and be rolled back.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderName;
use kontiki_base::retry::Policy;
use kontiki_client::api::Transport;
use kontiki_client::https::Response;
use tokio::time::{Instant, timeout};

/// By default, a request is retried for this long.
pub const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// Requests need a timeout, because a server that loses power or its network does not close its
/// connections.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type Headers<'a> = &'a [(HeaderName, &'static str)];

#[derive(Clone)]
pub(super) struct Retrying {
    api: Arc<dyn Transport>,
    /// For how long a request is retried.
    patience: Duration,
    outage_ms: Arc<AtomicU64>,
}

impl Retrying {
    pub fn new(api: Arc<dyn Transport>) -> Self {
        Self::with_patience(api, MAX_OUTAGE)
    }

    pub fn with_patience(api: Arc<dyn Transport>, patience: Duration) -> Self {
        Self { api, patience, outage_ms: Arc::default() }
    }

    /// The total time that requests have lost to failed attempts.
    pub fn outage(&self) -> Duration {
        Duration::from_millis(self.outage_ms.load(Ordering::Relaxed))
    }

    /// Sends a request. Also returns whether it was repeated, in which case the server may have
    /// carried out an earlier attempt too.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: Bytes,
    ) -> Result<(Response, bool)> {
        if self.patience.is_zero() {
            return Ok((self.api.request(method, path, headers, body).await?, false));
        }
        let mut attempts = Policy::within(self.patience, RETRY_INTERVAL).start();
        attempts.next().await;
        loop {
            let started = Instant::now();
            let response = self.api.request(method, path, headers, body.clone());
            let response = timeout(REQUEST_TIMEOUT, response)
                .await
                .unwrap_or_else(|_| Err(anyhow!("the API server did not respond")));
            // A 500 for a write is not retried. It usually comes from a webhook, which would refuse
            // the write again.
            let is_outage = response.as_ref().map_or(true, |it| {
                matches!(it.code, 429 | 502..=504) || it.code == 500 && method == "GET"
            });
            // Logs come from a node, so a failure to read one does not mean that the API is down.
            if !is_outage || path.contains("/log?") || !attempts.next().await {
                return Ok((response?, attempts.count() > 1));
            }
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
