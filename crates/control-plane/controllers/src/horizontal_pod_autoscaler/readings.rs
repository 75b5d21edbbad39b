//! Requests to the metrics APIs, and parsing of their responses (upstream's `podautoscaler/metrics`).

use std::cell::RefCell;

use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, MetricIdentifier};
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_apimachinery::time;
use serde_json::Value;

use super::PERIOD_MS;
use super::replicas::{Sample, Samples};
use crate::Question;
use crate::view::View;

const CUSTOM: &str = "custom.metrics.k8s.io";

/// Why a metric is not available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trouble {
    /// The question is on its way.
    Asked,
    /// In words.
    Told(String),
}

impl From<String> for Trouble {
    fn from(why: String) -> Self {
        Self::Told(why)
    }
}

impl Trouble {
    /// The same with what was tried in front.
    pub fn within(self, what: impl std::fmt::Display) -> Self {
        match self {
            Self::Asked => Self::Asked,
            Self::Told(why) => Self::Told(format!("{what}: {why}")),
        }
    }
}

/// Reads answers of this period and collects the questions that are open.
pub struct Readings<'a> {
    view: &'a View<'a>,
    namespace: &'a str,
    /// What is open.
    pub questions: RefCell<Vec<Question>>,
}

impl<'a> Readings<'a> {
    pub fn new(view: &'a View<'a>, namespace: &'a str) -> Self {
        Self {
            view,
            namespace,
            questions: RefCell::default(),
        }
    }

    /// What the selected pods use of a resource, in one container or in all.
    pub fn resource(
        &self,
        resource: &str,
        container: &str,
        selector: &str,
    ) -> Result<Samples, Trouble> {
        let path = format!(
            "/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods",
            self.namespace
        );
        let query = vec![("labelSelector", selector.to_owned())];
        let items = self.items("resource", path, query);
        let items = items
            .map_err(|it| it.within(format!("unable to get metrics for resource {resource}")))?;
        let read = |pod: &Value| {
            let containers = pod["containers"].as_array()?.iter();
            let meant: Vec<&Value> = containers
                .filter(|it| container.is_empty() || it["name"] == container)
                .collect();
            let used = meant
                .iter()
                .map(|it| milli(it["usage"][resource].as_str()?));
            let value = used.sum::<Option<i64>>().filter(|_| !meant.is_empty())?;
            let window = pod["window"].as_str().and_then(duration_ms);
            Some((
                pod["metadata"]["name"].as_str()?.to_owned(),
                sample(value, pod, window.unwrap_or(0)),
            ))
        };
        Ok(items.iter().filter_map(read).collect())
    }

    /// A metric of each of the selected pods.
    pub fn pods(&self, metric: &MetricIdentifier, selector: &str) -> Result<Samples, Trouble> {
        let path = format!(
            "{}/namespaces/{}/pods/*/{}",
            self.custom(),
            self.namespace,
            metric.name
        );
        let mut query = vec![("labelSelector", selector.to_owned())];
        query.extend(narrowed("metricLabelSelector", metric)?);
        let items = self.items("custom", path, query);
        let items =
            items.map_err(|it| it.within(format!("unable to get metric {}", metric.name)))?;
        let read = |item: &Value| {
            let window = item["windowSeconds"].as_u64().unwrap_or(60) * 1000;
            Some((
                item["describedObject"]["name"].as_str()?.to_owned(),
                sample(milli(item["value"].as_str()?)?, item, window),
            ))
        };
        Ok(items.iter().filter_map(read).collect())
    }

    /// A metric of one object.
    pub fn object(
        &self,
        metric: &MetricIdentifier,
        of: &CrossVersionObjectReference,
    ) -> Result<i64, Trouble> {
        let about = |it: Trouble| match it {
            Trouble::Asked => it,
            Trouble::Told(why) => Trouble::Told(format!(
                "unable to get metric {}: {why} on {} {}/{}",
                metric.name, of.kind, self.namespace, of.name
            )),
        };
        let version = of.api_version.as_deref().unwrap_or("v1");
        let path = if of.kind == "Namespace" && !version.contains('/') {
            format!(
                "{}/namespaces/{}/metrics/{}",
                self.custom(),
                of.name,
                metric.name
            )
        } else {
            let kind = self.view.kinds.by_gvk(version, &of.kind);
            let unknown = || format!("no matches for kind {:?} in version {version:?}", of.kind);
            let kind = kind.ok_or_else(|| about(unknown().into()))?;
            let within = if kind.namespaced() {
                format!("/namespaces/{}", self.namespace)
            } else {
                String::new()
            };
            let (resource, name) = (kind.resource(), &of.name);
            format!(
                "{}{within}/{resource}/{name}/{}",
                self.custom(),
                metric.name
            )
        };
        let query = narrowed("metricLabelSelector", metric)?
            .into_iter()
            .collect();
        let items = self.items("custom", path, query).map_err(about)?;
        let value = items
            .first()
            .and_then(|item| milli(item["value"].as_str()?));
        value.ok_or_else(|| about("the metric has no value".to_owned().into()))
    }

