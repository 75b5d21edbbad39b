//! The client workload during faults: it writes unique values, reads and watches, and records a
//! history.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::{Client, Connection};
use kontiki_tests::{CONFIG_MAPS, eventually};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::check::{History, KeyValues, Operation, Outcome, WatchSegment};
use super::replicas::ReplicaClients;

/// Number of clients that read and write.
const CLIENTS: u64 = 6;
const WATCHES: u64 = 2;
const KEYS: u64 = 4;
/// Distinguishes the workload's ConfigMaps from others.
const LABEL: &str = "chaos";
/// After this timeout, an operation's outcome is unknown.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Backoff after an error response. A replica that cannot serve fails fast, which would flood the
/// history.
const BACKOFF: Duration = Duration::from_millis(50);

/// State shared by all clients.
struct Recorder {
    /// The round, which is part of every value so that values are unique.
    round: usize,
    clock: AtomicU64,
    /// Operations with a known outcome.
    completed: AtomicU64,
    stop: AtomicBool,
    history: Mutex<History>,
}

/// The running clients.
pub struct Workload {
    recorder: Arc<Recorder>,
    tasks: Vec<JoinHandle<()>>,
}

impl Recorder {
    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }
}

impl Workload {
    /// Starts the clients, which spread over all replicas.
    pub fn start(round: usize, replicas: &ReplicaClients) -> Self {
        let recorder = Arc::new(Recorder {
            round,
            // Time 0 is reserved for operations of earlier rounds.
            clock: AtomicU64::new(1),
            completed: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            history: Mutex::default(),
        });
        let mut tasks = Vec::new();
        for id in 0..CLIENTS {
            let work = work(id, replicas.clone(), recorder.clone());
            tasks.push(spawn(TaskKind::Command, work));
        }
        for _ in 0..WATCHES {
            let watch = watch(replicas.clone(), recorder.clone());
            tasks.push(spawn(TaskKind::Command, watch));
        }
        Self { recorder, tasks }
    }

    /// Number of operations that have succeeded so far.
    pub fn completed(&self) -> u64 {
        self.recorder.completed.load(Ordering::SeqCst)
    }

    /// Stops the clients and returns their history.
    pub async fn end(self) -> History {
        self.recorder.stop.store(true, Ordering::SeqCst);
        for client in self.tasks {
            client.await.unwrap();
        }
        std::mem::take(&mut *self.recorder.history.lock().unwrap())
    }
}

fn object(key: &str, value: &str) -> Bytes {
    let metadata = json!({ "name": key, "labels": { LABEL: "yes" } });
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "value": value },
    });
    object.to_string().into()
}

fn key(n: u64) -> String {
    format!("{LABEL}-{n}")
}

/// Value and revision of a ConfigMap.
fn value_and_revision(object: &Value) -> Option<(String, u64)> {
    let revision = object["metadata"]["resourceVersion"].as_str()?;
    let value = object["data"]["value"].as_str()?;
    Some((value.to_owned(), revision.parse().ok()?))
}

/// Creates the keys that the workload updates.
pub async fn prepare(clients: &[Client]) {
    for n in 0..KEYS {
        let mut connection = clients[0].connect().await.unwrap();
        let created = connection.send("POST", CONFIG_MAPS, object(&key(n), "first")).await;
        assert_eq!(created.unwrap().code, 201);
    }
}

/// Reads and writes until stopped, switching between random replicas.
async fn work(id: u64, replicas: ReplicaClients, recorder: Arc<Recorder>) {
    let mut n = 0;
    while !recorder.stopped() {
        let client = random_client(&replicas);
        let Ok(Ok(mut connection)) = timeout(TIMEOUT, client.connect()).await else {
            tokio::time::sleep(BACKOFF).await;
            continue;
        };
        for _ in 0..SystemRandom.below(50) {
            n += 1;
            let key = key(SystemRandom.below(KEYS));
            let value =
                (SystemRandom.below(2) == 0).then(|| format!("{}-{id}-{n}", recorder.round));
            if recorder.stopped() || !perform(&mut connection, key, value, &recorder).await {
                break;
            }
        }
    }
}

/// A client for a random replica.
pub fn random_client(replicas: &ReplicaClients) -> Client {
    let replicas = replicas.lock().unwrap();
    replicas[SystemRandom.below(replicas.len() as u64) as usize].clone()
}

