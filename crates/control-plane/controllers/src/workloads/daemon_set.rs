//! DaemonSets: a pod on each node that should have one, updated node by node (upstream's `daemon`
//! controller).
//!
//! `node_pods` decides which nodes should run a pod and which have one, `manage` creates and
//! deletes pods, `rolling` updates them, `revisions` maintains the history, and `status` counts.
//! The default scheduler binds the pods: each one has an affinity to the name of its node.

mod manage;
mod node_pods;
mod revisions;
mod rolling;
mod status;
mod template;

use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_apimachinery::label_selector;
use kontiki_base::resources::{CONTROLLER_REVISIONS, DAEMON_SETS, NODES, PODS};
use node_pods::{Fit, NodePods};

use crate::framework::nodes::changes_eligibility;
use crate::framework::ownership::{claim, owner_keys};
use crate::framework::pods::burst;
use crate::framework::prelude::*;
use crate::workloads::history;
use crate::workloads::int_or_percent::IntOrPercent;

/// The maximum number of pods created or deleted in one reconcile (upstream's `BurstReplicas`).
const BURST: usize = 250;

pub struct DaemonSetController;

struct Reconciler<'a> {
    view: &'a View<'a>,
    set: Stored<DaemonSet>,
    spec: DaemonSetSpec,
    surge: IntOrPercent,
    unavailable: IntOrPercent,
    status: DaemonSetStatus,
    /// The hash of the current template, as in the pods' label.
    hash: String,
    /// `deprecated.daemonset.template.generation`.
    generation: Option<String>,
    /// Sorted by name.
    nodes: Vec<(Stored<Node>, Fit)>,
    pods: NodePods,
    plan: Plan,
    /// How many more pods this reconcile may create or delete.
    burst_left: usize,
}

impl Reconciler<'_> {
    /// The eligibility of a node, or `None` if there is no such node.
    fn fit_of(&self, name: &str) -> Option<Fit> {
        let found = self.nodes.binary_search_by(|(node, _)| node.name().cmp(name));
        found.ok().map(|idx| self.nodes[idx].1)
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
        let spec = set.spec.clone();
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
        let claimed = claim::<_, Pod>(view, &set, &spec.selector, &mut plan)?;
        if current.merge_duplicates(&claimed, view.now_ms, &mut plan) {
            return Ok(plan);
        }
        let mut pods = NodePods::new(&claimed);
        let (nodes, undecodable) = view.list_with_undecodable::<Node>(None);
        // Pods on an undecodable node are left alone, because it is unknown whether the node should
        // run one.
        for node in undecodable {
            pods.0.remove(&*node.key.name);
        }
        let desired = template::scheduling_pod(&spec.template);
        let nodes = nodes.into_iter().map(|node| {
            let fit = node_pods::fit(&desired, &node);
            (node, fit)
        });
        let burst_left = burst(&set.object, BURST);
        let rolling = spec
            .update_strategy
            .clone()
            .filter(|strategy| strategy.type_.as_deref() != Some("OnDelete"))
            .and_then(|strategy| strategy.rolling_update)
            .unwrap_or_default();
        let mut work = Reconciler {
            view,
            surge: IntOrPercent::parse(rolling.max_surge.as_ref(), IntOrPercent::Int(0))?,
            unavailable: IntOrPercent::parse(
                rolling.max_unavailable.as_ref(),
                IntOrPercent::Int(1),
            )?,
            generation: template::generation(&set),
            set,
            spec,
            status,
            hash: current.hash,
            nodes: nodes.collect(),
            pods,
            plan,
            burst_left,
        };
        if !work.manage() && work.is_rolling_update() {
            work.rolling_update_step();
        }
        work.truncate_history(&current.old, &claimed);
        work.write_status();
        Ok(work.plan)
    }
}
