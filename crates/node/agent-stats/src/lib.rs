//! Resource usage of containers and of the machine, measured on request.
//!
//! A rate is the difference of two measurements. The latest one is kept for the next request. The
//! first request after a long time has to wait for a second measurement, and requests at about the
//! same time share one.

pub mod agent;
mod background;
pub mod by_namespace;
pub mod disks;
pub mod exits;
pub mod history;
pub mod metrics;
pub mod summary;
mod traffic;

use std::collections::BTreeMap;
use std::time::Duration;

use background::BackgroundMeasurements;
use disks::{Disks, VolumeUsage};
use history::UsageHistory;
use kontiki_agent_cgroups as cgroups;
use kontiki_agent_cgroups::accounting::{self, Accounting};
use kontiki_agent_core::machine;
use kontiki_agent_core::node::NodeInfo;
use kontiki_runtime::{Container, ContainerState, Disk, Result, Runtime, Stats, labels};
use tokio::time::Instant;
use traffic::Traffic;

/// Requests within this time share the same measurement.
const CACHE_MS: u64 = 5_000;
/// Older samples are too stale to compute a rate from.
const STALE_MS: u64 = 120_000;
/// Pause between two samples when there is no recent one to compare with.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How many containers of a namespace are sampled at once. The limit is high because the engine
/// answers all waiting usage requests together, about once a second.
const CONCURRENCY: usize = 64;
/// How long to wait for the containers of one namespace. After that, the results so far are served.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuMemoryUsage {
    /// The time of the sample, in Unix milliseconds.
    pub at_ms: u64,
    pub cpu_ns: u64,
    /// The current CPU rate; `None` until there are two samples.
    pub cpu_nano_cores: Option<u64>,
    /// Includes the page cache.
    pub memory_bytes: u64,
    /// Memory that the kernel cannot reclaim.
    pub working_set_bytes: u64,
    /// Anonymous memory.
    pub rss_bytes: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerUsage {
    pub id: String,
    pub namespace: String,
    pub pod: String,
    pub pod_uid: String,
    pub container: String,
    pub image: String,
    pub name: String,
    /// In Unix milliseconds.
    pub started_ms: u64,
    /// The memory limit; 0 for none.
    pub limit_bytes: u64,
    pub used: CpuMemoryUsage,
    /// The engine's raw counters.
    pub stats: Stats,
    /// Disk usage; `None` if it was not requested or timed out.
    pub disk: Option<Disk>,
    pub pid: u32,
    /// `None` if it was not requested, or the agent cannot see the container's cgroup.
    pub accounting: Option<Accounting>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodTraffic {
    pub namespace: String,
    pub pod: String,
    pub pod_uid: String,
    pub traffic: Traffic,
    pub sandbox: Sandbox,
}

/// The sandbox that holds a pod's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sandbox {
    pub id: String,
    pub name: String,
    pub pid: u32,
    /// The path of its cgroup; `None` if it was not requested, or the agent cannot see it.
    pub cgroup: Option<String>,
}

/// One sample of the node and all its containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    pub node: CpuMemoryUsage,
    /// The machine's network interfaces.
    pub links: Vec<Traffic>,
    /// Running containers, except for pause containers.
    pub containers: Vec<ContainerUsage>,
    /// The traffic of each pod that has its own network namespace.
    pub sent: Vec<PodTraffic>,
    /// Empty unless disk usage was requested.
    pub volumes: Vec<VolumeUsage>,
    /// The swap that the machine uses; 0 until [`Self::read_accounting`] has run.
    pub swap_bytes: u64,
}

impl Usage {
    /// Adds the paths of the cgroups, and the counters that only Prometheus' endpoints need.
    pub fn read_accounting(&mut self) {
        self.swap_bytes =
            machine::memory_bytes("SwapTotal").saturating_sub(machine::memory_bytes("SwapFree"));
        for container in &mut self.containers {
            container.accounting = accounting::of_container(&container.id, container.pid);
        }
        for PodTraffic { sandbox, .. } in &mut self.sent {
            sandbox.cgroup = accounting::of_container(&sandbox.id, sandbox.pid).map(|it| it.cgroup);
        }
    }
}

#[derive(Default)]
pub struct StatsSampler {
    last: tokio::sync::Mutex<Option<Usage>>,
    /// Disks are measured less often.
    pub disks: Disks,
    pub background: BackgroundMeasurements,
    pub history: parking_lot::Mutex<UsageHistory>,
}

