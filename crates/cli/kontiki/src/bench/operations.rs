//! The load generator: operations over so many connections, one request at a time on each, as fast as answers come or each
//! at its moment; or as of many clients that do not wait for each other.
//!
//! At a given rate an operation's time counts from when it was due, not from when a connection was free for it: a server
//! that falls behind is charged with all that it holds up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::report::Row;
use super::times;
use crate::https::{Answer, Client, Connection, Multiplexed};

/// Requests of one HTTP/2 connection at once; servers allow at least a hundred.
pub const STREAMS: usize = 100;
/// How long clients wait for an answer where they do not wait for each other.
const PATIENCE: Duration = Duration::from_secs(10);
/// The code of a server that has too much to do.
const TOO_MANY_REQUESTS: u16 = 429;

/// Makes the request of one operation, when it is sent: method, path, body.
pub type Request = dyn Fn(usize) -> (&'static str, String, Bytes) + Send + Sync;

/// Sends one request at a time, on a connection that is opened anew after it broke.
pub struct Caller {
    client: Client,
    connection: Option<Connection>,
}

/// An operation that succeeded.
#[derive(Debug, Clone, Copy)]
pub struct Done {
    /// Which one.
    pub idx: usize,
    /// When it was to be sent.
    pub due: Instant,
    /// How long after that it was answered.
    pub took: Duration,
}

/// What became of operations.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Those that succeeded, in no order.
    pub done: Vec<Done>,
    /// Those that the server had no time for.
    pub n_refused: usize,
    /// Those that failed in another way.
    pub n_failed: usize,
    /// Why the first of these did.
    pub first_failure: Option<String>,
    /// In which time.
    pub elapsed: Duration,
}

/// Connects so many callers, to each server in turn.
pub async fn callers(servers: &[Client], count: usize) -> Result<Vec<Caller>> {
    let mut callers = Vec::new();
    for client in servers.iter().cycle().take(count) {
        callers.push(Caller::open(client.clone()).await?);
    }
    Ok(callers)
}

/// Has callers do so many operations, of which so many are due a second; without a rate each caller goes on at once.
pub async fn operate(
    callers: Vec<Caller>,
    count: usize,
    rate: Option<u32>,
    request: Arc<Request>,
) -> Result<Outcome> {
    let next = Arc::new(AtomicUsize::new(0));
    let begun = Instant::now();
    let workers: Vec<_> = callers
        .into_iter()
        .map(|mut caller| {
            let (next, request) = (next.clone(), request.clone());
            spawn(TaskKind::Command, async move {
                let mut outcome = Outcome::default();
                loop {
                    let idx = next.fetch_add(1, Ordering::Relaxed);
                    if idx >= count {
                        return outcome;
                    }
                    let due = rate.map(|rate| begun + after(idx, rate));
                    if let Some(due) = due {
                        sleep_until(due).await;
                    }
                    let (method, path, body) = request(idx);
                    let due = due.unwrap_or_else(Instant::now);
                    let answer = caller.send(method, &path, body).await;
                    outcome.note(idx, due, answer);
                }
            })
        })
        .collect();
    let mut outcome = Outcome::default();
    for worker in workers {
        outcome.add(worker.await?);
    }
    outcome.elapsed = begun.elapsed();
    Ok(outcome)
}

