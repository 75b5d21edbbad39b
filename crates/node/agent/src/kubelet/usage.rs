//! Resource usage of containers and of the machine, measured on request.
//!
//! A rate is the difference of two measurements. The latest one is kept for the next request. The first request after a long
//! time has to wait for a second measurement, and requests at about the same time share one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use kontiki_runtime::{Container, Disk, Result, Run, Stats, labels};

use super::disks::{Disks, VolumeUsed};
use super::traffic::{self, Traffic};
use crate::machine;
use crate::node::Node;

/// Requests within this time share the same measurement.
const FRESH_MS: u64 = 5_000;
/// A look that is older says nothing of the present rate.
const STALE_MS: u64 = 120_000;
/// Between two looks for one who would have none to compare with.
const BETWEEN: Duration = Duration::from_secs(1);
/// Containers asked for at once.
const AT_ONCE: usize = 8;

/// Use of processor and memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    /// When it was looked at, in Unix milliseconds.
    pub at_ms: u64,
    /// Processor time since the start, in nanoseconds.
    pub cpu_ns: u64,
    /// Thousand-millionths of a processor at present; none with one look only.
    pub cpu_nano_cores: Option<u64>,
    /// Memory, with caches.
    pub memory_bytes: u64,
    /// Memory that cannot be had back.
    pub working_set_bytes: u64,
}

/// A container's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerUsed {
    /// Engine's id.
    pub id: String,
    /// Namespace of the pod.
    pub namespace: String,
    /// Name of the pod.
    pub pod: String,
    /// Uid of the pod.
    pub pod_uid: String,
    /// Name of the container.
    pub container: String,
    /// Image that it was made from.
    pub image: String,
    /// Its name at the engine.
    pub name: String,
    /// When it started, in Unix milliseconds.
    pub started_ms: u64,
    /// Its memory limit; 0 for none.
    pub limit_bytes: u64,
    /// What it uses.
    pub used: Used,
    /// More of the engine's counters.
    pub stats: Stats,
    /// What it has written to the disk; `None` if that was not asked for or took too long.
    pub disk: Option<Disk>,
}

/// What a pod sent and received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sent {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub pod: String,
    /// Uid.
    pub pod_uid: String,
    /// By its link.
    pub traffic: Traffic,
}

/// One look at everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// The machine.
    pub node: Used,
    /// The machine's links.
    pub links: Vec<Traffic>,
    /// Running containers, pause containers aside.
    pub containers: Vec<ContainerUsed>,
    /// Pods with a network of their own.
    pub sent: Vec<Sent>,
    /// Volumes, if they were asked for.
    pub volumes: Vec<VolumeUsed>,
}

/// Looks, and remembers the last look.
#[derive(Default)]
pub struct Sampler {
    last: tokio::sync::Mutex<Option<Usage>>,
    /// Disks are measured less often.
    pub disks: Disks,
}

impl Sampler {
    /// The present use of processors and memory.
    pub async fn take(&self, node: &Node) -> Result<Usage> {
        let mut last = self.last.lock().await;
        let now = node.now_ms();
        let age = |usage: &Usage| now.saturating_sub(usage.node.at_ms);
        if let Some(usage) = last.as_ref()
            && age(usage) < FRESH_MS
            && usage.node.cpu_nano_cores.is_some()
        {
            return Ok(usage.clone());
        }
        if last.as_ref().is_none_or(|usage| age(usage) > STALE_MS) {
            *last = Some(measure(node).await?);
            tokio::time::sleep(BETWEEN).await;
        }
        let mut usage = measure(node).await?;
        if let Some(before) = last.as_ref() {
            compare(before, &mut usage);
        }
        *last = Some(usage.clone());
        Ok(usage)
    }
}

/// Works the rates out.
fn compare(before: &Usage, usage: &mut Usage) {
    usage.node.cpu_nano_cores = rate(before.node, usage.node);
    let known: BTreeMap<&str, Used> = before
        .containers
        .iter()
        .map(|container| (container.id.as_str(), container.used))
        .collect();
    for container in &mut usage.containers {
        // A container that is new has run from its start: all it used is of the time since the last look.
        let before = known.get(container.id.as_str()).copied();
        let before = before.unwrap_or(Used {
            at_ms: before_ms(usage.node.at_ms, container.used.at_ms),
            ..Used::default()
        });
        container.used.cpu_nano_cores = rate(before, container.used);
    }
}

/// For what has no earlier look: a second before.
fn before_ms(node_ms: u64, own_ms: u64) -> u64 {
    node_ms.min(own_ms).saturating_sub(1000)
}

fn rate(before: Used, after: Used) -> Option<u64> {
    let ms = after.at_ms.checked_sub(before.at_ms).filter(|ms| *ms > 0)?;
    let ns = after.cpu_ns.saturating_sub(before.cpu_ns);
    Some(ns.saturating_mul(1000) / ms)
}