    /// The sum of a metric that belongs to no object here.
    pub fn external(&self, metric: &MetricIdentifier) -> Result<i64, Trouble> {
        let (namespace, name) = (self.namespace, &metric.name);
        let path = format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{name}");
        let selector = narrowed("labelSelector", metric)?;
        let shown = selector
            .as_ref()
            .map_or("", |(_, text)| text.as_str())
            .to_owned();
        let items = self.items("external", path, selector.into_iter().collect());
        let items = items.map_err(|it| {
            it.within(format!(
                "unable to get external metric {namespace}/{name}/{shown}"
            ))
        })?;
        let values = items
            .iter()
            .filter_map(|item| milli(item["value"].as_str()?));
        Ok(values.fold(0, i64::saturating_add))
    }

    /// The version that someone serves; custom metrics have had two.
    fn custom(&self) -> String {
        let served = |version: &&str| {
            let name = format!("{version}.{CUSTOM}");
            self.view
                .snapshot
                .find("apiservices.apiregistration.k8s.io", "", &name)
                .is_some()
        };
        let version = ["v1beta2", "v1beta1"].into_iter().find(served);
        format!("/apis/{CUSTOM}/{}", version.unwrap_or("v1beta2"))
    }

    fn items(
        &self,
        api: &str,
        path: String,
        query: Vec<(&'static str, String)>,
    ) -> Result<Vec<Value>, Trouble> {
        let question = Question {
            path,
            query,
            body: None,
        };
        let answer = self.view.answers.get(&question);
        let Some(answer) = answer.filter(|it| it.at_ms + PERIOD_MS > self.view.now_ms) else {
            self.questions.borrow_mut().push(question);
            return Err(Trouble::Asked);
        };
        let list = answer.body.as_ref().map_err(|why| {
            Trouble::Told(format!(
                "unable to fetch metrics from {api} metrics API: {why}"
            ))
        })?;
        match list["items"].as_array() {
            Some(items) if !items.is_empty() => Ok(items.clone()),
            _ => Err(format!("no metrics returned from {api} metrics API").into()),
        }
    }
}

fn sample(value: i64, item: &Value, window_ms: u64) -> Sample {
    Sample {
        value,
        at_ms: item["timestamp"]
            .as_str()
            .and_then(time::parse)
            .unwrap_or(0),
        window_ms,
    }
}

fn narrowed(
    parameter: &'static str,
    metric: &MetricIdentifier,
) -> Result<Option<(&'static str, String)>, Trouble> {
    let Some(selector) = &metric.selector else {
        return Ok(None);
    };
    let selector = LabelSelector::from_object(selector).map_err(|why| why.to_string())?;
    Ok(Some((parameter, selector.to_string())))
}

/// A quantity in thousandths.
pub fn milli(text: &str) -> Option<i64> {
    let quantity: Quantity = text.parse().ok()?;
    Some(i64::try_from(quantity.milli_value()).unwrap_or(i64::MAX))
}

/// A duration as Go writes it, such as `1m30s`.
fn duration_ms(text: &str) -> Option<u64> {
    let (mut total, mut rest) = (0.0, text);
    while !rest.is_empty() {
        let end = rest.find(|c: char| c.is_ascii_alphabetic())?;
        let number: f64 = rest[..end].parse().ok()?;
        rest = &rest[end..];
        let units = [("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 3.6e6)];
        let (unit, ms) = units.into_iter().find(|(unit, _)| rest.starts_with(unit))?;
        rest = &rest[unit.len()..];
        total += number * ms;
    }
    Some(total as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read() {
        for (text, ms) in [
            ("10s", Some(10_000)),
            ("1m0.5s", Some(60_500)),
            ("250ms", Some(250)),
        ] {
            assert_eq!(duration_ms(text), ms, "{text}");
        }
        assert_eq!(duration_ms("10"), None);
        assert_eq!(duration_ms("ten s"), None);
    }
}