impl StatsSampler {
    /// Returns the current CPU and memory usage.
    pub async fn take(&self, node: &NodeInfo, runtime: &dyn Runtime) -> Result<Usage> {
        let mut last = self.last.lock().await;
        let now = node.now_ms();
        // A sample has a time in the future if the clock was set back since. It then counts as
        // stale.
        let age = |usage: &Usage| now.checked_sub(usage.node.at_ms).unwrap_or(u64::MAX);
        if let Some(usage) = last.as_ref()
            && age(usage) < CACHE_MS
            && usage.node.cpu_nano_cores.is_some()
        {
            return Ok(usage.clone());
        }
        let started = (Instant::now(), node_usage(node));
        let mut usage = measure(node, runtime, NAMESPACE_TIMEOUT).await?;
        match last.as_ref().filter(|usage| age(usage) <= STALE_MS) {
            Some(before) => compare(before, &mut usage),
            // The first measurement was slow, and the API would not wait for a second one.
            None if started.0.elapsed() >= SAMPLE_INTERVAL => {
                let before = Usage { node: started.1, ..Usage::default() };
                compare(&before, &mut usage);
            }
            None => {
                let before = last.insert(usage);
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                usage = measure(node, runtime, NAMESPACE_TIMEOUT).await?;
                compare(before, &mut usage);
            }
        }
        *last = Some(usage.clone());
        Ok(usage)
    }
}

/// Computes the CPU rates in `usage` from the previous sample.
fn compare(before: &Usage, usage: &mut Usage) {
    usage.node.cpu_nano_cores = rate(before.node, usage.node);
    let existing: BTreeMap<&str, CpuMemoryUsage> =
        before.containers.iter().map(|container| (container.id.as_str(), container.used)).collect();
    for container in &mut usage.containers {
        // A container without a previous sample gets its average since it started, over at least a
        // second.
        let before = existing.get(container.id.as_str()).copied().unwrap_or(CpuMemoryUsage {
            at_ms: container.started_ms.min(container.used.at_ms.saturating_sub(1000)),
            ..CpuMemoryUsage::default()
        });
        container.used.cpu_nano_cores = rate(before, container.used);
    }
}

fn rate(before: CpuMemoryUsage, after: CpuMemoryUsage) -> Option<u64> {
    let ms = after.at_ms.checked_sub(before.at_ms).filter(|ms| *ms > 0)?;
    let ns = after.cpu_ns.saturating_sub(before.cpu_ns);
    Some(ns.saturating_mul(1000) / ms)
}

/// Takes one sample, without rates. Containers that take longer than `timeout` are left out.
pub async fn measure(node: &NodeInfo, runtime: &dyn Runtime, timeout: Duration) -> Result<Usage> {
    let mut samples = Vec::new();
    for summary in runtime.list(node.label_selector()).await? {
        if summary.running {
            let namespace = summary.labels.get(labels::POD_NAMESPACE).cloned().unwrap_or_default();
            samples.push((namespace, sample(node, runtime, summary.id)));
        }
    }
    let samples = by_namespace::measure(samples, CONCURRENCY, timeout).await;
    let mut containers = Vec::new();
    let mut pods = Vec::new();
    for sample in samples.into_iter().flatten() {
        match sample {
            Sample::Container(container) => containers.push(container),
            // Pods on the host network have no interface of their own.
            Sample::Pod(pod) => pods.extend(pod),
        }
    }
    containers
        .sort_by_cached_key(|it| (it.namespace.clone(), it.pod.clone(), it.container.clone()));
    pods.sort_by(|a, b| (&a.namespace, &a.pod).cmp(&(&b.namespace, &b.pod)));
    Ok(Usage {
        node: node_usage(node),
        links: traffic::of_process(std::process::id()),
        containers,
        sent: pods,
        volumes: Vec::new(),
        swap_bytes: 0,
    })
}

/// `None` for a container that has exited meanwhile.
async fn sample(node: &NodeInfo, runtime: &dyn Runtime, id: String) -> Option<Sample> {
    let found = runtime.inspect(&id).await.ok()?;
    if label(&found, labels::CONTAINER) == labels::PAUSE {
        return Some(Sample::Pod(sent(&found)));
    }
    let stats = match cgroups::usage::of_container(&found) {
        Some(stats) => stats,
        None => runtime.stats(&id).await.ok()?,
    };
    Some(Sample::Container(used(node, found, stats)))
}