async fn measure(node: &Node) -> Result<Usage> {
    let found = node.runtime.list(node.own_labels()).await?;
    let running = found.into_iter().filter(|line| line.running);
    let looks = running.map(|line| async move {
        let found = node.runtime.inspect(&line.id).await.ok()?;
        let is_pause =
            line.labels.get(labels::CONTAINER).map(String::as_str) == Some(labels::PAUSE);
        if is_pause {
            return Some(Look::Pod(sent(&found)));
        }
        let stats = node.runtime.stats(&line.id).await.ok()?;
        Some(Look::Container(used(node, found, stats)))
    });
    // One that ends meanwhile is left out.
    let looks = stream::iter(looks).buffer_unordered(AT_ONCE);
    let looks: Vec<Look> = looks.filter_map(std::future::ready).collect().await;
    let (mut containers, mut pods) = (Vec::new(), Vec::new());
    for look in looks {
        match look {
            Look::Container(container) => containers.push(container),
            // Pods of the machine's own network have no link of theirs.
            Look::Pod(pod) => pods.extend(pod),
        }
    }
    containers.sort_by(|a, b| {
        let key = |it: &ContainerUsed| (it.namespace.clone(), it.pod.clone(), it.container.clone());
        key(a).cmp(&key(b))
    });
    pods.sort_by(|a, b| (&a.namespace, &a.pod).cmp(&(&b.namespace, &b.pod)));
    let total = machine::memory_bytes("MemTotal");
    let used = Used {
        at_ms: node.now_ms(),
        cpu_ns: machine::cpu_ns(),
        cpu_nano_cores: None,
        memory_bytes: total.saturating_sub(machine::memory_bytes("MemFree")),
        working_set_bytes: total.saturating_sub(machine::memory_bytes("MemAvailable")),
    };
    Ok(Usage {
        node: used,
        links: traffic::of(std::process::id()),
        containers,
        sent: pods,
        volumes: Vec::new(),
    })
}

enum Look {
    Container(ContainerUsed),
    Pod(Option<Sent>),
}

fn label(found: &Container, name: &str) -> String {
    found.labels.get(name).cloned().unwrap_or_default()
}

fn sent(pause: &Container) -> Option<Sent> {
    let own = |link: &Traffic| link.name == "eth0";
    if !traffic::is_apart(pause.pid) {
        return None;
    }
    Some(Sent {
        namespace: label(pause, labels::POD_NAMESPACE),
        pod: label(pause, labels::POD_NAME),
        pod_uid: label(pause, labels::POD_UID),
        traffic: traffic::of(pause.pid).into_iter().find(own)?,
    })
}

fn used(node: &Node, found: Container, stats: Stats) -> ContainerUsed {
    let started_ms = match found.run {
        Run::Running { started_ms } => started_ms,
        _ => 0,
    };
    ContainerUsed {
        namespace: label(&found, labels::POD_NAMESPACE),
        pod: label(&found, labels::POD_NAME),
        pod_uid: label(&found, labels::POD_UID),
        container: label(&found, labels::CONTAINER),
        image: label(&found, labels::IMAGE),
        started_ms,
        limit_bytes: found.share.memory_bytes.unwrap_or(0).max(0) as u64,
        used: Used {
            at_ms: node.now_ms(),
            cpu_ns: stats.cpu_ns,
            cpu_nano_cores: None,
            memory_bytes: stats.memory_bytes,
            working_set_bytes: stats.working_set_bytes,
        },
        stats,
        disk: None,
        name: found.name,
        id: found.id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(at_ms: u64, cpu_ns: u64) -> Used {
        Used {
            at_ms,
            cpu_ns,
            ..Used::default()
        }
    }

    fn usage(at_ms: u64, containers: &[(&str, u64)]) -> Usage {
        let containers = containers.iter().map(|(id, cpu_ns)| ContainerUsed {
            id: (*id).into(),
            used: used(at_ms, *cpu_ns),
            ..ContainerUsed::default()
        });
        Usage {
            node: used(at_ms, at_ms * 1_000_000),
            containers: containers.collect(),
            ..Usage::default()
        }
    }

    #[test]
    fn a_rate_is_what_was_used_between_two_looks() {
        let before = usage(10_000, &[("a", 0), ("b", 5_000_000_000)]);
        let mut after = usage(
            12_000,
            &[("a", 1_000_000_000), ("b", 1), ("new", 500_000_000)],
        );
        compare(&before, &mut after);
        let rates: Vec<_> = after
            .containers
            .iter()
            .map(|it| it.used.cpu_nano_cores.unwrap())
            .collect();
        assert_eq!(rates, [500_000_000, 0, 500_000_000]);
        assert_eq!(after.node.cpu_nano_cores, Some(1_000_000_000));
        assert_eq!(rate(used(5, 0), used(5, 9)), None);
    }
}
