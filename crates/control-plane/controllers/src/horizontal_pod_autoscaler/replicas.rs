//! Calculates the number of replicas for a metric (upstream's `replica_calculator`).
//!
//! Pods that say nothing, or not yet, are never a reason to scale further: they are taken to use nothing when there
//! should be more, and all that they may when there should be fewer.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use kontiki_apimachinery::pod::sidecars::lasting_containers;

use super::metrics::Tolerance;
use crate::pods::{condition, is_ready, phase};
use crate::view::{Found, ms_of};

/// `--horizontal-pod-autoscaler-cpu-initialization-period`.
const START_MS: u64 = 300_000;
/// `--horizontal-pod-autoscaler-initial-readiness-delay`.
const READINESS_MS: u64 = 30_000;

/// What one pod uses.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// In thousandths.
    pub value: i64,
    /// The end of the time that was looked at.
    pub at_ms: u64,
    /// How long that was.
    pub window_ms: u64,
}

/// Samples by pod.
pub type Samples = BTreeMap<String, Sample>;

/// What pods should use on average.
pub enum Aim {
    /// A percentage of what they request, in thousandths by pod.
    Utilization(i32, BTreeMap<String, i64>),
    /// So much, in thousandths.
    Average(i64),
}

/// What they do use.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Usage {
    /// Relative to the aim.
    pub ratio: f64,
    /// In percent of what is requested, if that is the aim.
    pub utilization: Option<i32>,
    /// On average, in thousandths.
    pub average: i64,
}

impl Aim {
    fn usage(&self, samples: &Samples) -> Result<Usage, String> {
        let sum = |values: &mut dyn Iterator<Item = i64>| values.map(i128::from).sum::<i128>();
        let total = |known: &[&str]| sum(&mut known.iter().map(|pod| samples[*pod].value));
        match self {
            Self::Average(aim) => {
                let known: Vec<&str> = samples.keys().map(String::as_str).collect();
                let average = narrow(total(&known) / known.len().max(1) as i128);
                Ok(Usage {
                    ratio: average as f64 / *aim as f64,
                    utilization: None,
                    average,
                })
            }
            Self::Utilization(percent, requests) => {
                let known = samples.keys().filter(|pod| requests.contains_key(*pod));
                let known: Vec<&str> = known.map(String::as_str).collect();
                let requested = sum(&mut known.iter().map(|pod| requests[*pod]));
                if requested == 0 {
                    return Err("no metrics returned matched known pods".to_owned());
                }
                // Whole percents, as upstream counts them.
                let used = i32::try_from(total(&known) * 100 / requested).unwrap_or(i32::MAX);
                Ok(Usage {
                    ratio: f64::from(used) / f64::from(*percent),
                    utilization: Some(used),
                    average: narrow(total(&known) / known.len() as i128),
                })
            }
        }
    }

    /// What a silent pod is taken to use before others are taken away.
    fn presumed(&self, pod: &str) -> i64 {
        match self {
            Self::Average(aim) => *aim,
            Self::Utilization(percent, requests) => {
                let requested = requests.get(pod).copied().unwrap_or(0);
                requested.saturating_mul(i64::from(*percent).max(100)) / 100
            }
        }
    }
}

fn narrow(number: i128) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// `ceil`, within what a count can be.
fn count(number: f64) -> i32 {
    number.ceil() as i32
}

/// Pods by what their samples are worth.
#[derive(Default)]
struct Groups<'a> {
    n_ready: usize,
    unready: BTreeSet<&'a str>,
    missing: BTreeSet<&'a str>,
    ignored: BTreeSet<&'a str>,
}

fn group<'a>(pods: &'a [Found<Pod>], samples: &Samples, is_cpu: bool, now_ms: u64) -> Groups<'a> {
    let mut groups = Groups::default();
    for pod in pods {
        let name = pod.name();
        if pod.metadata.deletion_timestamp.is_some() || phase(pod) == "Failed" {
            groups.ignored.insert(name);
        } else if phase(pod) == "Pending" {
            groups.unready.insert(name);
        } else if let Some(sample) = samples.get(name) {
            if is_cpu && !is_settled(pod, sample, now_ms) {
                groups.unready.insert(name);
            } else {
                groups.n_ready += 1;
            }
        } else {
            groups.missing.insert(name);
        }
    }
    groups
}

