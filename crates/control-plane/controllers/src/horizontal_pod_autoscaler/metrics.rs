//! Computes the number of replicas that each metric proposes. The largest one wins.

use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricSource, ContainerResourceMetricStatus, ExternalMetricSource,
    ExternalMetricStatus, HPAScalingRules, HorizontalPodAutoscalerSpec, MetricSpec, MetricStatus,
    MetricTarget, MetricValueStatus, ObjectMetricSource, ObjectMetricStatus, PodsMetricSource,
    PodsMetricStatus, ResourceMetricSource, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Written;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::selector::LabelSelector;

use super::readings::{Readings, Trouble, milli};
use super::replicas::{self, Aim, Samples, Usage};
use super::target::{self, Target};
use crate::view::{Found, View};
use crate::{Error, Question};

/// `--horizontal-pod-autoscaler-tolerance`.
const TOLERANCE: f64 = 0.1;

/// How far use may be off its aim before anything is done.
#[derive(Debug, Clone, Copy)]
pub struct Tolerance {
    up: f64,
    down: f64,
}

impl Tolerance {
    fn of(spec: &HorizontalPodAutoscalerSpec) -> Self {
        let number = |rules: Option<&HPAScalingRules>| {
            let text = rules.and_then(|rules| rules.tolerance.as_ref());
            let quantity = text.and_then(|text| text.0.parse::<Quantity>().ok());
            quantity.map_or(TOLERANCE, Quantity::approximate)
        };
        let behavior = spec.behavior.as_ref();
        Self {
            up: number(behavior.and_then(|it| it.scale_up.as_ref())),
            down: number(behavior.and_then(|it| it.scale_down.as_ref())),
        }
    }

    /// Whether a ratio of use to aim is near enough to one.
    pub fn covers(self, ratio: f64) -> bool {
        (1.0 - self.down..=1.0 + self.up).contains(&ratio)
    }
}

