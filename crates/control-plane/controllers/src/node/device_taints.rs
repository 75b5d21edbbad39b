//! Evicts the pods that use a device with a `NoExecute` taint which their claim does not tolerate
//! (upstream's `devicetainteviction` controller), and reports in each DeviceTaintRule how many pods
//! it affects.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, ResourceClaim, ResourceSlice,
};
use kontiki_apimachinery::devices::taints::{NO_EXECUTE, selects, tolerated_seconds};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_base::resources::{DEVICE_TAINT_RULES, RESOURCE_CLAIMS, RESOURCE_SLICES};

use crate::framework::conditions::set_condition;
use crate::framework::pods::{condition, is_finished, mark_disrupted};
use crate::framework::prelude::*;

const NAME: &str = "device-taint-eviction-controller";
const CONDITION: &str = "EvictionInProgress";

/// Evicts pods. Its work keys are claims.
pub struct DeviceTaintEviction;

/// Writes the `EvictionInProgress` condition of DeviceTaintRules.
pub struct DeviceTaintRuleStatus;

impl Controller for DeviceTaintEviction {
    fn name(&self) -> &'static str {
        NAME
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            RESOURCE_CLAIMS => own_key,
            RESOURCE_SLICES => claims_of_tainted_slice,
            DEVICE_TAINT_RULES => claims_of_rule,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(claim) = view.get::<ResourceClaim>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        match eviction_ms(view, &claim) {
            None => {}
            Some(due_ms) if due_ms > view.now_ms => plan.requeue_after_ms(due_ms - view.now_ms),
            Some(_) => {
                for pod in consumers(view, &claim)? {
                    evict(view, &pod, &mut plan);
                }
            }
        }
        Ok(plan)
    }
}

fn results(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let devices =
        claim.status.as_ref().and_then(|status| status.allocation.as_ref()?.devices.as_ref());
    devices.map_or(&[], |devices| devices.results.or_empty())
}

fn id(result: &DeviceRequestAllocationResult) -> [&str; 3] {
    [&result.driver, &result.pool, &result.device].map(String::as_str)
}

fn claims_using(
    view: &View<'_>,
    is_wanted: impl Fn([&str; 3]) -> bool,
) -> Vec<Stored<ResourceClaim>> {
    let mut claims = view.list_decodable::<ResourceClaim>(None);
    claims.retain(|claim| results(claim).iter().any(|result| is_wanted(id(result))));
    claims
}

fn keys(claims: &[Stored<ResourceClaim>]) -> Vec<WorkKey> {
    claims.iter().map(|claim| WorkKey::for_object(&claim.object)).collect()
}

/// Maps a slice with a `NoExecute` taint to the claims that use its pool. Removing a taint needs no
/// reconcile, because the taints are read again at a claim's deadline.
fn claims_of_tainted_slice(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let Ok(slice) = object.typed::<ResourceSlice>() else {
        return Vec::new();
    };
    let spec = &slice.spec;
    let mut taints = spec.devices.or_empty().iter().flat_map(|device| device.taints.or_empty());
    if !taints.any(|taint| taint.effect == NO_EXECUTE) {
        return Vec::new();
    }
    keys(&claims_using(view, |[driver, pool, _]| driver == spec.driver && pool == spec.pool.name))
}

fn claims_of_rule(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    match object.typed::<DeviceTaintRule>() {
        Ok(rule) if rule.spec.taint.effect == NO_EXECUTE => {
            keys(&claims_using(view, |id| selects(&rule, id)))
        }
        _ => Vec::new(),
    }
}

/// When the pods of a claim have to be evicted, in Unix milliseconds. `None` if they may stay.
fn eviction_ms(view: &View<'_>, claim: &ResourceClaim) -> Option<u64> {
    if results(claim).is_empty() {
        return None;
    }
    let rules = view.list_decodable::<DeviceTaintRule>(None);
    let slices = view.list_decodable::<ResourceSlice>(None);
    let deadlines = results(claim).iter().filter_map(|result| {
        let of_rules = rules.iter().filter(|rule| selects(rule, id(result)));
        let taints =
            of_rules.map(|rule| &rule.spec.taint).chain(published_taints(&slices, id(result)));
        let evicting = taints.filter(|taint| taint.effect == NO_EXECUTE);
        evicting.filter_map(|taint| deadline_ms(taint, result)).min()
    });
    deadlines.min()
}

