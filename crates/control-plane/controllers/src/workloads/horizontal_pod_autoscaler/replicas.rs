//! Calculates the number of replicas for a metric (upstream's `replica_calculator`).
//!
//! Pods that are unready or lack metrics never cause additional scaling. They are assumed to use
//! nothing when scaling up, and pods without metrics are assumed to use their full target or
//! request when scaling down.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use kontiki_apimachinery::pod::sidecars::long_running_containers;
use kontiki_apimachinery::pod::{HasPhase, PodPhase};
use kontiki_apimachinery::time::unix_ms;

use super::metrics::Tolerance;
use crate::framework::pods::{condition, is_ready};
use crate::framework::view::Stored;

/// `--horizontal-pod-autoscaler-cpu-initialization-period`.
const CPU_INITIALIZATION_MS: u64 = 300_000;
/// `--horizontal-pod-autoscaler-initial-readiness-delay`.
const READINESS_DELAY_MS: u64 = 30_000;

/// One pod's value of a metric.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// In thousandths.
    pub value: i64,
    /// The end of the sampling window.
    pub at_ms: u64,
    pub window_ms: u64,
}

/// Samples by pod name.
pub type Samples = BTreeMap<String, Sample>;

/// The target for the pods' average usage.
pub enum UsageTarget {
    /// A percentage of the pods' requests, and each pod's request in thousandths.
    Utilization(i32, BTreeMap<String, i64>),
    /// An absolute value in thousandths.
    Average(i64),
}

/// The pods' actual usage.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Usage {
    /// Usage divided by the target.
    pub ratio: f64,
    /// Usage as a percentage of the requests, for a utilization target.
    pub utilization: Option<i32>,
    /// The average per pod, in thousandths.
    pub average: i64,
}

impl UsageTarget {
    fn usage(&self, samples: &Samples) -> Result<Usage, String> {
        let sum = |values: &mut dyn Iterator<Item = i64>| values.map(i128::from).sum::<i128>();
        let total = |names: &[&str]| sum(&mut names.iter().map(|pod| samples[*pod].value));
        match self {
            Self::Average(goal) => {
                let names: Vec<&str> = samples.keys().map(String::as_str).collect();
                let average = saturate(total(&names) / names.len().max(1) as i128);
                Ok(Usage { ratio: average as f64 / *goal as f64, utilization: None, average })
            }
            Self::Utilization(percent, requests) => {
                let names: Vec<&str> = samples
                    .keys()
                    .filter(|pod| requests.contains_key(*pod))
                    .map(String::as_str)
                    .collect();
                let requested = sum(&mut names.iter().map(|pod| requests[*pod]));
                if requested == 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }
                // Whole percents, as upstream counts them.
                let used = i32::try_from(total(&names) * 100 / requested).unwrap_or(i32::MAX);
                Ok(Usage {
                    ratio: f64::from(used) / f64::from(*percent),
                    utilization: Some(used),
                    average: saturate(total(&names) / names.len() as i128),
                })
            }
        }
    }

    /// The usage that is assumed for a pod without metrics when scaling down.
    fn assumed_usage(&self, pod: &str) -> i64 {
        match self {
            Self::Average(goal) => *goal,
            Self::Utilization(percent, requests) => {
                let requested = requests.get(pod).copied().unwrap_or(0);
                requested.saturating_mul(i64::from(*percent).max(100)) / 100
            }
        }
    }
}

fn saturate(number: i128) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Rounds up to a replica count, saturating.
fn ceil_count(number: f64) -> i32 {
    number.ceil() as i32
}

/// Pods by how their samples are treated (upstream's `groupPods`).
#[derive(Default)]
struct Groups<'a> {
    num_ready: usize,
    unready: BTreeSet<&'a str>,
    missing: BTreeSet<&'a str>,
    ignored: BTreeSet<&'a str>,
}

fn group<'a>(pods: &'a [Stored<Pod>], samples: &Samples, is_cpu: bool, now_ms: u64) -> Groups<'a> {
    let mut groups = Groups::default();
    for pod in pods {
        let name = pod.name();
        if pod.metadata.deletion_timestamp.is_some() || pod.phase() == PodPhase::Failed {
            groups.ignored.insert(name);
        } else if pod.phase() == PodPhase::Pending {
            groups.unready.insert(name);
        } else if let Some(sample) = samples.get(name) {
            if is_cpu && !is_settled(pod, sample, now_ms) {
                groups.unready.insert(name);
            } else {
                groups.num_ready += 1;
            }
        } else {
            groups.missing.insert(name);
        }
    }
    groups
}

/// Whether a pod's CPU sample reflects its workload rather than its startup.
fn is_settled(pod: &Pod, sample: &Sample, now_ms: u64) -> bool {
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let (Some(ready), Some(started)) = (condition(pod, "Ready"), started.map(unix_ms)) else {
        return false;
    };
    let since = ready.last_transition_time.as_ref().map_or(0, unix_ms);
    let is_ready = ready.status != "False";
    if started + CPU_INITIALIZATION_MS > now_ms {
        is_ready && sample.at_ms >= since + sample.window_ms
    } else {
        is_ready || started + READINESS_DELAY_MS <= since
    }
}

