//! Informers as current client-go runs them: over HTTP/2, and with a watch that begins with the
//! existing objects (a streaming list) in place of a list.
//!
//! Each real agent has its own connection. A process cannot open that many files, so these
//! informers share connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use hyper::Response;
use hyper::body::Incoming;
use hyper::header::ACCEPT;
use kontiki_apimachinery::protobuf::MEDIA_TYPE;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::https::{Client, Http2Connection};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::events::{Cursor, Events};
use super::{ATTEMPT_TIMEOUT, InformerCounters, RETRY, watch_query};

const STREAMING_LIST: &str = "&sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
/// client-go resumes a watch at once if it has lasted this long, and backs off otherwise.
const SHORT_WATCH: Duration = Duration::from_secs(1);
/// The longest wait for a watch's response and its initial events.
const OPEN_TIMEOUT: Duration = Duration::from_secs(120);

/// The state of a group of informers.
pub struct Totals {
    pub counters: Arc<InformerCounters>,
    /// The watches that are open and have their initial events, by the index of their server.
    pub n_open: Vec<AtomicU64>,
    pub last_error: Mutex<Option<String>>,
}

/// An HTTP/2 connection that moves to another server when it breaks, as a connection to the Service
/// `kubernetes` does.
pub struct SharedConnection {
    servers: Arc<[Client]>,
    current: tokio::sync::Mutex<Current>,
}

struct Current {
    server_idx: usize,
    connection: Option<Arc<Http2Connection>>,
}

pub struct Informer {
    connection: Arc<SharedConnection>,
    /// The path of the collection with the start of its query. It ends with `?` or `&`.
    selection: String,
    cursor: Cursor,
    totals: Arc<Totals>,
}

/// A watch that has received its initial events, if it asked for any.
pub struct Watch {
    events: Events,
    server_idx: usize,
    pub n_initial_events: usize,
}

impl Totals {
    pub fn new(n_servers: usize) -> Self {
        Self {
            counters: Arc::default(),
            n_open: (0..n_servers).map(|_| AtomicU64::default()).collect(),
            last_error: Mutex::default(),
        }
    }
}

/// The selection of the pods that are bound to a node.
pub fn pods_of_node(node: &str) -> String {
    format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}&")
}

impl SharedConnection {
    /// Connects on the first request. Connections with consecutive indexes take the servers in
    /// turn.
    pub fn new(servers: Arc<[Client]>, idx: usize) -> Self {
        let current = Current { server_idx: idx % servers.len(), connection: None };
        Self { servers, current: current.into() }
    }

    /// Returns the response, and the index of the server that sent it. Like Go's HTTP client, this
    /// tries a new connection if the old one turns out to be broken.
    async fn get(&self, path: &str) -> Result<(Response<Incoming>, usize)> {
        match self.try_get(path).await {
            Ok(response) => Ok(response),
            Err(_broken) => self.try_get(path).await,
        }
    }

    async fn try_get(&self, path: &str) -> Result<(Response<Incoming>, usize)> {
        let (connection, server_idx) = self.connect().await?;
        let mut sender = Http2Connection::clone(&connection);
        let response = sender.request("GET", path, &[(ACCEPT, MEDIA_TYPE)], Bytes::new()).await;
        if response.is_err() {
            let mut current = self.current.lock().await;
            // Another informer may have replaced the connection already.
            if current.connection.as_ref().is_some_and(|it| Arc::ptr_eq(it, &connection)) {
                current.move_on(self.servers.len());
            }
        }
        Ok((response?, server_idx))
    }

    async fn connect(&self) -> Result<(Arc<Http2Connection>, usize)> {
        let mut current = self.current.lock().await;
        if let Some(connection) = &current.connection {
            return Ok((Arc::clone(connection), current.server_idx));
        }
        let connected = self.servers[current.server_idx].connect_http2().await;
        let connection = Arc::new(connected.inspect_err(|_| current.move_on(self.servers.len()))?);
        current.connection = Some(Arc::clone(&connection));
        Ok((connection, current.server_idx))
    }
}

impl Current {
    /// Picks another server at random, so that the survivors share the clients of a failed one.
    fn move_on(&mut self, n_servers: usize) {
        let n_others = (n_servers - 1).max(1) as u64;
        let step = 1 + SystemRandom.below(n_others) as usize;
        self.server_idx = (self.server_idx + step) % n_servers;
        self.connection = None;
    }
}

impl Informer {
    pub fn new(connection: Arc<SharedConnection>, selection: String, totals: Arc<Totals>) -> Self {
        let cursor = Cursor::new(Arc::clone(&totals.counters));
        Self { connection, selection, cursor, totals }
    }

    /// Runs until it is dropped. `starting` is released after the first attempt to open the watch.
    pub async fn run(mut self, starting: OwnedSemaphorePermit) {
        let mut starting = Some(starting);
        let mut backoff = RETRY;
        loop {
            // The future is boxed because it is large, and an informer is idle most of the time.
            let opened = Box::pin(self.open()).await;
            drop(starting.take());
            let opened_at = Instant::now();
            let ended = match opened {
                Ok(watch) => self.follow(watch).await,
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                *self.totals.last_error.lock() = Some(format!("{error:#}"));
            }
            if opened_at.elapsed() >= SHORT_WATCH {
                backoff.reset();
                if !self.cursor.must_list() {
                    continue;
                }
            }
            sleep(backoff.next_delay(&SystemRandom)).await;
        }
    }

    /// Resumes the watch if possible, and starts a streaming list otherwise.
    pub async fn open(&mut self) -> Result<Watch> {
        let must_list = self.cursor.must_list();
        let mut path = format!("{}{}", self.selection, watch_query(self.cursor.revision()));
        if must_list {
            path.push_str(STREAMING_LIST);
        }
        let opening = async {
            let (response, server_idx) = self.connection.get(&path).await?;
            let mut events = self.cursor.accept(response)?;
            let n_initial_events =
                if must_list { self.cursor.read_list(&mut events).await? } else { 0 };
            anyhow::Ok(Watch { events, server_idx, n_initial_events })
        };
        timeout(OPEN_TIMEOUT, opening).await.context("timed out opening a watch")?
    }

    async fn follow(&mut self, mut watch: Watch) -> Result<()> {
        let n_open = &self.totals.n_open[watch.server_idx];
        n_open.fetch_add(1, Ordering::Relaxed);
        let ended = timeout(ATTEMPT_TIMEOUT, self.cursor.follow(&mut watch.events)).await;
        n_open.fetch_sub(1, Ordering::Relaxed);
        ended.context("the server did not end the watch in time")?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_connection_moves_to_another_server_if_there_is_one() {
        let mut current = Current { server_idx: 0, connection: None };
        current.move_on(1);
        assert_eq!(current.server_idx, 0);
        for _ in 0..20 {
            let before = current.server_idx;
            current.move_on(3);
            assert!(current.server_idx != before && current.server_idx < 3);
        }
    }
}
