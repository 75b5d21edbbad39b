//! PodDisruptionBudgets: computes how many of a budget's pods are healthy, how many have to be, and
//! so how many evictions are allowed now (upstream `pkg/controller/disruption`).
//!
//! The Eviction API decrements `disruptionsAllowed` and adds the pod to `disruptedPods`, in one
//! transaction with the pod's deletion. This controller then recomputes the status.

mod expected;
mod stale;
mod summary;

use std::collections::BTreeMap;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::resources::{POD_DISRUPTION_BUDGETS, PODS};
use kontiki_kinds::cluster::pod_disruption_budget::{set_condition, update_condition};
use serde_json::json;

pub use self::stale::StaleTargets;
use self::summary::BudgetPods;
use crate::framework::indexes::Selects;
use crate::framework::plan::EventRecord;
use crate::framework::prelude::*;
use crate::framework::summary::Group;

/// How long an evicted pod that has not been deleted yet counts as disrupted.
const DELETION_TIMEOUT_MS: u64 = 120_000;

pub struct DisruptionController;

impl Controller for DisruptionController {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![POD_DISRUPTION_BUDGETS => own_key, PODS => budgets_of]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let budget = view.get::<PodDisruptionBudget>(&key.namespace, &key.name)?;
        let Some(budget) = budget.filter(|it| it.metadata.deletion_timestamp.is_none()) else {
            return Ok(plan);
        };
        // A missing selector selects nothing, and an empty one selects everything.
        let selector = budget.selector().unwrap_or_else(LabelSelector::nothing);
        let pods = view.summary::<BudgetPods>(Group::selected_by(&budget.object, selector), ());
        if let Err(error) = pods.check() {
            (view.on_decode_error)(&error);
            fail_safe(view, &budget, &error.to_string(), &mut plan);
            return Ok(plan);
        }
        if pods.by_name.is_empty() {
            plan.event(&budget, "NoPods", "No matching pods found");
        }
        match expected::count(view, &budget, &pods)? {
            Ok(expected) => update(view, &budget, &pods, &expected, &mut plan),
            Err(error) => {
                let message = format!("Failed to calculate the number of expected pods: {error}");
                plan.warn(&budget, "CalculateExpectedPodCountFailed", message);
                fail_safe(view, &budget, &error, &mut plan);
            }
        }
        Ok(plan)
    }
}

type Budget = Stored<PodDisruptionBudget>;

/// Maps a pod to the budgets that select it.
fn budgets_of(view: &View<'_>, pod: &Object) -> Vec<WorkKey> {
    view.selecting::<PodDisruptionBudget>(pod)
}

fn update(
    view: &View<'_>,
    budget: &Budget,
    pods: &BudgetPods,
    expected: &expected::Expected,
    plan: &mut Plan,
) {
    if expected.has_unmanaged {
        let message = format!(
            "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the \
             status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for \
             these pods please set \".spec.minAvailable\" field of the PDB to an integer value.",
            to_value(&budget.spec.as_ref().and_then(|it| it.selector.clone()))
        );
        plan.warn(budget, "UnmanagedPods", message);
    }
    let disrupted = disrupted(view, budget, pods, plan);
    let n_disrupted =
        disrupted.keys().filter(|name| pods.by_name[name.as_str()].is_healthy).count();
    let healthy = i32::try_from(pods.n_healthy - n_disrupted).unwrap_or(i32::MAX);
    let spare = (healthy - expected.desired_healthy).max(0);
    // A budget without pods allows no disruptions, because its first pods may appear before the
    // next reconcile.
    let allowed = if expected.pods > 0 { spare } else { 0 };
    let now = rfc3339(view.now_ms);
    plan.edit_status(&budget.object, |value| {
        let conditions = value["status"]["conditions"].take();
        value["status"] = json!({
            "currentHealthy": healthy,
            "desiredHealthy": expected.desired_healthy,
            "expectedPods": expected.pods,
            "disruptionsAllowed": allowed,
            "observedGeneration": budget.metadata.generation,
        });
        if !disrupted.is_empty() {
            value["status"]["disruptedPods"] = to_value(&disrupted);
        }
        if !conditions.is_null() {
            value["status"]["conditions"] = conditions;
        }
        update_condition(value, &now);
    });
}

/// The pods that are being evicted, and when to check again whether they have been deleted.
fn disrupted(
    view: &View<'_>,
    budget: &Budget,
    pods: &BudgetPods,
    plan: &mut Plan,
) -> BTreeMap<String, Time> {
    let mut pending = BTreeMap::new();
    let recorded = budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref());
    for (pod_name, since) in recorded.into_iter().flatten() {
        let pod = pods.by_name.get(pod_name.as_str());
        let Some(pod) = pod.filter(|pod| !pod.object.header.deleting) else {
            continue;
        };
        let until_ms = unix_ms(since) + DELETION_TIMEOUT_MS;
        if until_ms < view.now_ms {
            let namespace = budget.namespace();
            let name = budget.name();
            let message =
                format!("Pod was expected by PDB {namespace}/{name} to be deleted but it wasn't");
            plan.events.push(EventRecord::new(&pod.object, true, "NotDeleted", message));
        } else {
            plan.requeue_after_ms(until_ms - view.now_ms + 1);
            pending.insert(pod_name.clone(), since.clone());
        }
    }
    pending
}

/// Allows no disruptions if the budget cannot be evaluated.
fn fail_safe(view: &View<'_>, budget: &Budget, error: &str, plan: &mut Plan) {
    let now = rfc3339(view.now_ms);
    plan.edit_status(&budget.object, |value| {
        if !value["status"].is_object() {
            value["status"] = json!({"currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0});
        }
        value["status"]["disruptionsAllowed"] = json!(0);
        set_condition(value, "False", "SyncFailed", error, &now);
    });
}
