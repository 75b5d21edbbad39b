//! HorizontalPodAutoscalers: scale workloads according to metrics (upstream's `podautoscaler`).
//!
//! ```text
//! target's scale ─▶ metrics ─▶ a proposal each, the highest wins ─▶ behaviour's windows and rates ─▶ scale, status
//! ```
//! Metrics are asked anew for each look (`question`). What upstream's controller remembers between two looks stands in
//! an annotation (`memory`), so that a new leader neither scales down too early nor forgets the rates.

mod behavior;
mod conditions;
mod memory;
mod metrics;
mod readings;
mod replicas;
mod target;

use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus,
    MetricStatus,
};

use self::behavior::Bounds;
use self::conditions::Conditions;
use self::memory::Memory;
use self::metrics::Look;
use self::target::Target;
use crate::plan::{Plan, to_value};
use crate::view::{Found, View, ms_of};
use crate::{Controller, Error, Question, Watch, WorkKey, itself};

/// Time between two looks (`--horizontal-pod-autoscaler-sync-period`).
const PERIOD_MS: u64 = 15_000;

/// The controller.
pub struct HorizontalPodAutoscalers;

impl Controller for HorizontalPodAutoscalers {
    fn name(&self) -> &'static str {
        "horizontal-pod-autoscaler"
    }

    fn watches(&self) -> &'static [Watch] {
        &[Watch {
            resource: "horizontalpodautoscalers.autoscaling",
            map: itself,
        }]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(hpa) = view.get::<HorizontalPodAutoscaler>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let Some(spec) = &hpa.spec else {
            return Ok(plan);
        };
        if hpa.metadata.deletion_timestamp.is_some() {
            return Ok(plan);
        }
        // New replicas get one period to show in the metrics.
        let scaled = hpa.status.as_ref();
        let scaled = scaled.and_then(|status| status.last_scale_time.as_ref());
        let next = scaled.map_or(0, ms_of) + PERIOD_MS;
        if next > view.now_ms {
            plan.requeue_after_ms(next - view.now_ms);
            return Ok(plan);
        }
        plan.requeue_after_ms(PERIOD_MS);
        let mut outcome = Outcome::of(&hpa, view);
        match target::of(view, hpa.namespace(), spec) {
            Ok(target) => {
                let message = "the HPA controller was able to get the target's current scale";
                outcome.able(true, "SucceededGetScale", message);
                outcome.current = target.wanted;
                match wish(view, &hpa, spec, &target, &mut outcome, &mut plan)? {
                    Wish::Asks(questions) => {
                        plan.asks = questions;
                        return Ok(plan);
                    }
                    Wish::Unknown => {}
                    Wish::Replicas(wanted, why) => {
                        rescale(&hpa, &target, wanted, &why, &mut outcome, &mut plan);
                    }
                }
            }
            Err(why) => {
                let message = format!(
                    "the HPA controller was unable to get the target's current scale: {why}"
                );
                outcome.able(false, "FailedGetScale", message);
                plan.warn(&hpa, "FailedGetScale", why);
            }
        }
        outcome.write(&hpa, &mut plan);
        if plan.writes.is_empty() {
            // Events tell what changed: a look that finds things as they were says nothing.
            plan.events.clear();
        }
        Ok(plan)
    }
}

/// How many replicas there should be.
enum Wish {
    /// These questions come first.
    Asks(Vec<Question>),
    /// The metrics don't tell; the conditions say why.
    Unknown,
    /// The proposed number, and the reason for it.
    Replicas(i32, String),
}