/// What all metrics come to.
#[derive(Default)]
pub struct Proposal {
    /// The highest number and its metric; none when scaling would be a guess.
    pub best: Option<(i32, String)>,
    /// `status.currentMetrics`.
    pub statuses: Vec<MetricStatus>,
    /// Status, reason and message of `ScalingActive`.
    pub active: (bool, &'static str, String),
    /// Events: reason and message.
    pub warnings: Vec<(&'static str, String)>,
}

/// One metric's proposal.
struct One {
    replicas: i32,
    name: String,
    status: MetricStatus,
}

/// Why a metric proposes nothing: the condition's reason, its message, and the error around that.
struct Failed(&'static str, Trouble, String);

/// One look at the metrics of a target.
pub struct Look<'a> {
    view: &'a View<'a>,
    spec: &'a HorizontalPodAutoscalerSpec,
    target: &'a Target,
    pods: Vec<Found<Pod>>,
    tolerance: Tolerance,
    readings: Readings<'a>,
    /// Why the target's selector is of no use.
    unselectable: Option<(&'static str, String, String)>,
}

impl<'a> Look<'a> {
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
            tolerance: Tolerance::of(spec),
            readings: Readings::new(view, namespace),
            unselectable: None,
        };
        look.unselectable = match LabelSelector::parse(&target.selector) {
            _ if target.selector.is_empty() => {
                let message = "the HPA target's scale is missing a selector";
                Some((
                    "SelectorRequired",
                    "selector is required".into(),
                    message.into(),
                ))
            }
            Err(why) => {
                let message = format!(
                    "couldn't convert selector into a corresponding internal selector object: {why}"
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

    /// Questions that must be answered before the proposal counts.
    pub fn into_questions(self) -> Vec<Question> {
        self.readings.questions.into_inner()
    }

    /// The proposal of all metrics; `before` is what the status said of them.
    pub fn propose(&self, before: &[MetricStatus]) -> Proposal {
        let mut all = Proposal::default();
        if let Some((event, why, message)) = &self.unselectable {
            let reason = match *event {
                "AmbiguousSelector" => "AmbiguousSelector",
                _ => "InvalidSelector",
            };
            all.active = (false, reason, message.clone());
            all.warnings = vec![
                (*event, why.clone()),
                ("FailedComputeMetricsReplicas", why.clone()),
            ];
            all.statuses = before.to_vec();
            return all;
        }
        let specs = self.spec.metrics.as_deref().unwrap_or_default();
        let (mut n_failed, mut first) = (0, None);
        for spec in specs {
            match self.one(spec) {
                Ok(one) => {
                    if all
                        .best
                        .as_ref()
                        .is_none_or(|(best, _)| one.replicas > *best)
                    {
                        all.best = Some((one.replicas, one.name));
                    }
                    all.statuses.push(one.status);
                }
                Err(Failed(_, Trouble::Asked, _)) => {}
                Err(Failed(reason, Trouble::Told(why), around)) => {
                    n_failed += 1;
                    all.warnings.push((reason, why.clone()));
                    all.statuses.push(MetricStatus::default());
                    first.get_or_insert((reason, why, around));
                }
            }
        }
        let best = all.best.as_ref();
        all.active = match first {
            // With some metrics missing, fewer replicas would be a guess.
            Some((reason, why, around)) if best.is_none_or(|it| it.0 < self.target.wanted) => {
                all.best = None;
                let count = format!(
                    "invalid metrics ({n_failed} invalid out of {})",
                    specs.len()
                );
                let message = format!("{count}, first error is: {around}: {why}");
                all.warnings.push(("FailedComputeMetricsReplicas", message));
                let message = format!("the HPA was unable to compute the replica count: {why}");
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

    fn one(&self, spec: &MetricSpec) -> Result<One, Failed> {
        let mut status = MetricStatus {
            type_: spec.type_.clone(),
            ..MetricStatus::default()
        };
        let (replicas, name) = if let Some(source) = &spec.resource {
            self.of_resource(source, &mut status)?
        } else if let Some(source) = &spec.container_resource {
            self.of_container_resource(source, &mut status)?
        } else if let Some(source) = &spec.pods {
            self.of_pods(source, &mut status)?
        } else if let Some(source) = &spec.object {
            self.of_object(source, &mut status)?
        } else if let Some(source) = &spec.external {
            self.of_external(source, &mut status)?
        } else {
            let why = format!("unknown metric source type {:?}", spec.type_);
            return Err(Failed("InvalidMetricSourceType", why.into(), String::new()));
        };
        Ok(One {
            replicas,
            name,
            status,
        })
    }

    fn of_resource(
        &self,
        source: &ResourceMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let found = self.resource(&source.name, "", &source.target);
        let (replicas, name, current) = found.map_err(|why| {
            let around = format!("failed to get {} resource metric value", source.name);
            Failed("FailedGetResourceMetric", why, around)
        })?;
        status.resource = Some(ResourceMetricStatus {
            current,
            name: source.name.clone(),
        });
        Ok((replicas, name))
    }

    fn of_container_resource(
        &self,
        source: &ContainerResourceMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let found = self.resource(&source.name, &source.container, &source.target);
        let (replicas, name, current) = found.map_err(|why| {
            let around = format!("failed to get {} container metric value", source.container);
            Failed("FailedGetContainerResourceMetric", why, around)
        })?;
        status.container_resource = Some(ContainerResourceMetricStatus {
            container: source.container.clone(),
            current,
            name: source.name.clone(),
        });
        Ok((replicas, name))
    }

    fn of_pods(
        &self,
        source: &PodsMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let aim = thousandths(&source.target.average_value);
        let samples = self.readings.pods(&source.metric, &self.target.selector);
        let found = samples.and_then(|samples| self.plainly(samples, aim.unwrap_or(0), ""));
        let (replicas, usage) = found.map_err(|why| {
            let around = "failed to get pods metric value".to_owned();
            Failed("FailedGetPodsMetric", why, around)
        })?;
        status.pods = Some(PodsMetricStatus {
            current: averaging(usage.average),
            metric: source.metric.clone(),
        });
        Ok((replicas, format!("pods metric {}", source.metric.name)))
    }

    fn of_object(
        &self,
        source: &ObjectMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let described = &source.described_object;
        let value = self.readings.object(&source.metric, described);
        let found = value.and_then(|value| self.shared(value, &source.target, "object"));
        let (replicas, current) = found.map_err(|why| {
            let around = "failed to get object metric value".to_owned();
            Failed("FailedGetObjectMetric", why, around)
        })?;
        status.object = Some(ObjectMetricStatus {
            current,
            described_object: described.clone(),
            metric: source.metric.clone(),
        });
        let name = format!("{} metric {}", described.kind, source.metric.name);
        Ok((replicas, name))
    }

    fn of_external(
        &self,
        source: &ExternalMetricSource,
        status: &mut MetricStatus,
    ) -> Result<(i32, String), Failed> {
        let value = self.readings.external(&source.metric);
        let found = value.and_then(|value| self.shared(value, &source.target, "external"));
        let (replicas, current) = found.map_err(|why| {
            let around = format!("failed to get {} external metric value", source.metric.name);
            Failed("FailedGetExternalMetric", why, around)
        })?;
        status.external = Some(ExternalMetricStatus {
            current,
            metric: source.metric.clone(),
        });
        Ok((replicas, format!("external metric {}", source.metric.name)))
    }

    /// Number, name and present value of what pods use of a resource.
    fn resource(
        &self,
        resource: &str,
        container: &str,
        target: &MetricTarget,
    ) -> Result<(i32, String, MetricValueStatus), Trouble> {
        let samples = || {
            self.readings
                .resource(resource, container, &self.target.selector)
        };
        if let Some(aim) = thousandths(&target.average_value) {
            let found = samples().and_then(|samples| self.plainly(samples, aim, resource));
            let (replicas, usage) =
                found.map_err(|why| why.within(format!("failed to get {resource} usage")))?;
            return Ok((
                replicas,
                format!("{resource} resource"),
                averaging(usage.average),
            ));
        }
        let Some(percent) = target.average_utilization else {
            let why = "invalid resource metric source: neither an average utilization target nor an \
                       average value (usage) target was set";
            return Err(why.to_owned().into());
        };
        let aim = || {
            let requests = replicas::requests(&self.pods, resource, container)?;
            Ok(Aim::Utilization(percent, requests))
        };
        let found = samples().and_then(|samples| self.by_pods(samples, aim, resource));
        let (replicas, usage) =
            found.map_err(|why| why.within(format!("failed to get {resource} utilization")))?;
        let of = if container.is_empty() {
            ""
        } else {
            "container "
        };
        let name = format!("{resource} {of}resource utilization (percentage of request)");
        let current = MetricValueStatus {
            average_utilization: usage.utilization,
            ..averaging(usage.average)
        };
        Ok((replicas, name, current))
    }

    fn plainly(&self, samples: Samples, aim: i64, resource: &str) -> Result<(i32, Usage), Trouble> {
        self.by_pods(samples, || Ok(Aim::Average(aim)), resource)
    }

    fn by_pods(
        &self,
        samples: Samples,
        aim: impl FnOnce() -> Result<Aim, String>,
        resource: &str,
    ) -> Result<(i32, Usage), Trouble> {
        let (is_cpu, current) = (resource == "cpu", self.target.wanted);
        let (pods, now_ms) = (&self.pods, self.view.now_ms);
        let found = replicas::by_pods(pods, samples, aim, is_cpu, current, self.tolerance, now_ms);
        Ok(found?)
    }

    /// Number and present value by one value for all replicas.
    fn shared(
        &self,
        value: i64,
        target: &MetricTarget,
        source: &str,
    ) -> Result<(i32, MetricValueStatus), Trouble> {
        if let Some(aim) = thousandths(&target.average_value) {
            let running = self.target.running;
            let (replicas, share) = replicas::by_share(value, aim, running, self.tolerance);
            return Ok((replicas, averaging(share)));
        }
        let Some(aim) = thousandths(&target.value) else {
            return Err(Trouble::Told(format!(
                "invalid {source} metric source: neither a value target nor an average value target was set"
            )));
        };
        let (ratio, current) = (value as f64 / aim as f64, self.target.wanted);
        let replicas = replicas::by_value(&self.pods, ratio, current, self.tolerance)?;
        let current = MetricValueStatus {
            value: Some(written(value)),
            ..MetricValueStatus::default()
        };
        Ok((replicas, current))
    }
}

fn thousandths(quantity: &Option<Written>) -> Option<i64> {
    milli(&quantity.as_ref()?.0)
}

fn written(thousandths: i64) -> Written {
    Written(Quantity::milli(thousandths).to_string())
}

fn averaging(thousandths: i64) -> MetricValueStatus {
    MetricValueStatus {
        average_value: Some(written(thousandths)),
        ..MetricValueStatus::default()
    }
}
