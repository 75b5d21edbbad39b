//! DaemonSets: a pod on each node that should have one, updated node by node (upstream's `daemon`
//! controller).
//!
//! `node_pods` decides which nodes should run a pod, `summary` sorts and counts them, `manage`
//! creates and deletes pods, `rolling` updates them, and `revisions` maintains the history.
//! The default scheduler binds the pods: each one has an affinity to the name of its node.

mod manage;
mod node_pods;
mod revisions;
mod rolling;
mod summary;
mod template;

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use kontiki_apimachinery::label_selector;
use kontiki_base::resources::{CONTROLLER_REVISIONS, DAEMON_SETS, NODES, PODS};
use summary::{DaemonPods, Rules};

use crate::framework::claimed_pods::claim_pods;
use crate::framework::nodes::changes_eligibility;
use crate::framework::ownership::owner_keys;
use crate::framework::pods::burst;
use crate::framework::prelude::*;
use crate::workloads::history;
use crate::workloads::int_or_percent::IntOrPercent;

/// The maximum number of pods created or deleted in one reconcile (upstream's `BurstReplicas`).
const BURST: usize = 250;

pub struct DaemonSetController;

struct Reconciler<'a> {
    view: &'a View<'a>,
    set: &'a Stored<DaemonSet>,
    spec: &'a DaemonSetSpec,
    surge: IntOrPercent,
    unavailable: IntOrPercent,
    pods: &'a DaemonPods,
    plan: Plan,
    /// How many more pods this reconcile may create or delete.
    burst_left: usize,
}

impl Reconciler<'_> {
    fn write_status(&mut self, mut status: DaemonSetStatus) {
        let counts = &self.pods.counts;
        let some = |count: i32| (count > 0).then_some(count);
        status.observed_generation = self.set.metadata.generation;
        status.desired_number_scheduled = counts.desired;
        status.current_number_scheduled = counts.scheduled;
        status.number_misscheduled = counts.misscheduled;
        status.number_ready = counts.ready;
        status.updated_number_scheduled = some(counts.updated);
        status.number_available = some(counts.available);
        status.number_unavailable = some(counts.desired - counts.available);
        self.plan.set_status(&self.set.object, &status);
    }
}

impl Controller for DaemonSetController {
    fn name(&self) -> &'static str {
        "daemonset-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            DAEMON_SETS => own_key,
            PODS => owner_keys::<DaemonSet>,
            CONTROLLER_REVISIONS => owner_keys::<DaemonSet>,
            NODES if changes_eligibility => |view, _| view.keys(DAEMON_SETS),
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let Some(set) = view.get::<DaemonSet>(&key.namespace, &key.name)? else {
            return Ok(Plan::default());
        };
        let spec = &set.spec;
        let mut plan = Plan::default();
        if label_selector::is_empty(&spec.selector) {
            let message =
                "This daemon set is selecting all pods. A non-empty selector is required.";
            plan.warn(&set, "SelectingAll", message);
            return Ok(plan);
        }
        if set.metadata.deletion_timestamp.is_some() {
            return Ok(plan);
        }
        let stored = history::revisions(view, &set, &spec.selector, &mut plan)?;
        let mut status = set.status.clone().unwrap_or_default();
        let current =
            revisions::choose(view, &set, &stored, &mut status.collision_count, &mut plan)?;
        let rolling = spec
            .update_strategy
            .clone()
            .filter(|strategy| strategy.type_.as_deref() != Some("OnDelete"))
            .and_then(|strategy| strategy.rolling_update)
            .unwrap_or_default();
        let surge = IntOrPercent::parse(rolling.max_surge.as_ref(), IntOrPercent::Int(0))?;
        let unavailable =
            IntOrPercent::parse(rolling.max_unavailable.as_ref(), IntOrPercent::Int(1))?;
        let rules = Rules {
            scheduling_pod: Arc::new(template::scheduling_pod(&spec.template)),
            hash: current.hash.clone(),
            generation: template::generation(&set),
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
            // Percentages are rounded up, so any positive one is at least one pod.
            surges: surge.scaled(100, true) > 0,
        };
        let pods = claim_pods::<_, DaemonPods>(view, &set, &spec.selector, rules, &mut plan)?;
        if current.merge_duplicates(&pods, view.now_ms, &mut plan) {
            return Ok(plan);
        }
        let burst_left = burst(&set.object, BURST);
        let mut work =
            Reconciler { view, set: &set, spec, surge, unavailable, pods: &pods, plan, burst_left };
        if !work.manage() && work.is_rolling_update() {
            work.rolling_update_step();
        }
        work.truncate_history(&current.old);
        work.write_status(status);
        Ok(work.plan)
    }
}
