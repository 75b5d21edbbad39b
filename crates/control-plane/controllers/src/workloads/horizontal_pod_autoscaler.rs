//! HorizontalPodAutoscalers: scale workloads according to metrics (upstream's `podautoscaler`).
//!
//! ```text
//! target's scale ─▶ metrics ─▶ one proposal each, the highest wins ─▶ behavior's windows and rates ─▶ scale, status
//! ```
//! Metrics are requested once per sync period. The state that upstream's controller keeps in memory
//! is stored in an annotation (`history`), so that a new leader neither scales down too early nor
//! forgets the rate limits.

mod behavior;
mod client;
mod conditions;
mod history;
mod metrics;
mod replicas;
mod target;

use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus,
    MetricStatus,
};
use kontiki_base::resources::HORIZONTAL_POD_AUTOSCALERS;

use self::behavior::Bounds;
use self::conditions::Conditions;
use self::history::History;
use self::metrics::Evaluator;
use self::target::Target;
use crate::ApiRequest;
use crate::framework::prelude::*;

/// `--horizontal-pod-autoscaler-sync-period`.
const PERIOD_MS: u64 = 15_000;

pub struct HorizontalPodAutoscalers;

impl Controller for HorizontalPodAutoscalers {
    fn name(&self) -> &'static str {
        "horizontal-pod-autoscaler"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![HORIZONTAL_POD_AUTOSCALERS => own_key]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(hpa) = view.get::<HorizontalPodAutoscaler>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let spec = &hpa.spec;
        if hpa.metadata.deletion_timestamp.is_some() {
            return Ok(plan);
        }
        // New replicas get one period to show in the metrics, unless the spec changes.
        let scaled = hpa.status.as_ref().and_then(|status| status.last_scale_time.as_ref());
        let next = scaled.map_or(0, unix_ms) + PERIOD_MS;
        let has_spec_changed = || History::load(&hpa).is_ok_and(|it| it.has_spec_changed(spec));
        if next > view.now_ms && !has_spec_changed() {
            plan.requeue_after_ms(next - view.now_ms);
            return Ok(plan);
        }
        plan.requeue_after_ms(PERIOD_MS);
        let mut outcome = Outcome::new(&hpa, view);
        match target::resolve(view, hpa.namespace(), spec) {
            Ok(target) => {
                let message = "the HPA controller was able to get the target's current scale";
                outcome.able_to_scale(true, "SucceededGetScale", message);
                outcome.current = target.replicas;
                match recommend(view, &hpa, spec, &target, &mut outcome, &mut plan)? {
                    Recommendation::NeedsMetrics(requests) => {
                        plan.requests = requests;
                        return Ok(plan);
                    }
                    Recommendation::Unknown => {}
                    Recommendation::Replicas(replicas, cause) => {
                        rescale(&hpa, &target, replicas, &cause, &mut outcome, &mut plan);
                    }
                }
            }
            Err(cause) => {
                let message = format!(
                    "the HPA controller was unable to get the target's current scale: {cause}"
                );
                outcome.able_to_scale(false, "FailedGetScale", message);
                plan.warn(&hpa, "FailedGetScale", cause);
            }
        }
        outcome.write(&hpa, &mut plan);
        if plan.writes.is_empty() {
            // Events report changes, so a reconcile that changes nothing records none.
            plan.events.clear();
        }
        Ok(plan)
    }
}

/// The number of replicas that the target should have.
enum Recommendation {
    /// These metrics requests must be answered first.
    NeedsMetrics(Vec<ApiRequest>),
    /// The metrics give no result. The conditions report the cause.
    Unknown,
    /// The proposed number, and the reason for it.
    Replicas(i32, String),
}