/// Sends so many operations, each as a client of its own, of which so many may wait for an answer at once. At a rate, each is
/// sent at its moment, whatever became of the earlier ones; the load falls behind only when too many wait. What is not answered
/// when the last is sent does not count; the future that is returned waits for it.
pub async fn offer(
    connections: &[Multiplexed],
    n_waiting: usize,
    count: usize,
    rate: Option<u32>,
    request: Arc<Request>,
) -> Result<(Outcome, impl Future<Output = Result<()>>)> {
    let places = Arc::new(Semaphore::new(n_waiting));
    let (answers, mut answered) = mpsc::channel(count.max(1));
    let begun = Instant::now();
    for (idx, connection) in (0..count).zip(connections.iter().cycle()) {
        let due = rate.map(|rate| begun + after(idx, rate));
        if let Some(due) = due {
            sleep_until(due).await;
        }
        let place = Arc::clone(&places).acquire_owned().await?;
        let due = due.unwrap_or_else(Instant::now);
        let (method, path, body) = request(idx);
        let (mut connection, answers) = (connection.clone(), answers.clone());
        spawn(TaskKind::Command, async move {
            let answer = timeout(PATIENCE, connection.send(method, &path, body)).await;
            let answer = answer.unwrap_or_else(|_| Err(anyhow!("no answer in {PATIENCE:?}")));
            let mut outcome = Outcome::default();
            outcome.note(idx, due, answer);
            // There is room for all of them.
            let _ = answers.try_send(outcome);
            drop(place);
        });
    }
    let mut outcome = Outcome {
        elapsed: begun.elapsed(),
        ..Outcome::default()
    };
    while let Ok(one) = answered.try_recv() {
        outcome.add(one);
    }
    let rest = async move {
        let _all = places.acquire_many(u32::try_from(n_waiting)?).await?;
        anyhow::Ok(())
    };
    Ok((outcome, rest))
}

/// How long after the first an operation is due.
fn after(idx: usize, rate: u32) -> Duration {
    Duration::from_secs_f64(idx as f64 / f64::from(rate))
}

impl Caller {
    /// Connects.
    pub async fn open(client: Client) -> Result<Self> {
        let connection = Some(client.connect().await?);
        Ok(Self { client, connection })
    }

    /// Sends one request and reads the whole answer.
    pub async fn send(&mut self, method: &str, path: &str, body: Bytes) -> Result<Answer> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.client.connect().await?,
        };
        let answer = connection.send(method, path, body).await?;
        self.connection = Some(connection);
        Ok(answer)
    }
}

impl Outcome {
    fn note(&mut self, idx: usize, due: Instant, answer: Result<Answer>) {
        let took = due.elapsed();
        let is_taken = answer.and_then(|answer| match answer.code {
            TOO_MANY_REQUESTS => Ok(false),
            _ => answer.check().map(|()| true),
        });
        match is_taken {
            Ok(true) => self.done.push(Done { idx, due, took }),
            Ok(false) => self.n_refused += 1,
            Err(error) => {
                self.n_failed += 1;
                self.first_failure
                    .get_or_insert_with(|| format!("{error:#}"));
            }
        }
    }

    fn add(&mut self, other: Self) {
        self.done.extend(other.done);
        self.n_refused += other.n_refused;
        self.n_failed += other.n_failed;
        self.first_failure = self.first_failure.take().or(other.first_failure);
    }

    /// Successes a second.
    pub fn rate(&self) -> f64 {
        self.done.len() as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    /// What is told of them.
    pub fn row(&self) -> Row {
        let mut row = times(self.done.iter().map(|done| done.took).collect());
        row.extend([
            ("perSecond", self.rate()),
            ("refused", self.n_refused as f64),
            ("failed", self.n_failed as f64),
        ]);
        row
    }

    /// Fails if one did.
    pub fn check(&self) -> Result<()> {
        match &self.first_failure {
            Some(failure) => bail!("{} operations failed, the first: {failure}", self.n_failed),
            None if self.n_refused > 0 => {
                bail!("the server had no time for {} operations", self.n_refused)
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_due_at_even_distances() {
        assert_eq!(after(0, 1000), Duration::ZERO);
        assert_eq!(after(30_000, 1000), Duration::from_secs(30));
    }

    #[test]
    fn refusals_are_told_from_failures() {
        let answer = |code| {
            let body = Bytes::from_static(br#"{"message":"no"}"#);
            Ok(Answer { code, body })
        };
        let (mut outcome, now) = (Outcome::default(), Instant::now());
        let answers = [answer(201), answer(429), answer(403), Err(anyhow!("cut"))];
        for (idx, answer) in answers.into_iter().enumerate() {
            outcome.note(idx, now, answer);
        }
        let mut all = Outcome::default();
        all.add(outcome);
        assert_eq!((all.done.len(), all.n_refused, all.n_failed), (1, 1, 2));
        assert_eq!(all.first_failure.as_deref(), Some("no (403)"));
        assert!(all.check().is_err());
    }
}
