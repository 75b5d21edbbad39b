//! Progress messages of long benchmarks, and waits that give up if nothing happens.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::time::{Instant, sleep, timeout};

/// Time between two messages about the same phase.
const MESSAGE_PERIOD: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A wait fails if its count does not change for this long. Informers that list at the same time
/// all finish at the end.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Prints the phases of a benchmark to stderr.
pub struct Progress<'a> {
    started: Instant,
    /// Describes the figures so far.
    figures: Box<dyn Fn() -> String + Send + Sync + 'a>,
}

impl<'a> Progress<'a> {
    pub fn new(figures: impl Fn() -> String + Send + Sync + 'a) -> Self {
        Self { started: Instant::now(), figures: Box::new(figures) }
    }

    pub fn print(&self, message: &str) {
        eprintln!("[{:>5} s] {message}", self.started.elapsed().as_secs());
    }

    /// Runs `work`, and prints the figures periodically and at its end.
    pub async fn phase<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.print(name);
        let mut work = pin!(work);
        loop {
            let (state, outcome) = match timeout(MESSAGE_PERIOD, &mut work).await {
                Ok(Ok(value)) => ("done", Some(Ok(value))),
                Ok(Err(error)) => ("failed", Some(Err(error))),
                Err(_) => ("running", None),
            };
            self.print(&format!("{name}: {state}; {}", (self.figures)()));
            if let Some(outcome) = outcome {
                return outcome.with_context(|| format!("failed while {name}"));
            }
        }
    }
}

/// Polls `count` until it has reached `target`.
pub async fn wait_for<F: Future<Output = Result<u64>>>(
    what: &str,
    target: u64,
    count: impl Fn() -> F,
) -> Result<()> {
    let mut last = 0;
    let mut changed_at = Instant::now();
    let mut problem = String::new();
    loop {
        match count().await {
            Ok(now) if now >= target => return Ok(()),
            Ok(now) if now != last => {
                last = now;
                changed_at = Instant::now();
            }
            Ok(_) => {}
            Err(error) => problem = format!(". The last error was: {error:#}"),
        }
        if changed_at.elapsed() > STALL_TIMEOUT {
            bail!("{what}: stuck at {last} of {target} for {STALL_TIMEOUT:?}{problem}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `remaining` is zero, or has not changed for `patience`. Returns its last value.
pub async fn drain(patience: Duration, remaining: impl Fn() -> u64) -> u64 {
    let mut last = remaining();
    let mut changed_at = Instant::now();
    while last > 0 && changed_at.elapsed() < patience {
        sleep(POLL_INTERVAL).await;
        let now = remaining();
        if now != last {
            last = now;
            changed_at = Instant::now();
        }
    }
    last
}
