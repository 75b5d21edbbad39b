//! The load generator. In a closed loop, each connection has one request in flight, sent as fast as
//! possible or at a fixed rate. In an open loop, requests do not wait for earlier ones.
//!
//! At a fixed rate, latency counts from when a request was due, not from when a connection became
//! free. This avoids coordinated omission.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::{Client, Connection, Http2Connection, Response};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::report::{Row, latency_stats};

/// Concurrent streams per HTTP/2 connection. Servers allow at least 100.
pub const STREAMS: usize = 100;
/// Response timeout in the open loop.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const TOO_MANY_REQUESTS: u16 = 429;

/// Builds method, path and body of the operation with a given index. Called just before it is sent.
pub type RequestFn = dyn Fn(usize) -> (&'static str, String, Bytes) + Send + Sync;

/// Sends one request at a time, and reconnects after a failure.
pub struct Worker {
    client: Client,
    connection: Option<Connection>,
}

/// An operation that succeeded.
#[derive(Debug, Clone, Copy)]
pub struct Success {
    pub idx: usize,
    /// When it was scheduled to be sent.
    pub due: Instant,
    /// The latency, counted from `due`.
    pub elapsed: Duration,
}

/// The results of a batch of operations.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The successes, in no particular order.
    pub done: Vec<Success>,
    /// Responses with status 429.
    pub n_throttled: usize,
    /// All other failures.
    pub n_failed: usize,
    pub first_failure: Option<String>,
    pub elapsed: Duration,
}

/// Opens `count` connections, round-robin over the servers.
pub async fn workers(servers: &[Client], count: usize) -> Result<Vec<Worker>> {
    let mut workers = Vec::new();
    for client in servers.iter().cycle().take(count) {
        workers.push(Worker::open(client.clone()).await?);
    }
    Ok(workers)
}

/// Performs one operation at a time.
pub trait Caller: Send + 'static {
    /// Performs operation number `idx`. Returns false if the server throttled it.
    fn call(&mut self, idx: usize) -> impl Future<Output = Result<bool>> + Send;
}

impl Caller for (Worker, Arc<RequestFn>) {
    async fn call(&mut self, idx: usize) -> Result<bool> {
        let (worker, request) = self;
        let (method, path, body) = request(idx);
        is_accepted(&worker.send(method, &path, body).await?)
    }
}

fn is_accepted(response: &Response) -> Result<bool> {
    match response.code {
        TOO_MANY_REQUESTS => Ok(false),
        _ => response.check().map(|()| true),
    }
}

/// [`run_callers`] for REST requests.
pub async fn run_closed_loop(
    workers: Vec<Worker>,
    count: usize,
    rate: Option<u32>,
    request: Arc<RequestFn>,
) -> Result<Outcome> {
    let callers: Vec<_> = workers.into_iter().map(|it| (it, Arc::clone(&request))).collect();
    run_callers(callers, count, rate).await
}

/// Runs `count` operations, at `rate` per second or else as fast as possible.
pub async fn run_callers(
    callers: Vec<impl Caller>,
    count: usize,
    rate: Option<u32>,
) -> Result<Outcome> {
    let next = Arc::new(AtomicUsize::new(0));
    let started = Instant::now();
    let tasks: Vec<_> = callers
        .into_iter()
        .map(|mut caller| {
            let next = next.clone();
            spawn(TaskKind::Command, async move {
                let mut outcome = Outcome::default();
                loop {
                    let idx = next.fetch_add(1, Ordering::Relaxed);
                    if idx >= count {
                        return outcome;
                    }
                    let due = rate.map(|rate| started + offset(idx, rate));
                    if let Some(due) = due {
                        sleep_until(due).await;
                    }
                    let due = due.unwrap_or_else(Instant::now);
                    outcome.record(idx, due, caller.call(idx).await);
                }
            })
        })
        .collect();
    let mut outcome = Outcome::default();
    for task in tasks {
        outcome.add(task.await?);
    }
    outcome.elapsed = started.elapsed();
    Ok(outcome)
}

