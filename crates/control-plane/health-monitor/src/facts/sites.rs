//! Asks the nodes' proxies which sites fail, and has those sites explained.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Result;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use kontiki_base::clock::SystemClock;
use kontiki_base::resources::NODES;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_findings::{Cause, ObjectRef};
use kontiki_health::facts::{Sites, connected_agents, has_sites};
use kontiki_node_client::{Error, NodeClient};
use kontiki_routes::NODE_LABEL;
use kontiki_routes::failures::{Failures, MAX_FAILURES, MAX_SUCCESSES, PATH, PROBE_QUERY};
use kontiki_state::Snapshot;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::poller::Poller;

/// How many nodes connect to the backends of all sites. With more, the pods of a large cluster
/// would get many needless connections.
const MAX_PROBING_NODES: usize = 8;
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// A failure is only explained after this long. Single failed requests are forgotten sooner.
const MIN_EXPLAINED_AGE_S: u64 = 20;
/// How long a diagnosis is used before it is made again.
const DIAGNOSIS_TTL: Duration = Duration::from_secs(20);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of diagnoses that run at once, and so the number that a round starts at most.
const MAX_RUNNING_DIAGNOSES: usize = 8;

/// Follows the requests for an Ingress or a route as `kontiki explain` does, and returns the cause
/// of the first step that fails.
pub type Explain =
    Arc<dyn Fn(ObjectRef) -> BoxFuture<'static, Result<Option<Cause>>> + Send + Sync>;

pub(super) struct SiteSource {
    agents: NodeClient,
    proxies: Poller<Arc<str>, Received>,
    pub(super) explain: OnceLock<Explain>,
    diagnoses: Arc<Mutex<BTreeMap<ObjectRef, Diagnosis>>>,
}

struct Received {
    unix_ms: u64,
    /// Whether the proxy was told to probe all sites, and is able to.
    is_probing: bool,
    failures: Failures,
}

#[derive(Default)]
struct Diagnosis {
    cause: Option<Cause>,
    started: Option<Instant>,
    is_running: bool,
}

impl SiteSource {
    pub(super) fn new(agents: NodeClient) -> Self {
        Self {
            agents,
            proxies: Poller::new(SystemClock::shared()),
            explain: OnceLock::new(),
            diagnoses: Arc::default(),
        }
    }

    pub(super) async fn gather(&self, snapshot: Snapshot) -> Sites {
        let nodes = if has_sites(&snapshot) { proxy_nodes(&snapshot) } else { Vec::new() };
        drop(snapshot);
        let probing = nodes[..nodes.len().min(MAX_PROBING_NODES)].to_vec();
        let ask = |node: &Arc<str>, _| {
            ask_proxy(self.agents.clone(), node.clone(), probing.contains(node)).boxed()
        };
        let answers = self.proxies.poll(nodes, ask).await;
        let mut sites = Sites::default();
        for (node, received) in answers.iter().filter_map(|it| Some((it.0, it.1.as_ref().ok()?))) {
            if received.is_probing {
                sites.probing_nodes.push(node.clone());
            }
            for failure in received.failures.failures.iter().take(MAX_FAILURES) {
                sites.add(node, received.unix_ms, failure);
            }
        }
        for received in answers.values().flatten() {
            for success in received.failures.successes.iter().take(MAX_SUCCESSES) {
                sites.remove_disproved(received.unix_ms, success);
            }
        }
        if answers.values().all(Result::is_err)
            && let Some((node, Err(silence))) = answers.first_key_value()
        {
            sites.unchecked = Some(format!("no proxy can be asked; {node}: {}", silence.error));
        }
        sites.diagnoses = self.diagnose(&sites);
        sites
    }

    /// Returns the diagnoses so far. Starts those that are missing or outdated in the background,
    /// because one can take many seconds.
    fn diagnose(&self, sites: &Sites) -> BTreeMap<ObjectRef, Cause> {
        let now = Instant::now();
        let mut diagnoses = self.diagnoses.lock();
        let lasts = |object: &ObjectRef| {
            let mut failures = sites.failures.get(object).into_iter().flatten();
            failures.any(|it| it.failure.age_s >= MIN_EXPLAINED_AGE_S)
        };
        diagnoses.retain(|object, it| it.is_running || lasts(object));
        for object in sites.failures.keys().filter(|it| lasts(it)) {
            diagnoses.entry(object.clone()).or_default();
        }
        let n_running = diagnoses.values().filter(|it| it.is_running).count();
        let mut due = Vec::from_iter(diagnoses.iter_mut().filter(|(_, it)| {
            !it.is_running && it.started.is_none_or(|started| now >= started + DIAGNOSIS_TTL)
        }));
        due.sort_by_key(|(_, it)| it.started);
        due.truncate(MAX_RUNNING_DIAGNOSES.saturating_sub(n_running));
        if let Some(explain) = self.explain.get() {
            for (object, diagnosis) in due {
                diagnosis.started = Some(now);
                diagnosis.is_running = true;
                self.start(explain, object.clone());
            }
        }
        let known = diagnoses.iter().filter(|(object, _)| lasts(object));
        known.filter_map(|(object, it)| Some((object.clone(), it.cause.clone()?))).collect()
    }

    fn start(&self, explain: &Explain, object: ObjectRef) {
        let explaining = timeout(DIAGNOSIS_TIMEOUT, explain(object.clone()));
        let diagnoses = self.diagnoses.clone();
        drop(spawn(TaskKind::Request, async move {
            let result = explaining.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let mut diagnoses = diagnoses.lock();
            let diagnosis = diagnoses.entry(object.clone()).or_default();
            diagnosis.is_running = false;
            match result {
                Ok(cause) => diagnosis.cause = cause,
                Err(error) => tracing::debug!(%object, "failed to explain a site: {error:#}"),
            }
        }));
    }
}

/// The nodes that run a proxy and can be asked.
fn proxy_nodes(snapshot: &Snapshot) -> Vec<Arc<str>> {
    let mut nodes = connected_agents(snapshot);
    nodes.retain(|name| {
        let node = snapshot.find(NODES, "", name);
        node.is_some_and(|it| it.header.label(NODE_LABEL) != Some("false"))
    });
    nodes
}

async fn ask_proxy(agents: NodeClient, node: Arc<str>, probes_all: bool) -> Result<Received> {
    let path = if probes_all { format!("{PATH}?{PROBE_QUERY}") } else { PATH.to_owned() };
    // The poller limits the time of this call.
    let call = agents.request(&node, Method::GET, &path).unsupported_if(StatusCode::NOT_FOUND);
    let (failures, is_probing) = match call.receive(MAX_RESPONSE_BYTES).await {
        Ok(failures) => (failures, probes_all),
        Err(Error::Unsupported) => (Failures::default(), false),
        Err(error) => return Err(error.into()),
    };
    Ok(Received { unix_ms: SystemClock::shared().unix_ms(), is_probing, failures })
}