/// The taints that the driver has put on a device in the latest generation of its pool.
fn published_taints<'a>(
    slices: &'a [Stored<ResourceSlice>],
    [driver, pool, name]: [&str; 3],
) -> Vec<&'a DeviceTaint> {
    let specs = slices.iter().map(|slice| &slice.spec);
    let of_pool = specs.filter(|spec| spec.driver == driver && spec.pool.name == pool);
    let latest = of_pool.clone().map(|spec| spec.pool.generation).max();
    of_pool
        .filter(|spec| Some(spec.pool.generation) == latest)
        .flat_map(|spec| spec.devices.or_empty())
        .filter(|device| device.name == name)
        .flat_map(|device| device.taints.or_empty())
        .collect()
}

fn deadline_ms(taint: &DeviceTaint, result: &DeviceRequestAllocationResult) -> Option<u64> {
    let seconds = tolerated_seconds(taint, result.tolerations.or_empty())?;
    let added_ms = taint.time_added.as_ref().map_or(0, unix_ms);
    Some(added_ms.saturating_add(seconds.saturating_mul(1000)))
}

/// The pods that use a claim and are neither finished nor being deleted.
fn consumers(view: &View<'_>, claim: &Stored<ResourceClaim>) -> Result<Vec<Stored<Pod>>, Error> {
    let reserved = claim.status.iter().flat_map(|status| status.reserved_for.or_empty());
    let mut pods = Vec::new();
    for consumer in reserved.filter(|consumer| consumer.resource == "pods") {
        let pod = view.get::<Pod>(claim.namespace(), &consumer.name)?;
        pods.extend(pod.filter(|pod| {
            pod.uid() == consumer.uid && !pod.object.header.deleting && !is_finished(pod)
        }));
    }
    Ok(pods)
}

/// Sets the `DisruptionTarget` condition, and deletes the pod in the next reconcile.
fn evict(view: &View<'_>, pod: &Stored<Pod>, plan: &mut Plan) {
    if condition(pod, "DisruptionTarget").is_some_and(|target| target.status == "True") {
        plan.delete(&pod.object);
        plan.event(pod, "DeviceTaintManagerEviction", "Marking for deletion");
        return;
    }
    let message = "Device Taint manager: deleting due to NoExecute taint";
    mark_disrupted(view, pod, "DeletionByDeviceTaintManager", message, plan);
    // Requeue instead of watching pods, which would add work to every change of a pod.
    plan.requeue_after = Some(Duration::ZERO);
}

impl Controller for DeviceTaintRuleStatus {
    fn name(&self) -> &'static str {
        NAME
    }

    fn watches(&self) -> &'static [Watch] {
        watches![DEVICE_TAINT_RULES => own_key, RESOURCE_CLAIMS => |view, _| view.keys(DEVICE_TAINT_RULES)]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(rule) = view.get::<DeviceTaintRule>("", &key.name)? else {
            return Ok(plan);
        };
        let n_pods = affected_pods(view, &rule);
        let generation = rule.metadata.generation;
        let pods = if n_pods == 1 { "1 pod".to_owned() } else { format!("{n_pods} pods") };
        let (status, reason, message) = match (rule.spec.taint.effect.as_str(), n_pods) {
            (NO_EXECUTE, 0) => ("False", "Completed", "No pod is left to evict.".to_owned()),
            (NO_EXECUTE, _) => ("True", "PodsPendingEviction", format!("{pods} left to evict.")),
            _ => (
                "False",
                "NoEffect",
                format!("{pods} would be evicted if the effect was NoExecute."),
            ),
        };
        plan.edit_status(&rule.object, |value| {
            set_condition(view, value, CONDITION, status, reason, &message);
            let conditions = value["status"]["conditions"].as_array_mut().into_iter().flatten();
            for condition in conditions.filter(|condition| condition["type"] == CONDITION) {
                condition["observedGeneration"] = generation.into();
            }
        });
        Ok(plan)
    }
}

/// The number of pods that still hold a device which the rule would take from them with the effect
/// `NoExecute`.
fn affected_pods(view: &View<'_>, rule: &DeviceTaintRule) -> usize {
    let taint = DeviceTaint { effect: NO_EXECUTE.to_owned(), ..rule.spec.taint.clone() };
    let is_hit = |result: &DeviceRequestAllocationResult| {
        selects(rule, id(result)) && deadline_ms(&taint, result).is_some()
    };
    let claims = claims_using(view, |id| selects(rule, id));
    let hit = claims.iter().filter(|claim| results(claim).iter().any(is_hit));
    let reserved =
        hit.flat_map(|claim| &claim.status).flat_map(|status| status.reserved_for.or_empty());
    let uids: BTreeSet<&str> = reserved.map(|consumer| consumer.uid.as_str()).collect();
    uids.len()
}