/// Sends `count` operations without waiting for earlier ones, with at most `max_in_flight`
/// outstanding. At a fixed rate, the load only falls behind at that limit. Responses that arrive
/// after the last request was sent are not counted; the returned future waits for them.
pub async fn run_open_loop(
    connections: &[Http2Connection],
    max_in_flight: usize,
    count: usize,
    rate: Option<u32>,
    request: Arc<RequestFn>,
) -> Result<(Outcome, impl Future<Output = Result<()>>)> {
    let permits = Arc::new(Semaphore::new(max_in_flight));
    let (sender, mut receiver) = mpsc::channel(count.max(1));
    let started = Instant::now();
    for (idx, connection) in (0..count).zip(connections.iter().cycle()) {
        let due = rate.map(|rate| started + offset(idx, rate));
        if let Some(due) = due {
            sleep_until(due).await;
        }
        let permit = Arc::clone(&permits).acquire_owned().await?;
        let due = due.unwrap_or_else(Instant::now);
        let (method, path, body) = request(idx);
        let mut connection = connection.clone();
        let sender = sender.clone();
        spawn(TaskKind::Command, async move {
            let response = timeout(STALL_TIMEOUT, connection.send(method, &path, body)).await;
            let response =
                response.unwrap_or_else(|_| Err(anyhow!("no response within {STALL_TIMEOUT:?}")));
            let mut outcome = Outcome::default();
            outcome.record(idx, due, response.and_then(|it| is_accepted(&it)));
            // The channel has capacity for every operation.
            let _ = sender.try_send(outcome);
            drop(permit);
        });
    }
    let mut outcome = Outcome { elapsed: started.elapsed(), ..Outcome::default() };
    while let Ok(one) = receiver.try_recv() {
        outcome.add(one);
    }
    let drain = async move {
        let _all = permits.acquire_many(u32::try_from(max_in_flight)?).await?;
        anyhow::Ok(())
    };
    Ok((outcome, drain))
}

/// The time from the first operation to the one with index `idx`.
fn offset(idx: usize, rate: u32) -> Duration {
    Duration::from_secs_f64(idx as f64 / f64::from(rate))
}

impl Worker {
    /// Creates a worker that connects on its first request.
    pub fn new(client: Client) -> Self {
        Self { client, connection: None }
    }

    pub async fn open(client: Client) -> Result<Self> {
        let connection = Some(client.connect().await?);
        Ok(Self { client, connection })
    }

    pub async fn send(&mut self, method: &str, path: &str, body: Bytes) -> Result<Response> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.client.connect().await?,
        };
        let response = connection.send(method, path, body).await?;
        self.connection = Some(connection);
        Ok(response)
    }
}

impl Outcome {
    fn record(&mut self, idx: usize, due: Instant, is_accepted: Result<bool>) {
        let elapsed = due.elapsed();
        match is_accepted {
            Ok(true) => self.done.push(Success { idx, due, elapsed }),
            Ok(false) => self.n_throttled += 1,
            Err(error) => {
                self.n_failed += 1;
                self.first_failure.get_or_insert_with(|| format!("{error:#}"));
            }
        }
    }

    fn add(&mut self, other: Self) {
        self.done.extend(other.done);
        self.n_throttled += other.n_throttled;
        self.n_failed += other.n_failed;
        self.first_failure = self.first_failure.take().or(other.first_failure);
    }

    /// Successes per second.
    pub fn rate(&self) -> f64 {
        self.done.len() as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    pub fn row(&self) -> Row {
        let mut row = latency_stats(self.done.iter().map(|done| done.elapsed).collect());
        row.extend([
            ("perSecond", self.rate()),
            ("refused", self.n_throttled as f64),
            ("failed", self.n_failed as f64),
        ]);
        row
    }

    /// Fails if any operation failed or was throttled.
    pub fn check(&self) -> Result<()> {
        match &self.first_failure {
            Some(failure) => {
                bail!("{} operations failed. The first error was: {failure}", self.n_failed)
            }
            None if self.n_throttled > 0 => {
                bail!("the server throttled {} operations", self.n_throttled)
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_evenly_spaced() {
        assert_eq!(offset(0, 1000), Duration::ZERO);
        assert_eq!(offset(30_000, 1000), Duration::from_secs(30));
    }

    #[test]
    fn throttling_is_counted_apart_from_failures() {
        let response = |code| {
            let body = Bytes::from_static(br#"{"message":"no"}"#);
            Ok(Response { code, body, warnings: Vec::new() })
        };
        let mut outcome = Outcome::default();
        let now = Instant::now();
        let responses = [response(201), response(429), response(403), Err(anyhow!("cut"))];
        for (idx, response) in responses.into_iter().enumerate() {
            outcome.record(idx, now, response.and_then(|it| is_accepted(&it)));
        }
        let mut all = Outcome::default();
        all.add(outcome);
        assert_eq!((all.done.len(), all.n_throttled, all.n_failed), (1, 1, 2));
        assert_eq!(all.first_failure.as_deref(), Some("no (403)"));
        assert!(all.check().is_err());
    }
}