/// Whether what a pod's processor does is work rather than its start.
fn is_settled(pod: &Pod, sample: &Sample, now_ms: u64) -> bool {
    let started = pod
        .status
        .as_ref()
        .and_then(|status| status.start_time.as_ref());
    let (Some(ready), Some(started)) = (condition(pod, "Ready"), started.map(ms_of)) else {
        return false;
    };
    let since = ready.last_transition_time.as_ref().map_or(0, ms_of);
    let is_ready = ready.status != "False";
    if started + START_MS > now_ms {
        is_ready && sample.at_ms >= since + sample.window_ms
    } else {
        is_ready || started + READINESS_MS <= since
    }
}

/// The number of replicas by which the pods' use meets the aim.
pub fn by_pods(
    pods: &[Found<Pod>],
    mut samples: Samples,
    aim: impl FnOnce() -> Result<Aim, String>,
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
        let why = "did not receive metrics for targeted pods (pods might be unready)";
        return Err(why.to_owned());
    }
    let aim = aim()?;
    let usage = aim.usage(&samples)?;
    let grows = usage.ratio > 1.0;
    let waits_for_unready = grows && !groups.unready.is_empty();
    if !waits_for_unready && groups.missing.is_empty() {
        let replicas = if tolerance.covers(usage.ratio) {
            current
        } else {
            count(usage.ratio * groups.n_ready as f64)
        };
        return Ok((replicas, usage));
    }
    if usage.ratio != 1.0 {
        for pod in &groups.missing {
            let value = if grows { 0 } else { aim.presumed(pod) };
            let sample = Sample {
                value,
                ..Sample::default()
            };
            samples.insert((*pod).to_owned(), sample);
        }
    }
    if waits_for_unready {
        let idle = groups
            .unready
            .iter()
            .map(|pod| ((*pod).to_owned(), Sample::default()));
        samples.extend(idle);
    }
    let ratio = aim.usage(&samples)?.ratio;
    let turns = (usage.ratio < 1.0 && ratio > 1.0) || (grows && ratio < 1.0);
    if turns || tolerance.covers(ratio) {
        return Ok((current, usage));
    }
    let replicas = count(ratio * samples.len() as f64);
    let turns = (ratio < 1.0 && replicas > current) || (ratio > 1.0 && replicas < current);
    Ok((if turns { current } else { replicas }, usage))
}

/// The number by which one value for all replicas meets its aim.
pub fn by_value(
    pods: &[Found<Pod>],
    ratio: f64,
    current: i32,
    tolerance: Tolerance,
) -> Result<i32, String> {
    if current == 0 {
        return Ok(count(ratio));
    }
    if tolerance.covers(ratio) {
        return Ok(current);
    }
    if pods.is_empty() {
        let why = "no pods returned by selector while calculating replica count";
        return Err(format!("unable to calculate ready pods: {why}"));
    }
    let n_ready = pods
        .iter()
        .filter(|pod| phase(pod) == "Running" && is_ready(pod))
        .count();
    Ok(count(ratio * n_ready as f64))
}

/// The number by which a value meets its aim for each replica, and the present share of one.
pub fn by_share(value: i64, aim: i64, running: i32, tolerance: Tolerance) -> (i32, i64) {
    let ratio = value as f64 / (aim as f64 * f64::from(running));
    let replicas = if tolerance.covers(ratio) {
        running
    } else {
        count(value as f64 / aim as f64)
    };
    (replicas, (value as f64 / f64::from(running)).ceil() as i64)
}

/// What each pod requests of a resource, in thousandths; of one container, if it is named.
pub fn requests(
    pods: &[Found<Pod>],
    resource: &str,
    container: &str,
) -> Result<BTreeMap<String, i64>, String> {
    let requested = pods
        .iter()
        .map(|pod| Ok((pod.name().to_owned(), request(pod, resource, container)?)));
    requested.collect()
}

fn request(pod: &Found<Pod>, resource: &str, container: &str) -> Result<i64, String> {
    let of = |resources: &Option<ResourceRequirements>| {
        let quantity = resources.as_ref()?.requests.as_ref()?.get(resource)?;
        super::readings::milli(&quantity.0)
    };
    let Some(spec) = &pod.spec else { return Ok(0) };
    if container.is_empty()
        && let Some(whole) = of(&spec.resources)
    {
        return Ok(whole);
    }
    let mut meant = lasting_containers(spec)
        .filter(|it| container.is_empty() || it.name == container)
        .peekable();
    if meant.peek().is_none() {
        return Err(format!(
            "container {container} not found in Pod {}",
            pod.name()
        ));
    }
    meant.try_fold(0_i64, |sum, it| {
        let missing = || {
            format!(
                "missing request for {resource} in container {} of Pod {}",
                it.name,
                pod.name()
            )
        };
        Ok(sum.saturating_add(of(&it.resources).ok_or_else(missing)?))
    })
}