fn wish(
    view: &View<'_>,
    hpa: &Found<HorizontalPodAutoscaler>,
    spec: &HorizontalPodAutoscalerSpec,
    target: &Target,
    outcome: &mut Outcome,
    plan: &mut Plan,
) -> Result<Wish, Error> {
    let current = target.wanted;
    let (fewest, most) = (spec.min_replicas.unwrap_or(1), spec.max_replicas);
    outcome.memory.begin(current, view.now_ms);
    let metrics = std::mem::take(&mut outcome.metrics);
    if current == 0 && fewest != 0 {
        let message = "scaling is disabled since the replica count of the target is zero";
        let conditions = &mut outcome.conditions;
        conditions.set("ScalingActive", false, "ScalingDisabled", message);
        return Ok(Wish::Replicas(0, String::new()));
    }
    if current > most {
        let why = "Current number of replicas above Spec.MaxReplicas";
        return Ok(Wish::Replicas(most, why.into()));
    }
    if current < fewest {
        let why = "Current number of replicas below Spec.MinReplicas";
        return Ok(Wish::Replicas(fewest, why.into()));
    }
    let look = Look::new(view, hpa.namespace(), spec, target)?;
    let proposal = look.propose(&metrics);
    let questions = look.into_questions();
    if !questions.is_empty() {
        return Ok(Wish::Asks(questions));
    }
    outcome.metrics = proposal.statuses;
    let (is_active, reason, message) = proposal.active;
    let conditions = &mut outcome.conditions;
    conditions.set("ScalingActive", is_active, reason, message);
    for (reason, message) in proposal.warnings {
        plan.warn(hpa, reason, message);
    }
    let Some((proposed, metric)) = proposal.best else {
        return Ok(Wish::Unknown);
    };
    let why = if proposed > current {
        format!("{metric} above target")
    } else {
        "All metrics below target".to_owned()
    };
    let bounds = Bounds {
        current,
        fewest,
        most,
        now_ms: view.now_ms,
    };
    let behavior = spec.behavior.as_ref();
    let limited = behavior::limit(behavior, &mut outcome.memory, bounds, proposed);
    outcome.able(true, limited.able.0, limited.able.1);
    let (is_limited, reason, message) = limited.limited;
    let conditions = &mut outcome.conditions;
    conditions.set("ScalingLimited", is_limited, reason, message);
    Ok(Wish::Replicas(limited.replicas, why))
}

/// Updates the target's scale if it has changed, in one transaction with the autoscaler's status.
fn rescale(
    hpa: &Found<HorizontalPodAutoscaler>,
    target: &Target,
    wanted: i32,
    why: &str,
    outcome: &mut Outcome,
    plan: &mut Plan,
) {
    outcome.desired = wanted;
    if wanted == target.wanted {
        return;
    }
    match target.scaled_to(wanted) {
        Ok(object) => {
            plan.edit(&target.object, |value| *value = object);
            plan.atomic = true;
            outcome.has_scaled = true;
            let message =
                format!("the HPA controller was able to update the target scale to {wanted}");
            outcome.able(true, "SucceededRescale", message);
            if let Some(behavior) = hpa.spec.as_ref().and_then(|spec| spec.behavior.as_ref()) {
                let by = wanted - target.wanted;
                outcome
                    .memory
                    .scaled(by, behavior, outcome.conditions.now_ms());
            }
            let message = format!("New size: {wanted}; reason: {why}");
            plan.event(hpa, "SuccessfulRescale", message);
        }
        Err(error) => {
            outcome.desired = hpa.status.as_ref().map_or(0, |it| it.desired_replicas);
            let message =
                format!("the HPA controller was unable to update the target scale: {error}");
            outcome.able(false, "FailedUpdateScale", message);
            let message = format!("New size: {wanted}; reason: {why}; error: {error}");
            plan.warn(hpa, "FailedRescale", message);
        }
    }
}

/// What a look comes to, to be written into the object.
struct Outcome {
    conditions: Conditions,
    memory: Memory,
    current: i32,
    desired: i32,
    metrics: Vec<MetricStatus>,
    has_scaled: bool,
}

impl Outcome {
    fn of(hpa: &Found<HorizontalPodAutoscaler>, view: &View<'_>) -> Self {
        let status = hpa.status.clone().unwrap_or_default();
        Self {
            conditions: Conditions::new(status.conditions.unwrap_or_default(), view.now()),
            memory: Memory::of(hpa),
            current: status.current_replicas.unwrap_or(0),
            desired: status.desired_replicas,
            metrics: status.current_metrics.unwrap_or_default(),
            has_scaled: false,
        }
    }

    fn able(&mut self, is: bool, reason: &str, message: impl Into<String>) {
        self.conditions.set("AbleToScale", is, reason, message);
    }

    fn write(self, hpa: &Found<HorizontalPodAutoscaler>, plan: &mut Plan) {
        let before = hpa
            .status
            .as_ref()
            .and_then(|it| it.last_scale_time.clone());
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
            self.memory.write(value);
        });
    }
}
