//! Requests to the metrics APIs, and parsing of their responses (upstream's
//! `podautoscaler/metrics`).

use std::cell::RefCell;

use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, MetricIdentifier};
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_apimachinery::{duration, time};
use kontiki_base::resources::API_SERVICES;
use serde_json::Value;

use super::PERIOD_MS;
use super::replicas::{Sample, Samples};
use crate::ApiRequest;
use crate::framework::view::View;

const CUSTOM: &str = "custom.metrics.k8s.io";

/// Why a metric is not available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetricError {
    /// The request has not been answered yet.
    Pending,
    Failed(String),
}

impl From<String> for MetricError {
    fn from(cause: String) -> Self {
        Self::Failed(cause)
    }
}

impl MetricError {
    /// Prefixes the message with `context`.
    pub fn context(self, context: impl std::fmt::Display) -> Self {
        match self {
            Self::Pending => Self::Pending,
            Self::Failed(cause) => Self::Failed(format!("{context}: {cause}")),
        }
    }
}

/// Reads the responses of the current sync period, and collects the requests that have none.
pub struct MetricsClient<'a> {
    view: &'a View<'a>,
    namespace: &'a str,
    pub requests: RefCell<Vec<ApiRequest>>,
}

impl<'a> MetricsClient<'a> {
    pub fn new(view: &'a View<'a>, namespace: &'a str) -> Self {
        Self { view, namespace, requests: RefCell::default() }
    }

    /// The selected pods' usage of a resource, in the named container or, if the name is empty, in
    /// all.
    pub fn resource(
        &self,
        resource: &str,
        container: &str,
        selector: &str,
    ) -> Result<Samples, MetricError> {
        let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods", self.namespace);
        let query = vec![("labelSelector", selector.to_owned())];
        let items = self.items("resource", path, query);
        let items = items
            .map_err(|it| it.context(format!("unable to get metrics for resource {resource}")))?;
        let read = |pod: &Value| {
            let containers = pod["containers"].as_array()?.iter();
            let selected: Vec<&Value> =
                containers.filter(|it| container.is_empty() || it["name"] == container).collect();
            if selected.is_empty() {
                return None;
            }
            let used = selected.iter().map(|it| milli(it["usage"][resource].as_str()?));
            let value = used.sum::<Option<i64>>()?;
            let window = pod["window"].as_str().and_then(|text| duration::parse(text).ok());
            Some((
                pod["metadata"]["name"].as_str()?.to_owned(),
                sample(value, pod, window.map_or(0, |window| window.as_millis() as u64)),
            ))
        };
        Ok(items.iter().filter_map(read).collect())
    }

    /// A metric of each of the selected pods.
    pub fn pods(&self, metric: &MetricIdentifier, selector: &str) -> Result<Samples, MetricError> {
        let path =
            format!("{}/namespaces/{}/pods/*/{}", self.custom(), self.namespace, metric.name);
        let mut query = vec![("labelSelector", selector.to_owned())];
        query.extend(selector_param("metricLabelSelector", metric)?);
        let items = self.items("custom", path, query);
        let items =
            items.map_err(|it| it.context(format!("unable to get metric {}", metric.name)))?;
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
        object: &CrossVersionObjectReference,
    ) -> Result<i64, MetricError> {
        let add_context = |it: MetricError| match it {
            MetricError::Pending => it,
            MetricError::Failed(cause) => MetricError::Failed(format!(
                "unable to get metric {}: {cause} on {} {}/{}",
                metric.name, object.kind, self.namespace, object.name
            )),
        };
        let version = object.api_version.as_deref().unwrap_or("v1");
        let path = if object.kind == "Namespace" && !version.contains('/') {
            format!("{}/namespaces/{}/metrics/{}", self.custom(), object.name, metric.name)
        } else {
            let kind = self.view.kinds.by_gvk(version, &object.kind);
            let unknown =
                || format!("no matches for kind {:?} in version {version:?}", object.kind);
            let kind = kind.ok_or_else(|| add_context(unknown().into()))?;
            let context = if kind.namespaced() {
                format!("/namespaces/{}", self.namespace)
            } else {
                String::new()
            };
            let resource = kind.resource();
            let name = &object.name;
            format!("{}{context}/{resource}/{name}/{}", self.custom(), metric.name)
        };
        let query = selector_param("metricLabelSelector", metric)?.into_iter().collect();
        let items = self.items("custom", path, query).map_err(add_context)?;
        let value = items.first().and_then(|item| milli(item["value"].as_str()?));
        value.ok_or_else(|| add_context("the metric has no value".to_owned().into()))
    }

    /// The sum of the values of an external metric.
    pub fn external(&self, metric: &MetricIdentifier) -> Result<i64, MetricError> {
        let namespace = self.namespace;
        let name = &metric.name;
        let path = format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{name}");
        let selector = selector_param("labelSelector", metric)?;
        let selector_text = selector.as_ref().map_or("", |(_, text)| text.as_str()).to_owned();
        let items = self.items("external", path, selector.into_iter().collect());
        let items = items.map_err(|it| {
            it.context(format!("unable to get external metric {namespace}/{name}/{selector_text}"))
        })?;
        let values = items.iter().filter_map(|item| milli(item["value"].as_str()?));
        Ok(values.fold(0, i64::saturating_add))
    }

    /// The path of the custom metrics API, in whichever of its two versions is registered.
    fn custom(&self) -> String {
        let served = |version: &&str| {
            let name = format!("{version}.{CUSTOM}");
            self.view.snapshot.find(API_SERVICES, "", &name).is_some()
        };
        let version = ["v1beta2", "v1beta1"].into_iter().find(served);
        format!("/apis/{CUSTOM}/{}", version.unwrap_or("v1beta2"))
    }

    fn items(
        &self,
        api: &str,
        path: String,
        query: Vec<(&'static str, String)>,
    ) -> Result<Vec<Value>, MetricError> {
        let request = ApiRequest { path, query, body: None };
        let response = self.view.responses.get(&request);
        let Some(response) = response.filter(|it| it.at_ms + PERIOD_MS > self.view.now_ms) else {
            self.requests.borrow_mut().push(request);
            return Err(MetricError::Pending);
        };
        let list = response.body.as_ref().map_err(|cause| {
            MetricError::Failed(format!("unable to fetch metrics from {api} metrics API: {cause}"))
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
        at_ms: item["timestamp"].as_str().and_then(time::parse).unwrap_or(0),
        window_ms,
    }
}

fn selector_param(
    parameter: &'static str,
    metric: &MetricIdentifier,
) -> Result<Option<(&'static str, String)>, MetricError> {
    let Some(selector) = &metric.selector else {
        return Ok(None);
    };
    let selector = LabelSelector::from_object(selector).map_err(|cause| cause.to_string())?;
    Ok(Some((parameter, selector.to_string())))
}

/// A quantity in thousandths.
pub fn milli(text: &str) -> Option<i64> {
    let quantity: Quantity = text.parse().ok()?;
    Some(i64::try_from(quantity.milli_value()).unwrap_or(i64::MAX))
}
