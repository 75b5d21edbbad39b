//! Deployments: rolls out ReplicaSets in the same steps and with the same arithmetic as upstream's
//! deployment controller.
//!
//! `replica_sets` holds the sets that a reconcile works on, `rollout` the steps, `scale`
//! proportional scaling, `status` conditions and progress. All of a reconcile's writes come from
//! comparing the working copies with what is stored.

mod replica_sets;
mod rollout;
mod scale;
mod status;

use std::time::Duration;

use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStatus, ReplicaSet};
use kontiki_apimachinery::label_selector;
use kontiki_base::resources::{DEPLOYMENTS, PODS, REPLICA_SETS};
use kontiki_scheme::kind::Subresource;
use replica_sets::WorkingSet;
use serde_json::json;

use crate::framework::ownership::{claim, owner_keys, pod_to_deployments};
use crate::framework::pods::header_phase;
use crate::framework::prelude::*;
use crate::workloads::int_or_percent::IntOrPercent;

/// Which rollout a ReplicaSet belongs to; `kubectl rollout history` reads it.
const REVISION: &str = "deployment.kubernetes.io/revision";

pub struct DeploymentController;

struct Reconciler<'a> {
    view: &'a View<'a>,
    deployment: Stored<Deployment>,
    spec: DeploymentSpec,
    status: DeploymentStatus,
    revision: Option<String>,
    surge: IntOrPercent,
    unavailable: IntOrPercent,
    new: Option<WorkingSet>,
    old: Vec<WorkingSet>,
    plan: Plan,
}

impl Reconciler<'_> {
    fn replicas(&self) -> i32 {
        self.spec.replicas.unwrap_or(1)
    }

    fn recreate(&self) -> bool {
        self.spec.strategy.as_ref().and_then(|strategy| strategy.type_.as_deref())
            == Some("Recreate")
    }

    /// `maxSurge` and `maxUnavailable` in pods. They are never both 0.
    fn fenceposts(&self) -> (i32, i32) {
        let surge = self.surge.scaled(self.replicas(), true);
        let unavailable = self.unavailable.scaled(self.replicas(), false);
        if surge == 0 && unavailable == 0 { (0, 1) } else { (surge, unavailable) }
    }

    fn max_surge(&self) -> i32 {
        if self.recreate() { 0 } else { self.fenceposts().0 }
    }

    fn max_unavailable(&self) -> i32 {
        if self.recreate() || self.replicas() == 0 {
            return 0;
        }
        self.fenceposts().1.min(self.replicas())
    }

    fn sets(&self) -> impl Iterator<Item = &WorkingSet> {
        self.old.iter().chain(&self.new)
    }

    fn total_replicas(&self) -> i32 {
        self.sets().map(WorkingSet::replicas).sum()
    }

    fn total_available(&self) -> i32 {
        self.sets().map(WorkingSet::available).sum()
    }
}

impl Controller for DeploymentController {
    fn name(&self) -> &'static str {
        "deployment-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            DEPLOYMENTS => own_key,
            REPLICA_SETS => owner_keys::<Deployment>,
            PODS => if_pod_finished,
        ]
    }

    fn max_cooldown(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let Some(deployment) = view.get::<Deployment>(&key.namespace, &key.name)? else {
            return Ok(Plan::default());
        };
        let spec = deployment.spec.clone();
        let mut plan = Plan::default();
        if label_selector::is_empty(&spec.selector) {
            let message =
                "This deployment is selecting all pods. A non-empty selector is required.";
            plan.warn(&deployment, "SelectingAll", message);
            return Ok(plan);
        }
        let claimed =
            claim::<Deployment, ReplicaSet>(view, &deployment, &spec.selector, &mut plan)?;
        let rolling = spec.strategy.as_ref().and_then(|strategy| strategy.rolling_update.clone());
        let rolling = rolling.unwrap_or_default();
        let quarter = IntOrPercent::Percent(25);
        let mut work = Reconciler {
            view,
            surge: IntOrPercent::parse(rolling.max_surge.as_ref(), quarter)?,
            unavailable: IntOrPercent::parse(rolling.max_unavailable.as_ref(), quarter)?,
            status: deployment.status.clone().unwrap_or_default(),
            revision: None,
            new: None,
            old: Vec::new(),
            spec,
            deployment,
            plan,
        };
        work.sort_sets(claimed.into_iter().map(WorkingSet::stored).collect());
        if work.deployment.metadata.deletion_timestamp.is_some() {
            work.sync_status_only();
        } else {
            work.check_paused();
            if work.spec.paused == Some(true) || work.is_scaling_event() {
                work.sync();
            } else if work.recreate() {
                work.roll_out_recreate()?;
            } else {
                work.roll_out_rolling();
            }
        }
        Ok(work.finish())
    }
}

/// Maps finished or deleted pods to their Deployment, because they can unblock a `Recreate`
/// rollout. All other changes of pods reach a Deployment through its ReplicaSets.
fn if_pod_finished(view: &View<'_>, object: &kontiki_state::Object) -> Vec<WorkKey> {
    if header_phase(object).is_terminal() || object.header.deleting {
        pod_to_deployments(view, object)
    } else {
        Vec::new()
    }
}

impl Reconciler<'_> {
    /// Turns the working copies into writes.
    fn finish(mut self) -> Plan {
        let sets: Vec<WorkingSet> = self.old.drain(..).chain(self.new.take()).collect();
        for set in sets {
            set.write(&self.deployment, &mut self.plan);
        }
        let stored_revision = annotation(&self.deployment.metadata, REVISION);
        let revision = self.revision.take().filter(|it| Some(it.as_str()) != stored_revision);
        if revision.is_none() && self.deployment.status.as_ref() == Some(&self.status) {
            return self.plan;
        }
        let status = to_value(&self.status);
        self.plan.change(&self.deployment.object, Some(Subresource::Status), |value| {
            value["status"] = status;
            if let Some(revision) = revision {
                value["metadata"]["annotations"][REVISION] = json!(revision);
            }
        });
        self.plan
    }
}
