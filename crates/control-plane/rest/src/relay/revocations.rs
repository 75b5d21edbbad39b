//! Closes a gateway's client connections when their certificates are revoked or expire.
//!
//! Replicas check each request, but the gateway continues watches on its own, so it has to learn of
//! revocations too.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use kontiki_apiserver::authn::revocation::{CHANGES_PATH, Changes, OpenConnections};
use kontiki_apiserver::watch::relay::Replicas;
use kontiki_base::clock::SystemClock;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_base::status::Status;
use kontiki_state::Revision;
use tokio::time::{sleep, timeout};

use super::forward;

/// A replica answers a poll within five seconds, even if nothing has changed.
const POLL_TIMEOUT: Duration = Duration::from_secs(8);
/// The delay after a failed poll.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay after a replica without revocation support rejected a poll. Each rejection is an entry
/// in its audit log.
const REJECTED_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Follows the revocations of the cluster until it is aborted.
pub async fn follow_revocations(replicas: Arc<dyn Replicas>, connections: OpenConnections) {
    let clock = SystemClock::shared();
    let mut last_revision = 0;
    loop {
        let polled = timeout(POLL_TIMEOUT, poll(&*replicas, last_revision)).await;
        let now_unix_ms = clock.unix_ms();
        connections.close_if(|cert| !cert.is_current(now_unix_ms));
        match polled {
            Ok(Ok(Some(Changes { records }))) => {
                last_revision = records.last().map_or(last_revision, |record| record.revision);
                let by_name: HashMap<_, _> =
                    records.iter().map(|record| (&*record.name, record)).collect();
                connections.close_if(|cert| {
                    let record = cert.name().and_then(|name| by_name.get(name));
                    record.is_some_and(|record| record.voids(cert))
                });
            }
            Ok(Ok(None)) => sleep(REJECTED_RETRY_DELAY).await,
            Ok(Err(status)) => {
                tracing::debug!(%status, "failed to poll for revoked certificates");
                sleep(RETRY_DELAY).await;
            }
            Err(_) => tracing::debug!("timed out polling for revoked certificates"),
        }
    }
}

/// Fetches the records after a revision. Returns `None` if the replica does not serve them.
async fn poll(replicas: &dyn Replicas, after: Revision) -> Result<Option<Changes>, Status> {
    let internal = |error: &dyn std::error::Error| Status::internal(error.to_string());
    let request = Request::get(format!("{CHANGES_PATH}?{after}"))
        .body(Body::empty())
        .map_err(|error| internal(&error))?;
    let response = forward::forward_request(replicas, request, false).await?;
    if !response.status().is_success() {
        return Ok(None);
    }
    let body = to_bytes(response.into_body(), RPC_MESSAGE_BYTES)
        .await
        .map_err(|error| internal(&error))?;
    serde_json::from_slice(&body).map_err(|error| internal(&error))
}
