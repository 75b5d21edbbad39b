//! Availability probes: clients that write and watch continuously through the kubeconfig, through
//! the gateway and from a pod, and measure the longest gap in service.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::{Client, Connection};
use kontiki_client::kubeconfig;
use kontiki_tests::eventually_within;
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::node;
use super::pods::create_object;
use super::replicas::ReplicaClients;
use super::testbed::Testbed;

const NAMESPACE: &str = "probes";
const PATH: &str = "/api/v1/namespaces/probes/configmaps";
/// The Service `kubernetes`.
const SERVICE: &str = "https://10.96.0.1:443";
const ROUTES: usize = 3;
/// Writers, and as many watchers, on each route. The Service spreads them over the replicas.
const CLIENTS: usize = 4;
/// Timeout for connecting and for a write. Watches have none.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const WARM_UP_ROUNDS: usize = 4;
const PAUSE: Duration = Duration::from_millis(200);
/// Shorter than the 45 s after which client-go drops a dead connection: the cluster must recover
/// sooner.
const TIMEOUT: Duration = Duration::from_secs(40);
/// A longer gap is printed with the failures that led to it.
const EXPLAINED_GAP: Duration = Duration::from_secs(8);

/// The longest time without progress, by route and kind of client.
pub type Gaps = BTreeMap<String, Duration>;

/// The progress of one client.
struct Progress {
    name: String,
    /// The time of its last acknowledged write or received event.
    last_success: Option<Instant>,
    /// Like `last_success`, but the end of a watch also counts.
    last_contact: Option<Instant>,
    /// Failures since `last_contact`.
    failures: Vec<String>,
    longest_gap: Duration,
}

type SharedProgress = Arc<Mutex<Progress>>;

pub struct Probes {
    progress: Vec<SharedProgress>,
    stop: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
}