fn node_usage(node: &NodeInfo) -> CpuMemoryUsage {
    let total = machine::memory_bytes("MemTotal");
    let [page_faults, major_page_faults] = machine::page_faults();
    CpuMemoryUsage {
        at_ms: node.now_ms(),
        cpu_ns: machine::cpu_ns(),
        cpu_nano_cores: None,
        memory_bytes: total.saturating_sub(machine::memory_bytes("MemFree")),
        working_set_bytes: total.saturating_sub(machine::memory_bytes("MemAvailable")),
        rss_bytes: machine::memory_bytes("AnonPages"),
        page_faults,
        major_page_faults,
    }
}

enum Sample {
    Container(ContainerUsage),
    Pod(Option<PodTraffic>),
}

fn label(found: &Container, name: &str) -> String {
    found.labels.get(name).cloned().unwrap_or_default()
}

fn sent(pause: &Container) -> Option<PodTraffic> {
    let own = |link: &Traffic| link.name == "eth0";
    if !traffic::has_own_namespace(pause.pid) {
        return None;
    }
    Some(PodTraffic {
        namespace: label(pause, labels::POD_NAMESPACE),
        pod: label(pause, labels::POD_NAME),
        pod_uid: label(pause, labels::POD_UID),
        traffic: traffic::of_process(pause.pid).into_iter().find(own)?,
        sandbox: Sandbox {
            id: pause.id.clone(),
            name: pause.name.clone(),
            pid: pause.pid,
            cgroup: None,
        },
    })
}

fn used(node: &NodeInfo, found: Container, stats: Stats) -> ContainerUsage {
    let started_ms = match found.state {
        ContainerState::Running { started_ms } => started_ms,
        _ => 0,
    };
    ContainerUsage {
        namespace: label(&found, labels::POD_NAMESPACE),
        pod: label(&found, labels::POD_NAME),
        pod_uid: label(&found, labels::POD_UID),
        container: label(&found, labels::CONTAINER),
        image: label(&found, labels::IMAGE),
        started_ms,
        limit_bytes: found.resources.memory_bytes.unwrap_or(0).max(0) as u64,
        used: CpuMemoryUsage {
            at_ms: node.now_ms(),
            cpu_ns: stats.cpu_ns,
            cpu_nano_cores: None,
            memory_bytes: stats.memory_bytes,
            working_set_bytes: stats.working_set_bytes,
            rss_bytes: stats.rss_bytes,
            page_faults: stats.page_faults,
            major_page_faults: stats.major_page_faults,
        },
        stats,
        disk: None,
        pid: found.pid,
        accounting: None,
        name: found.name,
        id: found.id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(at_ms: u64, cpu_ns: u64) -> CpuMemoryUsage {
        CpuMemoryUsage { at_ms, cpu_ns, ..CpuMemoryUsage::default() }
    }

    fn usage(at_ms: u64, containers: &[(&str, u64)]) -> Usage {
        let containers = containers.iter().map(|(id, cpu_ns)| ContainerUsage {
            id: (*id).into(),
            started_ms: 2_000,
            used: used(at_ms, *cpu_ns),
            ..ContainerUsage::default()
        });
        Usage {
            node: used(at_ms, at_ms * 1_000_000),
            containers: containers.collect(),
            ..Usage::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sample_is_not_reused_after_the_clock_was_set_back() {
        let agent = kontiki_agent_core::testing::agent_in(None);
        let sampler = StatsSampler::default();
        let mut future = usage(agent.node.now_ms() + 3_600_000, &[("gone", 0)]);
        future.node.cpu_nano_cores = Some(1);
        *sampler.last.lock().await = Some(future);
        let taken = sampler.take(&agent.node, &*agent.runtime).await;
        assert_eq!(taken.unwrap().containers, []);
    }

    #[test]
    fn cpu_rate_is_computed_from_two_samples() {
        let before = usage(10_000, &[("a", 0), ("b", 5_000_000_000)]);
        let mut after = usage(12_000, &[("a", 1_000_000_000), ("b", 1), ("new", 500_000_000)]);
        compare(&before, &mut after);
        let containers = after.containers.iter();
        let rates: Vec<_> = containers.flat_map(|it| it.used.cpu_nano_cores).collect();
        assert_eq!(rates, [500_000_000, 0, 50_000_000]);
        assert_eq!(after.node.cpu_nano_cores, Some(1_000_000_000));
        assert_eq!(rate(used(5, 0), used(5, 9)), None);
    }
}
