//! Counts and times API requests under the names and labels of kube-apiserver, which common alerts
//! and dashboards read.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::RwLock;

use super::{FAMILIES, Histogram, Metric};

/// The number of label combinations whose series are cached. The series of further combinations are
/// looked up for each request.
const MAX_CACHED: usize = 4096;
const COMPONENT: &str = "apiserver";

/// The labels of a request. Values must not be copied from the URL: they must come from a served
/// kind, or be empty.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub struct Request<'a> {
    /// Such as `LIST`, `POST` or `WATCH`.
    pub verb: &'static str,
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'static str,
    /// `resource`, `namespace` or `cluster`; empty for other paths.
    pub scope: &'static str,
    pub is_dry_run: bool,
}

struct Series {
    total: Arc<Metric>,
    terminations: Option<Arc<Metric>>,
    durations: Option<[Arc<Histogram>; 2]>,
}

/// The series by a keyed hash of their labels, so that a request allocates nothing.
#[derive(Default)]
struct Cache {
    hasher: RandomState,
    series: RwLock<HashMap<u64, Series>>,
}

impl Request<'_> {
    /// Records the response. A long-running request has no `latency`, and is counted when its
    /// response begins.
    pub fn observe(&self, code: u16, latency: Option<Duration>) {
        static CACHE: LazyLock<Cache> = LazyLock::new(Cache::default);
        let key = CACHE.hasher.hash_one((self, code, latency.is_some()));
        if let Some(series) = CACHE.series.read().get(&key) {
            return series.observe(latency);
        }
        let series = self.series(code, latency.is_some());
        series.observe(latency);
        let mut cached = CACHE.series.write();
        if cached.len() < MAX_CACHED {
            cached.insert(key, series);
        }
    }

    fn series(&self, code: u16, is_timed: bool) -> Series {
        let common = [
            self.verb,
            self.group,
            self.version,
            self.resource,
            self.subresource,
            self.scope,
            COMPONENT,
        ];
        let code_text = code.to_string();
        let dry_run = if self.is_dry_run { "All" } else { "" };
        // A disruption budget answers an eviction with 429 too, but that is no sign of overload.
        let is_terminated = code == 504 || (code == 429 && self.subresource != "eviction");
        Series {
            total: FAMILIES.requests.with_labels(&[&common[..], &[dry_run, &code_text]].concat()),
            terminations: is_terminated.then(|| {
                FAMILIES.request_terminations.with_labels(&[&common[..], &[&code_text]].concat())
            }),
            durations: is_timed.then(|| {
                [
                    FAMILIES.request_latency.with_labels(&[&common[..], &[dry_run]].concat()),
                    FAMILIES.request_sli_latency.with_labels(&common),
                ]
            }),
        }
    }
}

impl Series {
    fn observe(&self, latency: Option<Duration>) {
        self.total.inc();
        self.terminations.iter().for_each(|counter| counter.inc());
        if let Some((histograms, latency)) = self.durations.as_ref().zip(latency) {
            histograms.iter().for_each(|histogram| histogram.observe(latency));
        }
    }
}
