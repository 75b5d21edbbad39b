//! Recalculates the usage of each ResourceQuota: when it is created, after usage has decreased, and
//! periodically.
//!
//! Admission charges new objects in the transaction that creates them, so an older recount fails
//! with a conflict. A charge does not trigger a recount, which would cost more than the charge in a
//! large namespace.

mod pod_usage;

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, ResourceQuota, ResourceQuotaStatus, Service,
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use kontiki_apimachinery::pod::totals::{Amounts, parse_list};
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{
    EVENTS, PERSISTENT_VOLUME_CLAIMS, PODS, RESOURCE_CLAIMS, RESOURCE_QUOTAS, SERVICES,
};
use kontiki_policy::quota;
use kontiki_policy::quota::Subject;
use pod_usage::{PodUsage, add_times};

use crate::framework::pods::header_phase;
use crate::framework::prelude::*;
use crate::framework::summary::Group;

/// How often each quota is recounted (upstream's `--resource-quota-sync-period`). The recounts are
/// spread over the period.
const PERIOD: Duration = Duration::from_secs(300);
const TICK: Duration = Duration::from_secs(1);
/// After this time, all writes have been committed that were admitted before the quota existed.
const SETTLE_DELAY: Duration = Duration::from_secs(15);
const _: () = assert!(SETTLE_DELAY.as_secs() > kontiki_base::limits::PROPOSAL_TIMEOUT.as_secs());

pub struct ResourceQuotaController;

impl Controller for ResourceQuotaController {
    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![RESOURCE_QUOTAS => unless_settled, _ if may_free_quota => affected_quotas]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        if *key == WorkKey::singleton() {
            return recount_batch(view);
        }
        let mut plan = Plan::default();
        if let Some(quota) = view.get::<ResourceQuota>(&key.namespace, &key.name)?
            && recount(&mut plan, view, &quota)?
        {
            plan.requeue_after = Some(SETTLE_DELAY);
        }
        Ok(plan)
    }
}

/// Recounts a part of the quotas. The time determines which ones, so no state is needed.
fn recount_batch(view: &View<'_>) -> Result<Plan, Error> {
    let mut plan = Plan::default();
    let quotas = view.snapshot.count(RESOURCE_QUOTAS);
    let num_ticks = (PERIOD.as_secs() / TICK.as_secs()) as usize;
    let batch_size = quotas.div_ceil(num_ticks).max(1);
    let num_turns = quotas.div_ceil(batch_size).max(1);
    let interval = PERIOD / u32::try_from(num_turns).unwrap_or(1);
    let turn = u128::from(view.now_ms) / interval.as_millis().max(1) % num_turns as u128;
    // Below num_turns, hence a usize.
    let skipped = turn as usize * batch_size;
    let due = view.snapshot.list(RESOURCE_QUOTAS, None, None).skip(skipped);
    for object in due.take(batch_size) {
        let quota = crate::typed::<ResourceQuota>(object);
        let counted = quota.and_then(|quota| recount(&mut plan, view, &quota));
        // A quota that cannot be recounted keeps its status, and does not block the others.
        if let Err(error) = counted {
            (view.on_decode_error)(&error);
        }
    }
    plan.requeue_after = Some(interval);
    Ok(plan)
}

/// Updates `status.used`. Returns whether the hard limits are new.
fn recount(plan: &mut Plan, view: &View<'_>, quota: &Stored<ResourceQuota>) -> Result<bool, Error> {
    if quota.object.header.deleting {
        return Ok(false);
    }
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.clone());
    let status = ResourceQuotaStatus {
        used: Some(to_quantities(&count(view, quota)?)),
        hard: Some(hard.unwrap_or_default()),
    };
    let is_new = !is_settled(quota);
    if is_new || parse_list(status.used.as_ref()) != quota::used(quota) {
        plan.set_status(&quota.object, &status);
    }
    Ok(is_new)
}

/// Whether the status has the spec's hard limits, and a usage for each of them.
fn is_settled(quota: &ResourceQuota) -> bool {
    let desired = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
    let hard = quota::hard(quota);
    let used = quota::used(quota);
    let is_known = quota.status.as_ref().is_some_and(|it| it.hard.is_some());
    is_known && parse_list(desired) == hard && hard.keys().eq(used.keys())
}

/// Matches quotas that need a recount, including undecodable ones, so that the reconcile reports
/// the error.
fn unless_settled(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let settled = object.typed::<ResourceQuota>().is_ok_and(|it| is_settled(&it));
    if settled { Vec::new() } else { vec![WorkKey::for_object(object)] }
}

/// Whether an object may use less than it was charged for, although it still exists.
fn may_use_less(object: &Object) -> bool {
    match &object.key.resource {
        PODS => header_phase(object).is_terminal(),
        SERVICES | PERSISTENT_VOLUME_CLAIMS => true,
        _ => false,
    }
}

fn may_free_quota(previous: &Object, object: &Object) -> bool {
    may_use_less(object) || may_use_less(previous)
}