/// Creates the client pod, permission for it to write in its namespace, and the ConfigMaps.
pub async fn prepare(clients: &ReplicaClients) {
    let namespace = json!({ "metadata": { "name": NAMESPACE } });
    let binding = json!({
        "metadata": { "name": "edit" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit" },
        "subjects": [{ "kind": "ServiceAccount", "name": "default", "namespace": NAMESPACE }],
    });
    let container = json!({ "name": "main", "image": "kontiki-sample:v1" });
    let pod = json!({
        "metadata": { "name": "client" },
        "spec": { "nodeName": node::NAME, "containers": [container] },
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/probes/rolebindings";
    let mut objects = vec![
        ("/api/v1/namespaces", namespace),
        (bindings, binding),
        ("/api/v1/namespaces/probes/pods", pod),
    ];
    // One ConfigMap per writer, so that they do not conflict.
    let written = |idx| (PATH, json!({ "metadata": { "name": format!("probe-{idx}") } }));
    objects.extend((0..ROUTES * CLIENTS).map(written));
    for (path, object) in objects {
        create_object(clients, path, &object).await;
    }
}

impl Probes {
    /// Starts the clients and waits until each has succeeded.
    pub async fn start(testbed: &Testbed) -> Self {
        let by_kubeconfig = kubeconfig::read(&testbed.replicas.kubeconfig()).unwrap();
        let (in_pod, network) =
            eventually_within(6 * TIMEOUT, "the pod runs", || pod(testbed)).await;
        let mut probes =
            Self { progress: Vec::new(), stop: watch::Sender::new(false), threads: Vec::new() };
        probes.add("gateway", by_kubeconfig.at(&testbed.gateway.endpoint()), None);
        probes.add("kubeconfig", by_kubeconfig, None);
        probes.add("pod", in_pod, Some(network));
        // Several rounds, because a connection that the holder of the virtual IP has only just
        // accepted is not yet known to its successor. Such a watch only ends by its client's
        // keep-alive, and these clients have none.
        for _ in 0..WARM_UP_ROUNDS {
            probes.wait_for_success().await;
        }
        // The time until the first success is not an outage.
        for progress in &probes.progress {
            progress.lock().unwrap().longest_gap = Duration::ZERO;
        }
        probes
    }

    /// Starts the clients of one route, on a thread that may enter another network namespace.
    fn add(&mut self, route: &str, access: ClientConfig, network: Option<File>) {
        let mut register = |kind| -> Vec<SharedProgress> {
            let new = |_| Progress::new(format!("{kind} through the {route}"));
            let all: Vec<_> = (0..CLIENTS).map(new).collect();
            self.progress.extend(all.clone());
            all
        };
        let writers = register("write");
        let watchers = register("watch");
        let first_object = self.threads.len() * CLIENTS;
        let mut stop = self.stop.subscribe();
        self.threads.push(std::thread::spawn(move || {
            if let Some(network) = network {
                setns(network, CloneFlags::CLONE_NEWNET).unwrap();
            }
            let client = Client::new(access).unwrap();
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(async {
                tokio::select! {
                    _ = join_all(writers.iter().zip(first_object..).map(|(it, idx)| write(&client, it, idx))) => {}
                    _ = join_all(watchers.iter().map(|it| follow(&client, it))) => {}
                    _ = stop.changed() => {}
                }
            });
        }));
    }

    /// Waits until every writer has had a write acknowledged, and every watcher an event, since
    /// now.
    pub async fn wait_for_success(&self) {
        // Twice, because the first success may be a response that was already in flight.
        for _ in 0..2 {
            let since = Some(Instant::now());
            for progress in &self.progress {
                let description = format!("a {} succeeds", progress.lock().unwrap().name);
                let has_succeeded =
                    || async { (progress.lock().unwrap().last_success > since).then_some(()) };
                eventually_within(TIMEOUT, &description, has_succeeded).await;
            }
        }
    }

    /// Stops the clients and merges their measurements into `gaps`.
    pub fn end(mut self, gaps: &mut Gaps) {
        self.stop.send_replace(true);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        for progress in &self.progress {
            let progress = progress.lock().unwrap();
            let gap = gaps.entry(progress.name.clone()).or_default();
            *gap = progress.longest_gap.max(*gap);
        }
    }
}

impl Progress {
    fn new(name: String) -> SharedProgress {
        Arc::new(Mutex::new(Self {
            name,
            last_success: None,
            last_contact: None,
            failures: Vec::new(),
            longest_gap: Duration::ZERO,
        }))
    }

    fn fail(&mut self, reason: &str) {
        let elapsed = self.last_contact.map(|at| at.elapsed()).unwrap_or_default();
        self.failures.push(format!("{elapsed:.1?}: {reason}"));
    }

    fn record_contact(&mut self) {
        let gap = self.last_contact.replace(Instant::now()).map(|at| at.elapsed());
        let gap = gap.unwrap_or_default();
        let failures = std::mem::take(&mut self.failures);
        self.longest_gap = self.longest_gap.max(gap);
        if gap > EXPLAINED_GAP {
            eprintln!("no {} for {gap:.1?}: {failures:?}", self.name);
        }
    }

    fn succeed(&mut self) {
        self.record_contact();
        self.last_success = self.last_contact;
    }
}

/// The credentials that are mounted in the pod, and its network namespace.
async fn pod(testbed: &Testbed) -> Option<(ClientConfig, File)> {
    let client = super::clients::random_client(&testbed.replicas.shared_clients);
    let pod = client.get("/api/v1/namespaces/probes/pods/client").await;
    let pod: Value = pod.ok()?.json().ok()?;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str()?;
    let process = testbed.node.process_of(id.strip_prefix("docker://")?)?;
    let secrets = process.join("root/var/run/secrets/kubernetes.io/serviceaccount");
    let read = |name| std::fs::read_to_string(Path::new(&secrets).join(name)).ok();
    let access = ClientConfig {
        server: SERVICE.to_owned(),
        ca_pem: read("ca.crt")?,
        identity: None,
        token: Some(read("token")?),
        options: Default::default(),
    };
    Some((access, File::open(process.join("ns/net")).ok()?))
}

async fn connect(client: &Client, progress: &SharedProgress) -> Connection {
    loop {
        sleep(PAUSE).await;
        let reason = match timeout(REQUEST_TIMEOUT, client.connect()).await {
            Ok(Ok(connection)) => return connection,
            Ok(Err(error)) => error.root_cause().to_string(),
            Err(_) => "connect timed out".to_owned(),
        };
        progress.lock().unwrap().fail(&reason);
    }
}

/// Reuses one connection for as long as it responds, like client-go.
async fn write(client: &Client, progress: &SharedProgress, idx: usize) {
    let path = format!("{PATH}/probe-{idx}");
    let fail = |reason: String| progress.lock().unwrap().fail(&reason);
    loop {
        let mut connection = connect(client, progress).await;
        loop {
            let patch = json!({ "data": { "at": format!("{:?}", Instant::now()) } });
            let sending = connection.send("PATCH", &path, Bytes::from(patch.to_string()));
            match timeout(REQUEST_TIMEOUT, sending).await {
                Ok(Ok(response)) => match response.check() {
                    Ok(()) => progress.lock().unwrap().succeed(),
                    Err(error) => fail(error.to_string()),
                },
                Ok(Err(error)) => break fail(format!("{error:#}")),
                Err(_) => break fail("request timed out".into()),
            }
            sleep(2 * PAUSE).await;
        }
    }
}

/// Watches the writes, and only opens a new watch when the last one has ended.
async fn follow(client: &Client, progress: &SharedProgress) {
    let path = format!("{PATH}?watch=true");
    loop {
        let mut connection = connect(client, progress).await;
        if let Ok(Ok(mut events)) = timeout(REQUEST_TIMEOUT, connection.stream(&path)).await {
            // The time between two watches is not counted: the writers measure that.
            progress.lock().unwrap().last_contact = Some(Instant::now());
            while let Ok(Some(event)) = events.next_line().await {
                if event.starts_with(br#"{"type":"MODIFIED""#) {
                    progress.lock().unwrap().succeed();
                }
            }
            progress.lock().unwrap().record_contact();
        }
    }
}
