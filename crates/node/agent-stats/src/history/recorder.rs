//! Takes the samples of the usage history.
//!
//! This runs on idle nodes too, so a sample costs little: one list of containers, their cgroups'
//! files, and the traffic process's metrics. A container is only inspected again if its cgroup
//! cannot be found.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_cgroups as cgroups;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_runtime::{Container, ContainerState, Runtime, Stats, labels};
use tokio::time::{sleep, timeout};

use super::{Measurement, STEP_MS, Sample, Subject, Values, add};
use crate::{CONCURRENCY, CpuMemoryUsage, StatsSampler, label, node_usage, rate};

/// A sample has no pods if the runtime takes longer than this.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(7);
/// The start of the lines in which the proxy counts its responses.
const REQUESTS_PREFIX: &str = "kontiki_proxy_requests_total{";
/// A CronJob names its Jobs after itself and the Unix time in minutes.
const SCHEDULED_TIME_DIGITS: usize = 8;

/// Adds a sample to the sampler's history at every step. Never returns.
///
/// `proxy_metrics` fetches the metrics of the node's proxy, in Prometheus' text format.
pub async fn record<F: Future<Output = Option<String>>>(
    node: Arc<NodeInfo>,
    runtime: Arc<dyn Runtime>,
    cache: Arc<ObjectCache>,
    proxy_metrics: impl Fn() -> F,
    sampler: Arc<StatsSampler>,
) {
    let mut machine = node_usage(&node);
    let mut containers = ContainerCounters::default();
    let mut requests = RequestCounters::default();
    loop {
        let now_ms = node.now_ms();
        sleep(Duration::from_millis((nearest_slot(now_ms) + 1) * STEP_MS - now_ms)).await;
        let before = std::mem::replace(&mut machine, node_usage(&node));
        let now_ms = machine.at_ms;
        let (pods, metrics) = tokio::join!(
            timeout(RUNTIME_TIMEOUT, containers.measure(&node, &*runtime, &cache)),
            proxy_metrics(),
        );
        let sample = Sample {
            node: values(before, machine),
            pods: pods.ok().flatten().unwrap_or_default(),
            routes: metrics.and_then(|text| requests.rates(&text, now_ms)),
        };
        sampler.history.lock().push(nearest_slot(now_ms) as u32, sample);
    }
}

/// The slot nearest to a time. This rounds, because a timer can fire just before the wall clock
/// reaches the slot.
fn nearest_slot(unix_ms: u64) -> u64 {
    (unix_ms + STEP_MS / 2) / STEP_MS
}

/// The cores that were used between two readings, and the working set at the second.
fn values(before: CpuMemoryUsage, after: CpuMemoryUsage) -> Option<Values> {
    Some([rate(before, after)? as f32 / 1e9, after.working_set_bytes as f32])
}

/// The running containers by their id, each with its last reading.
#[derive(Default)]
pub(super) struct ContainerCounters(BTreeMap<String, (Arc<Container>, CpuMemoryUsage)>);

impl ContainerCounters {
    /// The usage of each pod since the last call; `None` if the runtime fails.
    pub(super) async fn measure(
        &mut self,
        node: &NodeInfo,
        runtime: &dyn Runtime,
        cache: &ObjectCache,
    ) -> Option<BTreeMap<String, Measurement>> {
        let mut readings = Vec::new();
        for summary in runtime.list(node.label_selector()).await.ok()? {
            let name = summary.labels.get(labels::CONTAINER).map(String::as_str);
            if summary.running && name != Some(labels::PAUSE) {
                let known = self.0.get(&summary.id).map(|(container, _)| Arc::clone(container));
                readings.push(read(runtime, summary.id, known));
            }
        }
        let readings: Vec<_> = stream::iter(readings).buffer_unordered(CONCURRENCY).collect().await;
        let previous = std::mem::take(&mut self.0);
        let at_ms = node.now_ms();
        let desired = cache.desired_pods();
        let mut pods: BTreeMap<String, Measurement> = BTreeMap::new();
        for (container, Stats { cpu_ns, working_set_bytes, .. }) in readings.into_iter().flatten() {
            let now = CpuMemoryUsage { at_ms, cpu_ns, working_set_bytes, ..Default::default() };
            let before = match previous.get(&container.id) {
                Some((_, before)) => *before,
                None => at_start(&container, at_ms),
            };
            if let Some(values) = values(before, now) {
                let pod =
                    pods.entry(label(&container, labels::POD_UID)).or_insert_with_key(|uid| {
                        let namespace = label(&container, labels::POD_NAMESPACE);
                        let name = label(&container, labels::POD_NAME);
                        let mut subjects = vec![Subject::new("Pod", &namespace, &name)];
                        subjects
                            .extend(desired.get(uid).into_iter().flat_map(|pod| workloads(pod)));
                        Measurement { subjects, values: [0.0; 2] }
                    });
                pod.values = add(pod.values, values);
            }
            self.0.insert(container.id.clone(), (container, now));
        }
        Some(pods)
    }
}