fn recommend(
    view: &View<'_>,
    hpa: &Stored<HorizontalPodAutoscaler>,
    spec: &HorizontalPodAutoscalerSpec,
    target: &Target,
    outcome: &mut Outcome,
    plan: &mut Plan,
) -> Result<Recommendation, Error> {
    let current = target.replicas;
    let min = spec.min_replicas.unwrap_or(1);
    let max = spec.max_replicas;
    outcome.history.begin(current, view.now_ms);
    let metrics = std::mem::take(&mut outcome.metrics);
    if current == 0 && min != 0 {
        let message = "scaling is disabled since the replica count of the target is zero";
        outcome.conditions.set("ScalingActive", false, "ScalingDisabled", message);
        return Ok(Recommendation::Replicas(0, String::new()));
    }
    if current > max {
        let cause = "Current number of replicas above Spec.MaxReplicas";
        return Ok(Recommendation::Replicas(max, cause.into()));
    }
    if current < min {
        let cause = "Current number of replicas below Spec.MinReplicas";
        return Ok(Recommendation::Replicas(min, cause.into()));
    }
    let evaluator = Evaluator::new(view, hpa.namespace(), spec, target)?;
    let proposal = evaluator.propose(&metrics);
    let requests = evaluator.into_requests();
    if !requests.is_empty() {
        return Ok(Recommendation::NeedsMetrics(requests));
    }
    outcome.metrics = proposal.statuses;
    let (is_active, reason, message) = proposal.active;
    let conditions = &mut outcome.conditions;
    conditions.set("ScalingActive", is_active, reason, message);
    for (reason, message) in proposal.warnings {
        plan.warn(hpa, reason, message);
    }
    let Some((proposed, metric)) = proposal.best else {
        return Ok(Recommendation::Unknown);
    };
    let cause = if proposed > current {
        format!("{metric} above target")
    } else {
        "All metrics below target".to_owned()
    };
    let bounds = Bounds { current, min, max, now_ms: view.now_ms };
    let behavior = spec.behavior.as_ref();
    let limited = behavior::limit(behavior, &mut outcome.history, bounds, proposed);
    outcome.able_to_scale(true, limited.able_to_scale.0, limited.able_to_scale.1);
    let (is_limited, reason, message) = limited.limited;
    outcome.conditions.set("ScalingLimited", is_limited, reason, message);
    Ok(Recommendation::Replicas(limited.replicas, cause))
}

/// Updates the target's scale if it has changed, in one transaction with the autoscaler's status.
fn rescale(
    hpa: &Stored<HorizontalPodAutoscaler>,
    target: &Target,
    replicas: i32,
    cause: &str,
    outcome: &mut Outcome,
    plan: &mut Plan,
) {
    outcome.desired = replicas;
    if replicas == target.replicas {
        return;
    }
    match target.scaled_to(replicas) {
        Ok(object) => {
            plan.edit(&target.object, |value| *value = object);
            plan.atomic = true;
            outcome.has_scaled = true;
            outcome.history.record_spec(&hpa.spec);
            let message =
                format!("the HPA controller was able to update the target scale to {replicas}");
            outcome.able_to_scale(true, "SucceededRescale", message);
            if let Some(behavior) = &hpa.spec.behavior {
                let change = replicas - target.replicas;
                outcome.history.scaled(change, behavior, outcome.conditions.now_ms());
            }
            let message = format!("New size: {replicas}; reason: {cause}");
            plan.event(hpa, "SuccessfulRescale", message);
        }
        Err(error) => {
            outcome.desired = hpa.status.as_ref().map_or(0, |it| it.desired_replicas);
            let message =
                format!("the HPA controller was unable to update the target scale: {error}");
            outcome.able_to_scale(false, "FailedUpdateScale", message);
            let message = format!("New size: {replicas}; reason: {cause}; error: {error}");
            plan.warn(hpa, "FailedRescale", message);
        }
    }
}

/// The status and the history that a reconcile writes to the autoscaler.
struct Outcome {
    conditions: Conditions,
    history: History,
    current: i32,
    desired: i32,
    metrics: Vec<MetricStatus>,
    has_scaled: bool,
}

impl Outcome {
    fn new(hpa: &Stored<HorizontalPodAutoscaler>, view: &View<'_>) -> Self {
        let status = hpa.status.clone().unwrap_or_default();
        Self {
            conditions: Conditions::new(status.conditions.unwrap_or_default(), view.now()),
            // Anybody can edit the annotation. A corrupt one is reported and replaced, so that it
            // does not stop scaling.
            history: History::load(hpa).inspect_err(view.on_decode_error).unwrap_or_default(),
            current: status.current_replicas.unwrap_or(0),
            desired: status.desired_replicas,
            metrics: status.current_metrics.unwrap_or_default(),
            has_scaled: false,
        }
    }

    fn able_to_scale(&mut self, status: bool, reason: &str, message: impl Into<String>) {
        self.conditions.set("AbleToScale", status, reason, message);
    }

    fn write(self, hpa: &Stored<HorizontalPodAutoscaler>, plan: &mut Plan) {
        let before = hpa.status.as_ref().and_then(|it| it.last_scale_time.clone());
        let status = HorizontalPodAutoscalerStatus {
            last_scale_time: if self.has_scaled {
                Some(self.conditions.now.clone())
            } else {
                before
            },
            conditions: Some(self.conditions.list),
            current_metrics: (!self.metrics.is_empty()).then_some(self.metrics),
            current_replicas: (self.current != 0).then_some(self.current),
            desired_replicas: self.desired,
            observed_generation: None,
        };
        plan.edit_status(&hpa.object, |value| {
            value["status"] = to_value(&status);
            self.history.write(value);
        });
    }
}
