//! Counts the Events of pods that reach the store. Comparing them with those that were reported
//! finds drops of any cause.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_client::api::ApiClient;
use kontiki_client::https::Client;
use kontiki_client::json::text;
use serde::Deserialize;
use tokio::time::sleep;

use crate::params::BenchParams;
use crate::report::Row;
use crate::task::Task;

/// The Events of the start of a pod with one container.
const START_REASONS: [&str; 4] = ["Scheduled", "Pulled", "Created", "Started"];
const STOP_REASON: &str = "Killing";
/// Events that have not arrived count as dropped once no other has arrived for this long.
const ARRIVAL_TIME: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The Events in the benchmark's namespace, compared with those of `n_pods` starts of one
/// container.
pub async fn of_starts(load: &BenchParams, n_pods: usize) -> Result<Row> {
    let api = ApiClient::new(load.client.config())?;
    let path = load.path("events");
    let n_expected = n_pods * START_REASONS.len();
    let mut n_before = None;
    loop {
        let mut n_stored = 0;
        api.list(&path, |event| {
            n_stored += usize::from(START_REASONS.contains(&text(&event["reason"])));
        })
        .await?;
        if n_stored >= n_expected || n_before.replace(n_stored) == Some(n_stored) {
            return Ok(vec![
                ("stored", n_stored as f64),
                ("dropped", n_expected.saturating_sub(n_stored) as f64),
            ]);
        }
        sleep(ARRIVAL_TIME).await;
    }
}

/// Adds the Events of starts and stops that are created from now on, in any namespace, to
/// `n_stored`.
pub async fn count_new(client: &Client, n_stored: &Arc<AtomicU64>) -> Result<Task> {
    let list = client.get("/api/v1/events?limit=1").await?.json()?;
    let mut revision = text(&list["metadata"]["resourceVersion"]).to_owned();
    let client = client.clone();
    let n_stored = Arc::clone(n_stored);
    Ok(Task::spawn(async move {
        loop {
            if let Err(error) = watch(&client, &mut revision, &n_stored).await {
                eprintln!("the watch of Events failed, so some may count as dropped: {error:#}");
                sleep(RETRY_DELAY).await;
            }
        }
    }))
}

#[derive(Deserialize)]
struct WatchEvent<'a> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(borrow)]
    object: Event<'a>,
}

#[derive(Deserialize)]
struct Event<'a> {
    #[serde(default, borrow)]
    metadata: Metadata<'a>,
    #[serde(default)]
    reason: String,
}

#[derive(Default, Deserialize)]
struct Metadata<'a> {
    #[serde(default, rename = "resourceVersion")]
    revision: &'a str,
}

async fn watch(client: &Client, revision: &mut String, n_stored: &AtomicU64) -> Result<()> {
    if revision.is_empty() {
        let list = client.get("/api/v1/events?limit=1").await?.json()?;
        text(&list["metadata"]["resourceVersion"]).clone_into(revision);
    }
    let mut connection = client.connect().await?;
    let path = format!("/api/v1/events?watch=true&resourceVersion={revision}");
    let mut lines = connection.stream(&path).await?;
    while let Some(line) = lines.next_line().await? {
        let WatchEvent { kind, object } =
            serde_json::from_slice(&line).context("malformed watch event")?;
        // An error event has no revision, so the next watch starts afresh and skips the missed
        // events.
        object.metadata.revision.clone_into(revision);
        let reason = object.reason.as_str();
        anyhow::ensure!(kind != "ERROR", "{reason}");
        if kind == "ADDED" && (START_REASONS.contains(&reason) || reason == STOP_REASON) {
            n_stored.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(())
}
