//! Metrics with labels.
//!
//! `prometheus_client`'s own `Family` can neither limit its size nor tell which series are still in
//! use, and label values here come from the names of API objects.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};

/// Label combinations per family. Further ones share one series, whose label values are all
/// `others`.
const MAX_SERIES: usize = 2048;
/// Extra series beyond `MAX_SERIES`. Only namespaces with fewer than `NAMESPACE_SHARE` series may
/// use them.
const RESERVED_SERIES: usize = 1024;
const NAMESPACE_SHARE: usize = 128;

type Labels = Vec<(&'static str, String)>;

/// A metric with one series for each combination of label values.
#[derive(Debug)]
pub struct Family<M> {
    label_names: &'static [&'static str],
    new_series: fn() -> M,
    series: Mutex<BTreeMap<Labels, Arc<M>>>,
}

impl<M: EncodeMetric> Family<M> {
    pub(super) const fn new(label_names: &'static [&'static str], new_series: fn() -> M) -> Self {
        Self { label_names, new_series, series: Mutex::new(BTreeMap::new()) }
    }

    /// Returns the series with these label values. The lookup locks and allocates, so hot paths
    /// should keep the result.
    pub fn with_labels(&self, values: &[&str]) -> Arc<M> {
        debug_assert_eq!(values.len(), self.label_names.len());
        let values = values.iter().map(|value| (*value).to_owned());
        let mut labels: Labels = self.label_names.iter().copied().zip(values).collect();
        let mut series = self.series.lock();
        if series.len() >= MAX_SERIES
            && !series.contains_key(&labels)
            && !fits_reserve(&series, &labels)
        {
            for (_, value) in &mut labels {
                "others".clone_into(value);
            }
        }
        let create = || Arc::new((self.new_series)());
        Arc::clone(series.entry(labels).or_insert_with(create))
    }

    /// Removes the series to which no caller holds a reference.
    pub fn remove_unused(&self) {
        self.series.lock().retain(|_, series| Arc::strong_count(series) > 1);
    }

    /// Keeps only the series whose labels, given as names and values, satisfy `is_wanted`.
    pub fn retain(&self, is_wanted: impl Fn(&[(&'static str, String)]) -> bool) {
        self.series.lock().retain(|labels, _| is_wanted(labels));
    }

    /// Encodes all series; nothing at all if there are none.
    pub(super) fn encode(
        &self,
        encoder: &mut DescriptorEncoder,
        name: &str,
        help: &str,
    ) -> fmt::Result {
        let series = self.series.lock();
        let Some(first) = series.values().next() else {
            return Ok(());
        };
        let mut encoder = super::describe(encoder, name, help, first.metric_type())?;
        if self.label_names.is_empty() {
            return first.encode(encoder);
        }
        series.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }
}

fn fits_reserve<M>(series: &BTreeMap<Labels, M>, labels: &Labels) -> bool {
    let is_small = |namespace| {
        series.keys().filter(|it| it.contains(namespace)).nth(NAMESPACE_SHARE - 1).is_none()
    };
    series.len() < MAX_SERIES + RESERVED_SERIES
        && labels.iter().find(|(name, _)| *name == "namespace").is_some_and(is_small)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metric;

    #[test]
    fn series_beyond_the_limit_share_one_value() {
        let family = Family::new(&["level", "schema"], Metric::counter);
        let kept = family.with_labels(&["a", "b"]);
        kept.add(2);
        family.with_labels(&["c", "d"]).inc();
        family.remove_unused();
        for number in 0..MAX_SERIES + 5 {
            family.with_labels(&["n", &number.to_string()]).inc();
        }
        assert_eq!(family.with_labels(&["n", "another"]).get(), 6);
        assert_eq!(kept.get(), 2);
    }

    #[test]
    fn series_of_one_namespace_leave_room_for_another() {
        let family = Family::new(&["namespace", "name"], Metric::counter);
        for (namespace, count) in [("red", MAX_SERIES + 5), ("blue", NAMESPACE_SHARE + 2)] {
            (0..count).for_each(|idx| family.with_labels(&[namespace, &idx.to_string()]).inc());
        }
        assert_eq!(family.with_labels(&["others", "others"]).get(), 7);
    }
}
