//! Computes the number of replicas that each metric proposes. The largest one wins.

use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricSource, ContainerResourceMetricStatus, ExternalMetricSource,
    ExternalMetricStatus, HPAScalingRules, HorizontalPodAutoscalerSpec, MetricSpec, MetricStatus,
    MetricTarget, MetricValueStatus, ObjectMetricSource, ObjectMetricStatus, PodsMetricSource,
    PodsMetricStatus, ResourceMetricSource, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use kontiki_apimachinery::quantity::{Format, Quantity};
use kontiki_apimachinery::selector::LabelSelector;

use super::client::{MetricError, MetricsClient, milli};
use super::replicas::{self, Samples, Usage, UsageTarget};
use super::target::{self, Target};
use crate::ApiRequest;
use crate::framework::prelude::*;

/// `--horizontal-pod-autoscaler-tolerance`.
const TOLERANCE: f64 = 0.1;

/// How far usage may deviate from its target without causing a scale.
#[derive(Debug, Clone, Copy)]
pub struct Tolerance {
    up: f64,
    down: f64,
}

impl Tolerance {
    fn new(spec: &HorizontalPodAutoscalerSpec) -> Self {
        let number = |rules: Option<&HPAScalingRules>| {
            let text = rules.and_then(|rules| rules.tolerance.as_ref());
            let quantity = text.and_then(|text| text.0.parse::<Quantity>().ok());
            quantity.map_or(TOLERANCE, Quantity::to_f64)
        };
        let behavior = spec.behavior.as_ref();
        Self {
            up: number(behavior.and_then(|it| it.scale_up.as_ref())),
            down: number(behavior.and_then(|it| it.scale_down.as_ref())),
        }
    }

