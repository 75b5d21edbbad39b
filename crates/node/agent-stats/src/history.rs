//! The last hour of a node's CPU, memory, requests and errors, for the dashboard's graphs.
//!
//! Each agent keeps its own samples in memory, and sends nothing until a replica asks for
//! `/stats/history`. The response has the sums for one object, so its size does not depend on the
//! number of pods. Its arrays end with the newest sample, which lets a replica add up the arrays of
//! nodes whose clocks differ.

mod recorder;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};

pub use self::recorder::{record, workloads};

/// The time between two samples. Replicas ignore a response with another step.
const STEP_MS: u64 = 15_000;
/// The samples of an hour.
const N_SLOTS: u32 = 240;
/// The maximum number of pods that have samples, and separately of routes. A full series takes 3
/// KiB.
const MAX_SERIES: usize = 1024;

/// Cores and bytes, or requests and errors per second.
type Values = [f32; 2];

/// An object that samples can be requested for.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Subject {
    fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// Reads the parameters `kind`, `namespace` and `name`.
    pub fn from_query(query: &str) -> Self {
        let mut subject = Self::default();
        for (key, value) in url::form_urlencoded::parse(query.as_bytes()) {
            match &*key {
                "kind" => subject.kind = value.into_owned(),
                "namespace" => subject.namespace = value.into_owned(),
                "name" => subject.name = value.into_owned(),
                _ => {}
            }
        }
        subject
    }
}

/// The usage of one pod or route in a sample.
#[derive(Debug, Default, PartialEq)]
struct Measurement {
    /// The objects whose graphs include these values: a pod and its workloads, or a route.
    subjects: Vec<Subject>,
    values: Values,
}

/// Everything that was measured at one time. Parts that could not be measured are absent.
#[derive(Default)]
struct Sample {
    node: Option<Values>,
    /// By the pod's uid.
    pods: BTreeMap<String, Measurement>,
    /// Only the routes that have had requests.
    routes: Option<BTreeMap<Subject, Measurement>>,
}

/// A time series, oldest point first. Each point has a slot number, which is the Unix time divided
/// by `STEP_MS`.
#[derive(Default)]
struct Series {
    subjects: Vec<Subject>,
    points: VecDeque<(u32, Values)>,
}

impl Series {
    fn expire(&mut self, newest_slot: u32) {
        while self.points.front().is_some_and(|(slot, _)| newest_slot - slot >= N_SLOTS) {
            self.points.pop_front();
        }
    }
}

#[derive(Default)]
pub struct UsageHistory {
    newest_slot: u32,
    node: Series,
    /// All requests through the node's proxy. It has a point whenever the proxy has answered.
    proxy: Series,
    pods: BTreeMap<String, Series>,
    routes: BTreeMap<Subject, Series>,
}

impl UsageHistory {
    fn push(&mut self, slot: u32, sample: Sample) {
        if slot == self.newest_slot {
            return;
        }
        // The clock was set back, so the times of the earlier samples are unknown.
        if slot < self.newest_slot {
            *self = Self::default();
        }
        self.newest_slot = slot;
        self.node.points.extend(sample.node.map(|values| (slot, values)));
        if let Some(routes) = &sample.routes {
            let total = routes.values().fold([0.0; 2], |sum, route| add(sum, route.values));
            self.proxy.points.push_back((slot, total));
        }
        self.node.expire(slot);
        self.proxy.expire(slot);
        push_all(&mut self.pods, slot, sample.pods);
        push_all(&mut self.routes, slot, sample.routes.unwrap_or_default());
    }

    /// The response to `/stats/history`. A slot without a sample is `null`.
    pub fn report(&self, subject: &Subject) -> Value {
        let is_selected = |series: &&Series| series.subjects.contains(subject);
        let (usage, traffic) = if subject.kind == "Node" {
            (self.sum([&self.node]), self.sum([&self.proxy]))
        } else {
            let mut traffic = self.sum(self.routes.values().filter(is_selected));
            // A route has no points while it has no requests.
            for (slot, _) in &self.proxy.points {
                traffic[self.index(*slot)].get_or_insert([0.0; 2]);
            }
            (self.sum(self.pods.values().filter(is_selected)), traffic)
        };
        let column = |points: &[Option<Values>], idx: usize| -> Vec<Option<f32>> {
            points.iter().map(|point| point.map(|values| values[idx])).collect()
        };
        json!({
            "stepSeconds": STEP_MS / 1000,
            "series": {
                "cpu": column(&usage, 0),
                "memory": column(&usage, 1),
                "requests": column(&traffic, 0),
                "errors": column(&traffic, 1),
            },
        })
    }

    fn sum<'a>(&self, all: impl IntoIterator<Item = &'a Series>) -> Vec<Option<Values>> {
        let mut sums: Vec<Option<Values>> = vec![None; N_SLOTS as usize];
        for (slot, values) in all.into_iter().flat_map(|series| &series.points) {
            let sum = &mut sums[self.index(*slot)];
            *sum = Some(add(sum.unwrap_or([0.0; 2]), *values));
        }
        sums
    }

    /// The position of a slot that has not expired in the arrays of a report.
    fn index(&self, slot: u32) -> usize {
        (N_SLOTS - 1 - (self.newest_slot - slot)) as usize
    }
}

fn add(a: Values, b: Values) -> Values {
    [a[0] + b[0], a[1] + b[1]]
}

/// Appends each measurement to its series. If there are more than [`MAX_SERIES`] series, the
/// namespace with the most series loses the ones that ended first.
fn push_all<K: Ord + Clone>(
    all: &mut BTreeMap<K, Series>,
    slot: u32,
    measurements: BTreeMap<K, Measurement>,
) {
    for (key, Measurement { subjects, values }) in measurements {
        let series = all.entry(key).or_default();
        // A pod's workloads are unknown before the first assignment, and after its deletion.
        if subjects.len() > series.subjects.len() {
            series.subjects = subjects;
        }
        series.points.push_back((slot, values));
    }
    all.retain(|_, series| {
        series.expire(slot);
        !series.points.is_empty()
    });
    let n_excess = all.len().saturating_sub(MAX_SERIES);
    if n_excess > 0 {
        let mut by_end: Vec<_> = all.iter().collect();
        by_end.sort_by_key(|(_, series)| Reverse(series.points.back().map(|(slot, _)| *slot)));
        let mut counts = BTreeMap::new();
        let mut by_rank = Vec::new();
        for (key, series) in by_end {
            let rank = counts.entry(series.subjects.first().map(|it| &it.namespace)).or_insert(0);
            *rank += 1;
            by_rank.push((Reverse(*rank), key.clone()));
        }
        by_rank.sort();
        for (_, key) in &by_rank[..n_excess] {
            all.remove(key);
        }
    }
}