/// The replica count at which the pods' average usage meets the target.
pub fn by_pods(
    pods: &[Stored<Pod>],
    mut samples: Samples,
    goal: impl FnOnce() -> Result<UsageTarget, String>,
    is_cpu: bool,
    current: i32,
    tolerance: Tolerance,
    now_ms: u64,
) -> Result<(i32, Usage), String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".to_owned());
    }
    let groups = group(pods, &samples, is_cpu, now_ms);
    samples.retain(|pod, _| {
        !groups.ignored.contains(pod.as_str()) && !groups.unready.contains(pod.as_str())
    });
    if samples.is_empty() {
        let cause = "did not receive metrics for targeted pods (pods might be unready)";
        return Err(cause.to_owned());
    }
    let goal = goal()?;
    let usage = goal.usage(&samples)?;
    let grows = usage.ratio > 1.0;
    let waits_for_unready = grows && !groups.unready.is_empty();
    if !waits_for_unready && groups.missing.is_empty() {
        let replicas = if tolerance.covers(usage.ratio) {
            current
        } else {
            ceil_count(usage.ratio * groups.num_ready as f64)
        };
        return Ok((replicas, usage));
    }
    if usage.ratio != 1.0 {
        for pod in &groups.missing {
            let value = if grows { 0 } else { goal.assumed_usage(pod) };
            let sample = Sample { value, ..Sample::default() };
            samples.insert((*pod).to_owned(), sample);
        }
    }
    if waits_for_unready {
        let idle = groups.unready.iter().map(|pod| ((*pod).to_owned(), Sample::default()));
        samples.extend(idle);
    }
    let ratio = goal.usage(&samples)?.ratio;
    let reverses = (usage.ratio < 1.0 && ratio > 1.0) || (grows && ratio < 1.0);
    if reverses || tolerance.covers(ratio) {
        return Ok((current, usage));
    }
    let replicas = ceil_count(ratio * samples.len() as f64);
    let reverses = (ratio < 1.0 && replicas > current) || (ratio > 1.0 && replicas < current);
    Ok((if reverses { current } else { replicas }, usage))
}

/// The replica count for a `Value` target.
pub fn by_value(
    pods: &[Stored<Pod>],
    ratio: f64,
    current: i32,
    tolerance: Tolerance,
) -> Result<i32, String> {
    if current == 0 {
        return Ok(ceil_count(ratio));
    }
    if tolerance.covers(ratio) {
        return Ok(current);
    }
    if pods.is_empty() {
        let cause = "no pods returned by selector while calculating replica count";
        return Err(format!("unable to calculate ready pods: {cause}"));
    }
    let num_ready =
        pods.iter().filter(|pod| pod.phase() == PodPhase::Running && is_ready(pod)).count();
    Ok(ceil_count(ratio * num_ready as f64))
}

/// The replica count for an `AverageValue` target of an object or external metric, and the current
/// value per replica.
pub fn by_average_value(value: i64, goal: i64, running: i32, tolerance: Tolerance) -> (i32, i64) {
    let ratio = value as f64 / (goal as f64 * f64::from(running));
    let replicas =
        if tolerance.covers(ratio) { running } else { ceil_count(value as f64 / goal as f64) };
    // Without running replicas, the first one would get the whole value.
    (replicas, (value as f64 / f64::from(running.max(1))).ceil() as i64)
}

/// Each pod's request of a resource in thousandths, for the named container or, if the name is
/// empty, for all.
pub fn requests(
    pods: &[Stored<Pod>],
    resource: &str,
    container: &str,
) -> Result<BTreeMap<String, i64>, String> {
    let requested =
        pods.iter().map(|pod| Ok((pod.name().to_owned(), request(pod, resource, container)?)));
    requested.collect()
}

fn request(pod: &Stored<Pod>, resource: &str, container: &str) -> Result<i64, String> {
    let request_of = |resources: &Option<ResourceRequirements>| {
        let quantity = resources.as_ref()?.requests.as_ref()?.get(resource)?;
        super::client::milli(&quantity.0)
    };
    let Some(spec) = &pod.spec else { return Ok(0) };
    if container.is_empty()
        && let Some(pod_level) = request_of(&spec.resources)
    {
        return Ok(pod_level);
    }
    let mut selected = long_running_containers(spec)
        .filter(|it| container.is_empty() || it.name == container)
        .peekable();
    if selected.peek().is_none() {
        return Err(format!("container {container} not found in Pod {}", pod.name()));
    }
    selected.try_fold(0_i64, |sum, it| {
        let missing = || {
            format!("missing request for {resource} in container {} of Pod {}", it.name, pod.name())
        };
        Ok(sum.saturating_add(request_of(&it.resources).ok_or_else(missing)?))
    })
}