/// Performs and records one operation. Returns false if the connection is no longer usable.
async fn perform(
    connection: &mut Connection,
    key: String,
    written: Option<String>,
    recorder: &Recorder,
) -> bool {
    let path = format!("{CONFIG_MAPS}/{key}");
    let (method, body) = match &written {
        Some(value) => ("PUT", object(&key, value)),
        None => ("GET", Bytes::new()),
    };
    let started = recorder.now();
    let response = timeout(TIMEOUT, connection.send(method, &path, body)).await;
    let ended = recorder.now();
    let (outcome, usable) = match response {
        Ok(Ok(response)) if response.code == 200 => {
            let object = serde_json::from_slice(&response.body).unwrap();
            let (value, revision) = value_and_revision(&object).unwrap();
            recorder.completed.fetch_add(1, Ordering::SeqCst);
            (Outcome::Done { value, revision }, true)
        }
        // An error due to overload or an election. A write may still have been committed.
        Ok(Ok(response)) => {
            assert_ne!(response.code, 404, "{key} vanished");
            tokio::time::sleep(BACKOFF).await;
            (Outcome::Unknown, true)
        }
        Ok(Err(_)) | Err(_) => (Outcome::Unknown, false),
    };
    let operation = Operation { key, written, started, ended, outcome };
    recorder.history.lock().unwrap().operations.push(operation);
    usable
}

/// Watches until stopped. After each disconnect it resumes from its last revision at a random
/// replica.
async fn watch(replicas: ReplicaClients, recorder: Arc<Recorder>) {
    let mut segment: Option<WatchSegment> = None;
    while !recorder.stopped() {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let client = &random_client(&replicas);
        let mut now = match segment.take() {
            Some(segment) => segment,
            None => match list_revision(client).await {
                Some(from) => WatchSegment::starting_after(from),
                None => continue,
            },
        };
        if follow(client, &mut now, &recorder).await {
            segment = Some(now);
        } else {
            recorder.history.lock().unwrap().watched.push(now);
        }
    }
    recorder.history.lock().unwrap().watched.extend(segment);
}

async fn list_revision(client: &Client) -> Option<u64> {
    let list = timeout(TIMEOUT, client.get(CONFIG_MAPS)).await.ok()?.ok()?;
    let list: Value = serde_json::from_slice(&list.body).ok()?;
    list["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

/// Watches until the connection ends. Returns false if the revision was compacted and a new list is
/// needed.
async fn follow(client: &Client, segment: &mut WatchSegment, recorder: &Recorder) -> bool {
    let from = segment.to;
    let path = format!(
        "{CONFIG_MAPS}?watch=true&labelSelector={LABEL}&resourceVersion={from}&allowWatchBookmarks=true"
    );
    let Ok(Ok(mut connection)) = timeout(TIMEOUT, client.connect()).await else {
        return true;
    };
    let mut lines = match timeout(TIMEOUT, connection.stream(&path)).await {
        Ok(Ok(lines)) => lines,
        // A 410 response also means that the revision was compacted.
        Ok(Err(error)) => return !error.to_string().ends_with("410"),
        Err(_) => return true,
    };
    while !recorder.stopped() {
        // A paused replica neither sends nor closes the connection.
        let Ok(Ok(Some(line))) = timeout(TIMEOUT, lines.next_line()).await else {
            return true;
        };
        let event: Value = serde_json::from_slice(&line).unwrap();
        match event["type"].as_str().unwrap() {
            "ERROR" => return event["object"]["code"] != 410,
            "BOOKMARK" => {
                let revision = event["object"]["metadata"]["resourceVersion"].as_str();
                segment.to = revision.unwrap().parse().unwrap();
            }
            _ => {
                let object = &event["object"];
                let (value, revision) = value_and_revision(object).unwrap();
                let key = object["metadata"]["name"].as_str().unwrap().to_owned();
                segment.events.push((revision, key, value));
                segment.to = revision;
            }
        }
    }
    true
}

/// Waits until all replicas return the same state, and returns it.
pub async fn state(clients: &[Client]) -> KeyValues {
    eventually("all replicas return the same state", || async {
        let mut all = Vec::new();
        for client in clients {
            all.push(read_state(client).await?);
        }
        let is_same = all.windows(2).all(|pair| pair[0] == pair[1]);
        if is_same { all.pop() } else { None }
    })
    .await
}

async fn read_state(client: &Client) -> Option<KeyValues> {
    let path = format!("{CONFIG_MAPS}?labelSelector={LABEL}");
    let list = timeout(TIMEOUT, client.get(&path)).await.ok()?.ok()?;
    let list = list.json().ok()?;
    let items = list["items"].as_array()?.iter();
    let item = |item: &Value| {
        Some((item["metadata"]["name"].as_str()?.to_owned(), value_and_revision(item)?))
    };
    items.map(item).collect()
}
