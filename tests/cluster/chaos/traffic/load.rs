//! The clients that run during one fault, and the record of each of their requests.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, stream};
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_tests::eventually;
use nix::sched::{CloneFlags, setns};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::requests::Work;

/// With `TIMEOUT`, this limits a client to 200 open sockets.
const PACE: Duration = Duration::from_millis(50);
/// Long enough that a busy machine fails no request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// So many successes in a row are no accident while one pod in three is dead.
const STREAK: usize = 30;

#[derive(Clone)]
pub struct Attempt {
    pub started: Instant,
    /// Zero until there is a result.
    pub latency: Duration,
    /// The response or the error; `None` while the request is in flight.
    pub result: Option<Result<Bytes, String>>,
}

pub struct Client {
    name: String,
    pub is_dns: bool,
    /// In the order of their start.
    pub attempts: Mutex<Vec<Attempt>>,
    is_stopped: AtomicBool,
}

pub struct Load {
    pub name: String,
    /// The start of the fault, to which all printed times refer.
    pub origin: Instant,
    pub clients: Vec<Arc<Client>>,
    threads: Vec<JoinHandle<()>>,
}

impl Attempt {
    pub fn error(&self) -> Option<&str> {
        self.result.as_ref()?.as_ref().err().map(String::as_str)
    }

    pub fn response(&self) -> Option<&Bytes> {
        self.result.as_ref()?.as_ref().ok()
    }
}

impl Client {
    /// Yields at a steady pace until the client is stopped.
    pub fn ticks(&self) -> impl Stream<Item = ()> {
        let mut ticks = interval(PACE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        stream::unfold(ticks, move |mut ticks| async move {
            ticks.tick().await;
            (!self.is_stopped.load(Ordering::Relaxed)).then_some(((), ticks))
        })
    }

    pub async fn record(&self, request: impl Future<Output = anyhow::Result<Bytes>>) {
        let started = Instant::now();
        let idx = {
            let mut attempts = self.attempts.lock().unwrap();
            attempts.push(Attempt { started, latency: Duration::ZERO, result: None });
            attempts.len() - 1
        };
        let result = match timeout(TIMEOUT, request).await {
            // A copy, so that the record does not keep the connection's whole buffer.
            Ok(Ok(response)) => Ok(Bytes::copy_from_slice(&response)),
            Ok(Err(error)) => Err(format!("{error:#}")),
            Err(_) => Err(format!("timed out after {TIMEOUT:?}")),
        };
        self.attempts.lock().unwrap()[idx] =
            Attempt { started, latency: started.elapsed(), result: Some(result) };
    }

    /// The successes in a row after `since` and after the last failure.
    fn streak(&self, since: Instant) -> usize {
        let attempts = self.attempts.lock().unwrap();
        let last_failure = attempts.iter().rposition(|it| it.error().is_some());
        attempts[last_failure.map_or(0, |idx| idx + 1)..]
            .iter()
            .skip_while(|it| it.started < since)
            .take_while(|it| it.response().is_some())
            .count()
    }
}

impl Load {
    pub fn new(name: &str) -> Self {
        let clients = Vec::new();
        let threads = Vec::new();
        Self { name: name.to_owned(), origin: Instant::now(), clients, threads }
    }

    /// Starts a client, on a thread in the network namespace whose file is `network`.
    pub fn add(&mut self, name: &str, network: &Path, work: Work) {
        let network = File::open(network).unwrap();
        let client = Arc::new(Client {
            name: name.to_owned(),
            is_dns: matches!(work, Work::Queries { .. }),
            attempts: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        });
        self.clients.push(client.clone());
        self.threads.push(std::thread::spawn(move || {
            setns(network, CloneFlags::CLONE_NEWNET).unwrap();
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(work.run(&client));
        }));
    }

    /// Waits until all clients succeed, and takes that moment as the start of the fault.
    pub async fn begin(&mut self) {
        self.wait_for_success().await;
        self.origin = Instant::now();
    }

    /// The seconds from the start of the fault to `at`, which may be earlier.
    pub fn seconds_to(&self, at: Instant) -> f64 {
        at.duration_since(self.origin).as_secs_f64() - self.origin.duration_since(at).as_secs_f64()
    }

    /// Prints a step of the fault, with the time by which it can be found in the logs.
    pub fn note(&self, step: &str) {
        let now = time::rfc3339_micro(SystemClock::shared().unix_ms());
        eprintln!("{:>+8.2} s  {now}  {step}", self.seconds_to(Instant::now()));
    }

    /// Waits until each client has had a streak of successes since now, and no failure after it.
    pub async fn wait_for_success(&self) {
        let since = Instant::now();
        eventually("all clients succeed", || async {
            self.clients.iter().all(|client| client.streak(since) >= STREAK).then_some(())
        })
        .await;
    }

    /// Waits until a pod responds to a new request of a client.
    pub async fn wait_for_response(&self, name: &str, pod: &str) {
        let since = Instant::now();
        let client = self.clients.iter().find(|client| client.name == name).unwrap();
        eventually(&format!("{pod} responds through {name}"), || async {
            let attempts = client.attempts.lock().unwrap();
            let mut pages =
                attempts.iter().filter(|it| it.started >= since).filter_map(Attempt::response);
            pages.any(|page| String::from_utf8_lossy(page).contains(pod)).then_some(())
        })
        .await;
    }

    /// Stops the clients, and waits for their last requests.
    pub fn stop(&mut self) {
        for client in &self.clients {
            client.is_stopped.store(true, Ordering::Relaxed);
        }
        for thread in self.threads.drain(..) {
            assert!(thread.join().is_ok() || std::thread::panicking(), "a client has panicked");
        }
    }

    /// One line for each client and error.
    pub fn describe_failures(&self, is_shown: impl Fn(&Client, &Attempt) -> bool) -> Vec<String> {
        let mut lines = Vec::new();
        for client in &self.clients {
            let attempts = client.attempts.lock().unwrap();
            let mut starts = BTreeMap::<&str, Vec<f64>>::new();
            for attempt in attempts.iter().filter(|it| is_shown(client, it)) {
                if let Some(error) = attempt.error() {
                    starts.entry(error).or_default().push(self.seconds_to(attempt.started));
                }
            }
            for (error, starts) in starts {
                let count = starts.len();
                let total = attempts.len();
                let first = starts[0];
                let last = starts[count - 1];
                lines.push(format!(
                    "{}: {}: {count} of {total}, started at {first:+.2} to {last:+.2} s: {error}",
                    self.name, client.name
                ));
            }
        }
        lines
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop();
        for line in self.describe_failures(|_, _| true) {
            eprintln!("    failed during {line}");
        }
    }
}
