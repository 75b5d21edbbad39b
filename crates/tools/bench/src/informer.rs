//! Informers of all pods that make the requests of client-go's reflector, in protobuf: a list, then
//! watches that resume from the last event or bookmark, and another list if the server ends a watch
//! with an error such as 410. They keep no objects.

mod wire;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use futures::TryStreamExt as _;
use http_body_util::{BodyDataStream, BodyExt as _};
use hyper::body::Incoming;
use hyper::header::ACCEPT;
use kontiki_apimachinery::protobuf::MEDIA_TYPE;
use kontiki_base::backoff::Backoff;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::https::Client;
use tokio::time::{sleep, timeout};

use self::wire::WatchEvent;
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
const OK: u16 = 200;
const TOO_MANY_REQUESTS: u16 = 429;

/// Totals over all informers.
#[derive(Default)]
pub struct InformerCounters {
    /// Informers that have completed their first list.
    pub n_synced: AtomicU64,
    pub n_relists: AtomicU64,
    pub n_events: AtomicU64,
}

struct Informer {
    counters: Arc<InformerCounters>,
    is_synced: bool,
    /// The latest revision that was seen; "0" before the first list.
    revision: String,
    must_list: bool,
}

/// Starts informers, round-robin over the servers. An informer whose request fails moves on to the
/// next server.
pub fn start(servers: &[Client], count: usize, counters: &Arc<InformerCounters>) -> Vec<Task> {
    let start_one = |idx| {
        let informer = Informer {
            counters: Arc::clone(counters),
            is_synced: false,
            revision: "0".to_owned(),
            must_list: true,
        };
        Task::spawn(informer.run(servers.to_vec(), idx))
    };
    (0..count).map(start_one).collect()
}

/// Sends a GET that asks for protobuf, on a new connection. Returns the status code and the body.
async fn get_protobuf(client: &Client, path: &str) -> Result<(u16, BodyDataStream<Incoming>)> {
    let mut connection = client.connect().await?;
    let response = connection.request("GET", path, &[(ACCEPT, MEDIA_TYPE)], Bytes::new()).await?;
    Ok((response.status().as_u16(), response.into_body().into_data_stream()))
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
        if self.must_list {
            self.list(client).await?;
            self.must_list = false;
            if !std::mem::replace(&mut self.is_synced, true) {
                self.counters.n_synced.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.watch(client).await
    }

    async fn list(&mut self, client: &Client) -> Result<()> {
        let mut query = if self.is_synced {
            format!("resourceVersion={}", self.revision)
        } else {
            format!("limit={PAGE_SIZE}&resourceVersion=0")
        };
        loop {
            let (code, mut body) = get_protobuf(client, &format!("/api/v1/pods?{query}")).await?;
            ensure!(code == OK, "the list failed with status {code}");
            let mut head = Vec::new();
            while let Some(data) = body.try_next().await? {
                head.extend_from_slice(&data[..data.len().min(LIST_HEAD_BYTES - head.len())]);
            }
            let metadata = wire::list_meta(&head).context("the list is not in protobuf")?;
            if metadata.continue_token.is_empty() {
                self.revision = metadata.revision;
                return Ok(());
            }
            query = format!("limit={PAGE_SIZE}&continue={}", metadata.continue_token);
        }
    }

    async fn watch(&mut self, client: &Client) -> Result<()> {
        let timeout_s = WATCH_TIMEOUT_S + SystemRandom.below(WATCH_TIMEOUT_S);
        let path = format!(
            "/api/v1/pods?watch=true&allowWatchBookmarks=true&timeoutSeconds={timeout_s}&resourceVersion={}",
            self.revision
        );
        let (code, mut body) = get_protobuf(client, &path).await?;
        if code != OK {
            return Err(self.watch_failed(code.into()));
        }
        let mut buffer = BytesMut::new();
        while let Some(data) = body.try_next().await? {
            buffer.extend_from_slice(&data);
            while let Some(frame) = split_frame(&mut buffer) {
                let revision = match wire::watch_event(&frame).context("malformed watch event")? {
                    WatchEvent::Change(revision) => {
                        self.counters.n_events.fetch_add(1, Ordering::Relaxed);
                        revision
                    }
                    WatchEvent::Bookmark(revision) => revision,
                    WatchEvent::Error(code) => return Err(self.watch_failed(code)),
                };
                revision.clone_into(&mut self.revision);
            }
        }
        Ok(())
    }

    fn watch_failed(&mut self, code: u64) -> anyhow::Error {
        if code != u64::from(TOO_MANY_REQUESTS) {
            self.must_list = true;
            self.counters.n_relists.fetch_add(1, Ordering::Relaxed);
        }
        anyhow::anyhow!("the watch failed with status {code}")
    }
}

/// Takes the first frame from the buffer, if it is complete.
fn split_frame(buffer: &mut BytesMut) -> Option<BytesMut> {
    let (length, rest) = buffer.split_first_chunk()?;
    let length = u32::from_be_bytes(*length) as usize;
    if rest.len() < length {
        return None;
    }
    buffer.advance(size_of::<u32>());
    Some(buffer.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_frame_stays_in_the_buffer() {
        let mut buffer = BytesMut::from(&b"\0\0\0\x02ab\0\0\0\x02c"[..]);
        assert_eq!(split_frame(&mut buffer).unwrap(), "ab");
        assert_eq!(split_frame(&mut buffer), None);
        buffer.extend_from_slice(b"d");
        assert_eq!(split_frame(&mut buffer).unwrap(), "cd");
        assert!(buffer.is_empty());
    }
}
