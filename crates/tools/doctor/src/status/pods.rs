//! Builds the line of `kontiki status` that counts the cluster's pods.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http::header::ACCEPT;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_proto::cluster::GetStatusResponse;
use tokio::time::timeout;

const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The `Accept` header that requests a Table. With `includeObject=None`, this is the smallest
/// response from which pods can be counted.
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const FINISHED: &str = "/api/v1/pods?includeObject=None&resourceVersion=0&fieldSelector=\
                        status.phase!=Running,status.phase!=Pending,status.phase!=Unknown";

/// Returns the line about pods. Finished pods, such as those of Jobs, are counted separately,
/// because they are not expected to run.
pub async fn line(config: &ClientConfig, status: &GetStatusResponse, has_leader: bool) -> String {
    let n_running = status.n_pods_running;
    let n_others = status.n_pods.saturating_sub(status.n_pods_running);
    let n_finished = match n_others {
        0 => Some(0),
        _ if has_leader => count_finished(config).await.ok(),
        _ => None,
    };
    match n_finished.map(|it| it.min(n_others)) {
        Some(0) => format!("pods {n_running} of {} running", status.n_pods),
        Some(n) => format!("pods {n_running} of {} running, {n} finished", status.n_pods - n),
        None => format!("pods {n_running} running, {n_others} pending or finished"),
    }
}

async fn count_finished(config: &ClientConfig) -> Result<u64> {
    let client = ApiClient::new(config)?;
    let headers = [(ACCEPT, TABLE)];
    let listing = client.send_with("GET", FINISHED, &headers, Bytes::new());
    let table = timeout(LIST_TIMEOUT, listing).await.context("cannot list pods")??.json()?;
    Ok(table["rows"].as_array().map_or(0, Vec::len) as u64)
}
