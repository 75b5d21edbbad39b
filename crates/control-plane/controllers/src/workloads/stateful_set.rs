//! StatefulSets: pods with stable names and their own claims, which are created, updated and
//! deleted in order (upstream's `statefulset` controller).
//!
//! `identity` maps pods to ordinals, `revisions` selects the template of each, `claims` manages
//! their storage, `summary` sorts and counts the pods, `steps` decides what is done next, and
//! `status` reports. The name of a pod is its identity: a replacement is only created after the old
//! pod is completely gone, so there is at most one pod for each identity.

mod claims;
mod identity;
mod revisions;
mod status;
mod steps;
mod summary;

use claims::ClaimRules;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec};
use kontiki_apimachinery::label_selector;
use kontiki_base::resources::{
    CONTROLLER_REVISIONS, PERSISTENT_VOLUME_CLAIMS, PODS, STATEFUL_SETS,
};
use revisions::Revision;
use summary::{Members, Rules};

use crate::framework::claimed_pods::claim_pods;
use crate::framework::ownership::owner_keys;
use crate::framework::pods::burst;
use crate::framework::prelude::*;
use crate::workloads::history;

/// The maximum number of pods created or deleted in one reconcile with the `Parallel` policy.
const BURST: usize = 500;

pub struct StatefulSetController;

struct Reconciler<'a> {
    view: &'a View<'a>,
    set: Stored<StatefulSet>,
    spec: StatefulSetSpec,
    revisions: Vec<Stored<ControllerRevision>>,
    /// The revision of the pods that are not updated yet.
    current: Revision,
    /// The revision of the current template.
    update: Revision,
    collisions: i32,
    pods: &'a Members,
    plan: Plan,
    /// How many more pods this reconcile may create or delete.
    burst_left: usize,
}

impl Reconciler<'_> {
    fn replicas(&self) -> i32 {
        self.spec.replicas.unwrap_or(1).max(0)
    }

    /// The first ordinal.
    fn start(&self) -> i32 {
        (self.spec.ordinals.as_ref()).and_then(|it| it.start).unwrap_or(0)
    }

    /// Whether the pod management policy is `OrderedReady`.
    fn ordered(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    fn is_rolling_update(&self) -> bool {
        let strategy = self.spec.update_strategy.as_ref();
        strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
    }
}

impl Controller for StatefulSetController {
    fn name(&self) -> &'static str {
        "statefulset-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            STATEFUL_SETS => own_key,
            PODS => owner_keys::<StatefulSet>,
            CONTROLLER_REVISIONS => owner_keys::<StatefulSet>,
            PERSISTENT_VOLUME_CLAIMS => claim_to_stateful_sets,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let Some(set) = view.get::<StatefulSet>(&key.namespace, &key.name)? else {
            return Ok(Plan::default());
        };
        let spec = set.spec.clone();
        if label_selector::is_empty(&spec.selector) {
            return Ok(Plan::default());
        }
        let mut plan = Plan::default();
        let revisions = history::revisions(view, &set, &spec.selector, &mut plan)?;
        let selected = revisions::choose(view, &set, &revisions, &mut plan)?;
        let rules = Rules {
            claims: ClaimRules::of(&set),
            update_revision: selected.update.name.clone(),
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
        };
        let pods = claim_pods::<_, Members>(view, &set, &spec.selector, rules, &mut plan)?;
        let burst_left = burst(&set.object, BURST);
        let mut work = Reconciler {
            view,
            set,
            spec,
            revisions,
            current: selected.current,
            update: selected.update,
            collisions: selected.collisions,
            pods: &pods,
            plan,
            burst_left,
        };
        let mut status = work.count();
        if work.set.metadata.deletion_timestamp.is_none() {
            work.step(&mut status)?;
        }
        work.complete_update(&mut status);
        work.truncate_history();
        let object = work.set.object.clone();
        work.plan.set_status(&object, &status);
        Ok(work.plan)
    }
}

/// Maps a claim to the StatefulSets that use it: a missing claim has to be recreated, and a deleted
/// one may have blocked a pod.
fn claim_to_stateful_sets(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let Some((rest, _)) = identity::parse(&object.key.name) else {
        return Vec::new();
    };
    let sets = view.list_decodable::<StatefulSet>(Some(&object.key.namespace));
    let uses = |set: &&Stored<StatefulSet>| {
        set.spec.volume_claim_templates.iter().flatten().any(|template| {
            let name = template.metadata.name.as_deref().unwrap_or_default();
            let prefix = rest.strip_suffix(set.name());
            prefix.and_then(|prefix| prefix.strip_suffix('-')) == Some(name)
        })
    };
    sets.iter().filter(uses).map(|set| WorkKey::for_object(&set.object)).collect()
}