/// Maps an object to the quotas of its namespace if its change may have reduced their usage.
fn affected_quotas(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let resource = &object.key.resource;
    let namespace = &*object.key.namespace;
    // Events are skipped: admission does not charge them, and each expiry would cause a recount of
    // all pods.
    if namespace.is_empty() || resource == EVENTS || view.snapshot.count(RESOURCE_QUOTAS) == 0 {
        return Vec::new();
    }
    if !may_use_less(object) && !view.is_gone(object) {
        return Vec::new();
    }
    let quotas = view.snapshot.list(RESOURCE_QUOTAS, Some(namespace), None);
    quotas.map(|quota| WorkKey::for_object(&quota)).collect()
}

/// The namespace's current usage of each resource that the quota limits.
fn count(view: &View<'_>, quota: &Stored<ResourceQuota>) -> Result<Amounts, Error> {
    let hard = quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
    let names = || hard.into_iter().flatten().map(|(name, _)| name.as_str());
    let namespace = Some(quota.namespace());
    let mut used: Amounts = names().map(|name| (name.to_owned(), Quantity::default())).collect();
    let count = |used: &mut Amounts, subject: Subject<'_>, n_objects: usize| {
        if subject.is_in_scope(quota) {
            let mut usage = subject.usage(view.now_ms);
            usage.retain(|name, _| used.contains_key(name));
            add_times(used, &usage, n_objects);
        }
    };
    for resource in quota::counted_resources(names()) {
        match &resource {
            PODS => {
                let group = Group::selected_by(&quota.object, LabelSelector::everything());
                let pods = view.summary::<PodUsage>(group, quota.spec.clone());
                pods.check()?;
                pods.add_to(&mut used);
            }
            SERVICES => {
                for service in view.list::<Service>(namespace)? {
                    count(&mut used, Subject::Service(&service), 1);
                }
            }
            PERSISTENT_VOLUME_CLAIMS => {
                for claim in view.list::<PersistentVolumeClaim>(namespace)? {
                    count(&mut used, Subject::Claim(&claim), 1);
                }
            }
            RESOURCE_CLAIMS => {
                for claim in view.list::<ResourceClaim>(namespace)? {
                    count(&mut used, Subject::ResourceClaim(&claim), 1);
                }
            }
            other => {
                let n_objects = view.snapshot.list(other, namespace, None).count();
                count(&mut used, Subject::Other(other), n_objects);
            }
        }
    }
    Ok(used)
}

fn to_quantities(amounts: &Amounts) -> BTreeMap<String, ApiQuantity> {
    let to_quantities = amounts.iter();
    to_quantities.map(|(name, amount)| (name.clone(), ApiQuantity(amount.to_string()))).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::ResourceId;
    use kontiki_state::{Command, Header, Key, Op, Precondition, Proposal, State};

    use super::*;

    fn create(resource: &str, name: &str, fields: &[(&str, &str)]) -> Op {
        let fields = fields.iter().map(|(field, value)| ((*field).into(), (*value).into()));
        Op::Create {
            key: Key::new(ResourceId::new(resource), "default", name),
            header: Header { uid: name.into(), fields: fields.collect(), ..Header::default() },
            bytes: "{}".into(),
        }
    }

    #[test]
    fn recount_is_triggered_only_if_usage_may_decrease() {
        let mut state = State::new();
        let mut index = 0;
        let mut apply = |state: &mut State, ops: Vec<Op>| {
            index += 1;
            let proposals = vec![Proposal::batch(ops)];
            state.apply(index, 1, &Command::Batch { proposals });
        };
        let objects = [
            create(RESOURCE_QUOTAS, "q", &[]),
            create("pods", "runs", &[("status.phase", "Running")]),
            create("pods", "ended", &[("status.phase", "Failed")]),
            create("pods", "gone", &[("status.phase", "Running")]),
            create("services", "s", &[]),
            create("configmaps", "m", &[]),
        ];
        apply(&mut state, objects.to_vec());
        let gone = state.snapshot().find(PODS, "default", "gone").unwrap();
        let delete = Op::Delete { key: gone.key.clone(), pre: Precondition::NONE };
        apply(&mut state, vec![delete]);
        let snapshot = state.snapshot();
        let counts = |object: &Object| {
            crate::framework::testing::with_view(&snapshot, |view| affected_quotas(view, object))
                == [WorkKey::new("default", "q")]
        };
        let stored = |resource: &str, name: &str| {
            snapshot.find(&ResourceId::new(resource), "default", name).unwrap()
        };
        assert!(!counts(&stored("pods", "runs")));
        assert!(counts(&stored("pods", "ended")));
        assert!(counts(&gone));
        assert!(counts(&stored("services", "s")));
        assert!(!counts(&stored("configmaps", "m")));
        let key = Key::new(EVENTS, "default", "expired");
        assert!(!counts(&Object::new(key, 1, 1, Header::default(), "{}".into())));
    }
}
