//! Informers that make the requests of client-go's reflector, in protobuf. They keep no objects.
//!
//! The informers in this file follow all pods, as a controller does: a list, then watches that
//! resume from the last event or bookmark, and another list if the server ends a watch with an
//! error such as 410. [`streaming`] has the informers that run on each node.

mod events;
pub mod streaming;
mod wire;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures::TryStreamExt as _;
use http_body_util::BodyExt as _;
use hyper::Response;
use hyper::body::Incoming;
use hyper::header::ACCEPT;
use kontiki_apimachinery::protobuf::MEDIA_TYPE;
use kontiki_base::backoff::Backoff;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::https::Client;
use tokio::time::{sleep, timeout};

use self::events::Cursor;
use crate::task::Task;

/// client-go's back-off between attempts.
const RETRY: Backoff = Backoff::new(Duration::from_millis(800), Duration::from_secs(30));
/// client-go asks the server to end a watch after between one and two times this timeout.
const WATCH_TIMEOUT_S: u64 = 300;
/// An attempt to list and watch is given up after this time, which is longer than any watch.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3 * WATCH_TIMEOUT_S);
const PAGE_SIZE: usize = 500;
/// The metadata of a list is within this many bytes of its start.
const LIST_HEAD_BYTES: usize = 4096;

/// Totals over all informers.
#[derive(Default)]
pub struct InformerCounters {
    /// Informers that have completed their first list.
    pub n_synced: AtomicU64,
    pub n_relists: AtomicU64,
    pub n_events: AtomicU64,
    /// Watches that a server has answered with status 429.
    pub n_refused: AtomicU64,
}

struct Informer {
    cursor: Cursor,
}

/// Starts informers, round-robin over the servers. An informer whose request fails moves on to the
/// next server.
pub fn start(servers: &[Client], count: usize, counters: &Arc<InformerCounters>) -> Vec<Task> {
    let start_one = |idx| {
        let informer = Informer { cursor: Cursor::new(Arc::clone(counters)) };
        Task::spawn(informer.run(servers.to_vec(), idx))
    };
    (0..count).map(start_one).collect()
}

/// Sends a GET that asks for protobuf, on a new connection.
async fn get_protobuf(client: &Client, path: &str) -> Result<Response<Incoming>> {
    let mut connection = client.connect().await?;
    connection.request("GET", path, &[(ACCEPT, MEDIA_TYPE)], Bytes::new()).await
}

/// The query of a watch that starts at `revision`.
fn watch_query(revision: &str) -> String {
    let timeout_s = WATCH_TIMEOUT_S + SystemRandom.below(WATCH_TIMEOUT_S);
    format!(
        "watch=true&allowWatchBookmarks=true&timeoutSeconds={timeout_s}&resourceVersion={revision}"
    )
}

impl Informer {
    async fn run(mut self, servers: Vec<Client>, mut server_idx: usize) {
        let mut backoff = RETRY;
        loop {
            let client = &servers[server_idx % servers.len()];
            let outcome = timeout(ATTEMPT_TIMEOUT, self.list_and_watch(client)).await;
            if let Err(error) = outcome.context("timed out").flatten() {
                eprintln!("informer at {}: {error:#}", client.config().endpoint());
                server_idx += 1;
                sleep(backoff.next_delay(&SystemRandom)).await;
            } else {
                backoff.reset();
            }
        }
    }

    async fn list_and_watch(&mut self, client: &Client) -> Result<()> {
        if self.cursor.must_list() {
            self.list(client).await?;
        }
        let path = format!("/api/v1/pods?{}", watch_query(self.cursor.revision()));
        let response = get_protobuf(client, &path).await?;
        let mut events = self.cursor.accept(response)?;
        self.cursor.follow(&mut events).await
    }

    async fn list(&mut self, client: &Client) -> Result<()> {
        let mut query = match self.cursor.revision() {
            "" => format!("limit={PAGE_SIZE}&resourceVersion=0"),
            revision => format!("resourceVersion={revision}"),
        };
        loop {
            let response = get_protobuf(client, &format!("/api/v1/pods?{query}")).await?;
            let status = response.status();
            ensure!(status.is_success(), "the list failed with status {status}");
            let mut body = response.into_body().into_data_stream();
            let mut head = Vec::new();
            while let Some(data) = body.try_next().await? {
                head.extend_from_slice(&data[..data.len().min(LIST_HEAD_BYTES - head.len())]);
            }
            let metadata = wire::list_meta(&head).context("the list is not in protobuf")?;
            if metadata.continue_token.is_empty() {
                self.cursor.listed(&metadata.revision);
                return Ok(());
            }
            query = format!("limit={PAGE_SIZE}&continue={}", metadata.continue_token);
        }
    }
}