    /// Whether a ratio of usage to target is close enough to 1.
    pub fn covers(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// The combined result of all metrics.
#[derive(Default)]
pub struct Proposal {
    /// The highest replica count and the name of its metric. `None` if scaling would be unsafe.
    pub best: Option<(i32, String)>,
    /// `status.currentMetrics`.
    pub statuses: Vec<MetricStatus>,
    /// Status, reason and message of `ScalingActive`.
    pub active: (bool, &'static str, String),
    /// The reasons and messages of warning events.
    pub warnings: Vec<(&'static str, String)>,
}

/// One metric's proposal.
struct MetricProposal {
    replicas: i32,
    name: String,
    status: MetricStatus,
}

/// Why a metric gives no proposal: the condition's reason, the error, and the context to prefix it
/// with.
struct Failed(&'static str, MetricError, String);

/// Evaluates the metrics of a target for one reconcile.
pub struct Evaluator<'a> {
    view: &'a View<'a>,
    spec: &'a HorizontalPodAutoscalerSpec,
    target: &'a Target,
    pods: Vec<Stored<Pod>>,
    tolerance: Tolerance,
    client: MetricsClient<'a>,
    /// Set if the target's selector is unusable: the event's reason, the event's message, and the
    /// condition's message.
    selector_error: Option<(&'static str, String, String)>,
}

impl<'a> Evaluator<'a> {
    pub fn new(
        view: &'a View<'a>,
        namespace: &'a str,
        spec: &'a HorizontalPodAutoscalerSpec,
        target: &'a Target,
    ) -> Result<Self, Error> {
        let mut look = Self {
            view,
            spec,
            target,
            pods: Vec::new(),
            tolerance: Tolerance::new(spec),
            client: MetricsClient::new(view, namespace),
            selector_error: None,
        };
        look.selector_error = match LabelSelector::parse(&target.selector) {
            _ if target.selector.is_empty() => {
                let message = "the HPA target's scale is missing a selector";
                Some(("SelectorRequired", "selector is required".into(), message.into()))
            }
            Err(cause) => {
                let message = format!(
                    "couldn't convert selector into a corresponding internal selector object: {cause}"
                );
                Some(("InvalidSelector", message.clone(), message))
            }
            Ok(selector) => {
                look.pods = target::pods(view, namespace, &selector)?;
                let others = target::autoscalers_of(view, namespace, &look.pods);
                (others.len() > 1).then(|| {
                    let message = format!(
                        "pods by selector {} are controlled by multiple HPAs: [{}]",
                        target.selector,
                        others.join(" ")
                    );
                    ("AmbiguousSelector", message.clone(), message)
                })
            }
        };
        Ok(look)
    }

    /// The requests that must be answered before the proposal is valid.
    pub fn into_requests(self) -> Vec<ApiRequest> {
        self.client.requests.into_inner()
    }

    /// The combined proposal of all metrics. `before` is the previous `status.currentMetrics`.
    pub fn propose(&self, before: &[MetricStatus]) -> Proposal {
        let mut all = Proposal::default();
        if let Some((event, cause, message)) = &self.selector_error {
            let reason = match *event {
                "AmbiguousSelector" => "AmbiguousSelector",
                _ => "InvalidSelector",
            };
            all.active = (false, reason, message.clone());
            all.warnings =
                vec![(*event, cause.clone()), ("FailedComputeMetricsReplicas", cause.clone())];
            all.statuses = before.to_vec();
            return all;
        }
        let specs = self.spec.metrics.as_deref().unwrap_or_default();
        let mut num_failed = 0;
        let mut first = None;
        for spec in specs {
            match self.propose_one(spec) {
                Ok(propose_one) => {
                    if all.best.as_ref().is_none_or(|(best, _)| propose_one.replicas > *best) {
                        all.best = Some((propose_one.replicas, propose_one.name));
                    }
                    all.statuses.push(propose_one.status);
                }
                Err(Failed(_, MetricError::Pending, _)) => {}
                Err(Failed(reason, MetricError::Failed(cause), context)) => {
                    num_failed += 1;
                    all.warnings.push((reason, cause.clone()));
                    all.statuses.push(MetricStatus::default());
                    first.get_or_insert((reason, cause, context));
                }
            }
        }
        let best = all.best.as_ref();
        all.active = match first {
            // Scaling down is unsafe while some metrics are missing.
            Some((reason, cause, context)) if best.is_none_or(|it| it.0 < self.target.replicas) => {
                all.best = None;
                let count =
                    format!("invalid metrics ({num_failed} invalid out of {})", specs.len());
                let message = format!("{count}, first error is: {context}: {cause}");
                all.warnings.push(("FailedComputeMetricsReplicas", message));
                let message = format!("the HPA was unable to compute the replica count: {cause}");
                (false, reason, message)
            }
            _ => {
                let metric = best.map_or("", |(_, metric)| metric);
                let message = "the HPA was able to successfully calculate a replica count from";
                (true, "ValidMetricFound", format!("{message} {metric}"))
            }
        };
        all
    }

    fn propose_one(&self, spec: &MetricSpec) -> Result<MetricProposal, Failed> {
        let mut status = MetricStatus { type_: spec.type_.clone(), ..MetricStatus::default() };
        let (replicas, name) = if let Some(source) = &spec.resource {
            self.resource_metric(source, &mut status)?
        } else if let Some(source) = &spec.container_resource {
            self.container_metric(source, &mut status)?
        } else if let Some(source) = &spec.pods {
            self.pods_metric(source, &mut status)?
        } else if let Some(source) = &spec.object {
            self.object_metric(source, &mut status)?
        } else if let Some(source) = &spec.external {
            self.external_metric(source, &mut status)?
        } else {
            let cause = format!("unknown metric source type {:?}", spec.type_);
            return Err(Failed("InvalidMetricSourceType", cause.into(), String::new()));
        };
        Ok(MetricProposal { replicas, name, status })
    }

    fn resource_metric(
        &self,
        source: &ResourceMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let found = self.resource(&source.name, "", &source.target);
        let (replicas, name, current) = found.map_err(|cause| {
            let context = format!("failed to get {} resource metric value", source.name);
            Failed("FailedGetResourceMetric", cause, context)
        })?;
        status.resource = Some(ResourceMetricStatus { current, name: source.name.clone() });
        Ok((replicas, name))
    }

    fn container_metric(
        &self,
        source: &ContainerResourceMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let found = self.resource(&source.name, &source.container, &source.target);
        let (replicas, name, current) = found.map_err(|cause| {
            let context = format!("failed to get {} container metric value", source.container);
            Failed("FailedGetContainerResourceMetric", cause, context)
        })?;
        status.container_resource = Some(ContainerResourceMetricStatus {
            container: source.container.clone(),
            current,
            name: source.name.clone(),
        });
        Ok((replicas, name))
    }

    fn pods_metric(
        &self,
        source: &PodsMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let goal = thousandths(&source.target.average_value);
        let samples = self.client.pods(&source.metric, &self.target.selector);
        let found = samples.and_then(|samples| self.by_average(samples, goal.unwrap_or(0), ""));
        let (replicas, usage) = found.map_err(|cause| {
            let context = "failed to get pods metric value".to_owned();
            Failed("FailedGetPodsMetric", cause, context)
        })?;
        status.pods = Some(PodsMetricStatus {
            current: average_status(usage.average),
            metric: source.metric.clone(),
        });
        Ok((replicas, format!("pods metric {}", source.metric.name)))
    }

    fn object_metric(
        &self,
        source: &ObjectMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let described = &source.described_object;
        let value = self.client.object(&source.metric, described);
        let found = value.and_then(|value| self.by_shared_value(value, &source.target, "object"));
        let (replicas, current) = found.map_err(|cause| {
            let context = "failed to get object metric value".to_owned();
            Failed("FailedGetObjectMetric", cause, context)
        })?;
        status.object = Some(ObjectMetricStatus {
            current,
            described_object: described.clone(),
            metric: source.metric.clone(),
        });
        let name = format!("{} metric {}", described.kind, source.metric.name);
        Ok((replicas, name))
    }

    fn external_metric(
        &self,
        source: &ExternalMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let value = self.client.external(&source.metric);
        let found = value.and_then(|value| self.by_shared_value(value, &source.target, "external"));
        let (replicas, current) = found.map_err(|cause| {
            let context = format!("failed to get {} external metric value", source.metric.name);
            Failed("FailedGetExternalMetric", cause, context)
        })?;
        status.external = Some(ExternalMetricStatus { current, metric: source.metric.clone() });
        Ok((replicas, format!("external metric {}", source.metric.name)))
    }

    /// The replica count, the metric's name and its current value for a resource metric.
    fn resource(
        &self,
        resource: &str,
        container: &str,
        target: &MetricTarget,
    ) -> Result<(i32, String, MetricValueStatus), MetricError> {
        let samples = || self.client.resource(resource, container, &self.target.selector);
        if let Some(goal) = thousandths(&target.average_value) {
            let found = samples().and_then(|samples| self.by_average(samples, goal, resource));
            let (replicas, usage) =
                found.map_err(|cause| cause.context(format!("failed to get {resource} usage")))?;
            let current = resource_status(resource, usage.average);
            return Ok((replicas, format!("{resource} resource"), current));
        }
        let Some(percent) = target.average_utilization else {
            let cause = "invalid resource metric source: neither an average utilization target nor an \
                       average value (usage) target was set";
            return Err(cause.to_owned().into());
        };
        let goal = || {
            let requests = replicas::requests(&self.pods, resource, container)?;
            Ok(UsageTarget::Utilization(percent, requests))
        };
        let found = samples().and_then(|samples| self.by_pods(samples, goal, resource));
        let (replicas, usage) = found
            .map_err(|cause| cause.context(format!("failed to get {resource} utilization")))?;
        let scope = if container.is_empty() { "" } else { "container " };
        let name = format!("{resource} {scope}resource utilization (percentage of request)");
        let current = MetricValueStatus {
            average_utilization: usage.utilization,
            ..resource_status(resource, usage.average)
        };
        Ok((replicas, name, current))
    }

    fn by_average(
        &self,
        samples: Samples,
        goal: i64,
        resource: &str,
    ) -> Result<(i32, Usage), MetricError> {
        self.by_pods(samples, || Ok(UsageTarget::Average(goal)), resource)
    }

    fn by_pods(
        &self,
        samples: Samples,
        goal: impl FnOnce() -> Result<UsageTarget, String>,
        resource: &str,
    ) -> Result<(i32, Usage), MetricError> {
        let is_cpu = resource == "cpu";
        let current = self.target.replicas;
        let pods = &self.pods;
        let now_ms = self.view.now_ms;
        let found = replicas::by_pods(pods, samples, goal, is_cpu, current, self.tolerance, now_ms);
        Ok(found?)
    }

    /// The replica count and the current value for an object or external metric, which has one
    /// value for all replicas.
    fn by_shared_value(
        &self,
        value: i64,
        target: &MetricTarget,
        source: &str,
    ) -> Result<(i32, MetricValueStatus), MetricError> {
        if let Some(goal) = thousandths(&target.average_value) {
            let running = self.target.running;
            let (replicas, share) =
                replicas::by_average_value(value, goal, running, self.tolerance);
            return Ok((replicas, average_status(share)));
        }
        let Some(goal) = thousandths(&target.value) else {
            return Err(MetricError::Failed(format!(
                "invalid {source} metric source: neither a value target nor an average value target was set"
            )));
        };
        let ratio = value as f64 / goal as f64;
        let current = self.target.replicas;
        let replicas = replicas::by_value(&self.pods, ratio, current, self.tolerance)?;
        let current =
            MetricValueStatus { value: Some(to_quantity(value)), ..MetricValueStatus::default() };
        Ok((replicas, current))
    }
}

fn thousandths(quantity: &Option<ApiQuantity>) -> Option<i64> {
    milli(&quantity.as_ref()?.0)
}

fn to_quantity(thousandths: i64) -> ApiQuantity {
    ApiQuantity(Quantity::from_milli(thousandths).to_string())
}

/// Whole bytes of memory are reported with binary suffixes, as the metrics API reports them.
fn resource_status(resource: &str, thousandths: i64) -> MetricValueStatus {
    if resource != "memory" || thousandths % 1000 != 0 {
        return average_status(thousandths);
    }
    let bytes = Quantity::from_units(thousandths / 1000, Format::BinarySi);
    MetricValueStatus {
        average_value: Some(ApiQuantity(bytes.to_string())),
        ..MetricValueStatus::default()
    }
}

fn average_status(thousandths: i64) -> MetricValueStatus {
    MetricValueStatus {
        average_value: Some(to_quantity(thousandths)),
        ..MetricValueStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn average_without_running_replicas_is_the_whole_value() {
        let tolerance = Tolerance { up: TOLERANCE, down: TOLERANCE };
        assert_eq!(replicas::by_average_value(250, 100, 0, tolerance), (3, 250));
        assert_eq!(replicas::by_average_value(250, 100, 2, tolerance), (3, 125));
    }
}