/// The counters of a container; `None` if it has exited meanwhile.
async fn read(
    runtime: &dyn Runtime,
    id: String,
    known: Option<Arc<Container>>,
) -> Option<(Arc<Container>, Stats)> {
    if let Some(container) = known
        && let Some(stats) = cgroups::usage::of_container(&container)
    {
        return Some((container, stats));
    }
    // A known container has another pid after it has been restarted in place.
    let container = Arc::new(runtime.inspect(&id).await.ok()?);
    let stats = match cgroups::usage::of_container(&container) {
        Some(stats) => stats,
        None => runtime.stats(&id).await.ok()?,
    };
    Some((container, stats))
}

/// The baseline for a container's first reading. It is dated at least one step ago, so that the
/// start of a container does not look like a peak.
fn at_start(container: &Container, now_ms: u64) -> CpuMemoryUsage {
    let step_ago_ms = now_ms.saturating_sub(STEP_MS);
    let at_ms = match container.state {
        ContainerState::Running { started_ms } => started_ms.min(step_ago_ms),
        _ => step_ago_ms,
    };
    CpuMemoryUsage { at_ms, ..CpuMemoryUsage::default() }
}

/// The workloads of a pod: its controller, and the Deployment or CronJob above that. The latter is
/// derived from the controller's name, because agents do not receive ReplicaSets or Jobs.
pub fn workloads(pod: &Pod) -> Vec<Subject> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let Some(owner) = owners.find(|owner| owner.controller == Some(true)) else {
        return Vec::new();
    };
    let mut subjects = vec![Subject::new(&owner.kind, pod.namespace(), &owner.name)];
    if let Some((name, suffix)) = owner.name.rsplit_once('-') {
        let hash = pod.metadata.labels.as_ref().and_then(|it| it.get("pod-template-hash"));
        let is_time = suffix.len() == SCHEDULED_TIME_DIGITS && suffix.parse::<u32>().is_ok();
        let kind = match owner.kind.as_str() {
            "ReplicaSet" if hash.is_some_and(|hash| hash == suffix) => Some("Deployment"),
            "Job" if is_time => Some("CronJob"),
            _ => None,
        };
        subjects.extend(kind.map(|kind| Subject::new(kind, pod.namespace(), name)));
    }
    subjects
}

/// The last reading of the proxy's counters.
#[derive(Default)]
pub(super) struct RequestCounters {
    at_ms: Option<u64>,
    /// The counters, keyed by the text of their labels.
    counts: BTreeMap<String, f64>,
}

impl RequestCounters {
    /// The rates of each route since the last call, from metrics in Prometheus' text format.
    /// Responses with a status of 500 or more are errors.
    pub(super) fn rates(
        &mut self,
        metrics: &str,
        now_ms: u64,
    ) -> Option<BTreeMap<Subject, Measurement>> {
        let counts = metrics.lines().filter_map(|line| {
            let (labels, count) = line.strip_prefix(REQUESTS_PREFIX)?.rsplit_once("} ")?;
            Some((labels.to_owned(), count.parse::<f64>().ok()?))
        });
        let before =
            std::mem::replace(self, Self { at_ms: Some(now_ms), counts: counts.collect() });
        let elapsed_ms = now_ms.checked_sub(before.at_ms?).filter(|ms| *ms > 0)?;
        let mut routes: BTreeMap<Subject, Measurement> = BTreeMap::new();
        for (labels, count) in &self.counts {
            // A counter starts again with a new traffic process.
            let earlier = before.counts.get(labels).filter(|earlier| *earlier <= count);
            let n_requests = count - earlier.copied().unwrap_or(0.0);
            if n_requests > 0.0 {
                let [kind, namespace, name, code] =
                    ["kind", "namespace", "name", "code"].map(|key| label_value(labels, key));
                let route = routes.entry(Subject::new(kind, namespace, name)).or_insert_with_key(
                    |subject| Measurement { subjects: vec![subject.clone()], values: [0.0; 2] },
                );
                let rate = (n_requests * 1000.0 / elapsed_ms as f64) as f32;
                let errors = if code.starts_with('5') { rate } else { 0.0 };
                route.values = add(route.values, [rate, errors]);
            }
        }
        Some(routes)
    }
}

/// A value in `a="x",b="y"`. The names of routes contain no commas or quotes.
fn label_value<'a>(labels: &'a str, key: &str) -> &'a str {
    let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
    pairs.find(|(name, _)| *name == key).map_or("", |(_, value)| value.trim_matches('"'))
}
