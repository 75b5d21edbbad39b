//! A local volume can have several copies, and a `Choice` records which copy is the current one.
//! These controllers send each choice to the nodes, and read the choices back from the nodes after
//! the cluster is restored from a backup. `kontiki_volume_copies` describes the protocol.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_apimachinery::volumes::{LOCAL_PATH, local_source};
use kontiki_base::resources::{NODES, PERSISTENT_VOLUMES};
use kontiki_volume_copies::{
    CHECKED_EPOCH, CHOICE, Choice, LIST_CHOICES, Location, RECORD_CHOICE, awaits_check, claim_of,
    epoch, is_checked,
};
use serde_json::json;

use super::directories::is_connected;
use crate::framework::nodes::changes_reachability;
use crate::framework::prelude::*;
use crate::storage::csi::{Call, Driver};

/// After a restore, local volumes cannot be mounted until the nodes have reported their choices.
/// The wait lasts at least this long, so that nodes can connect even if the restored state does not
/// list them as ready. An agent pauses for up to ten seconds between its attempts to connect.
const MIN_WAIT_MS: u64 = 15_000;
/// The maximum time for which volumes wait for a connected node that does not report its choices.
const MAX_WAIT_MS: u64 = 120_000;
const POLL_MS: u64 = 1_000;
/// The `google.rpc.Code` with which agents of earlier releases refuse these calls.
const INVALID_ARGUMENT: u64 = 3;

/// Sends a volume's choice to the nodes that have a copy. After a restore, also marks the volume as
/// checked once the nodes have reported their choices. Pods can then mount the volume again.
pub struct VolumeCopies;

impl Controller for VolumeCopies {
    fn name(&self) -> &'static str {
        "volume-copies"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            PERSISTENT_VOLUMES => own_key,
            NODES if changes_reachability => volumes_with_a_copy_on,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(volume) = view.get::<PersistentVolume>("", &key.name)? else {
            return Ok(plan);
        };
        if awaits_check(&volume, volume.object.created, view.snapshot.revision()) {
            if have_nodes_reported(view) {
                mark_checked(view, &volume.object, &mut plan);
            } else {
                plan.requeue_after_ms(POLL_MS);
            }
        }
        let Some(choice) = choice_of(&volume) else {
            return Ok(plan);
        };
        for node in choice.copies().map(|it| &it.node).collect::<BTreeSet<_>>() {
            if view.get::<Node>("", node)?.is_some_and(|node| has_connected_agent(&node)) {
                let cache_key = format!("{}/{node}", volume.uid());
                let request = json!(choice);
                // The result is ignored, because a failed call is retried automatically.
                let driver = Driver::new(view, LOCAL_PATH);
                driver.call(&mut plan, node, RECORD_CHOICE, &cache_key, &request);
            }
        }
        Ok(plan)
    }
}

/// Asks each node for its choices once after a restore, and adds them to the volumes.
pub struct VolumeCopyReports;

impl Controller for VolumeCopyReports {
    fn name(&self) -> &'static str {
        "volume-copy-reports"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NODES if changes_reachability => own_key]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if epoch(view.snapshot.revision()) == 0 {
            return Ok(plan);
        }
        let Some(node) = view.get::<Node>("", &key.name)?.filter(|it| has_to_report(view, it))
        else {
            return Ok(plan);
        };
        let mut volumes = view.list_decodable::<PersistentVolume>(None);
        volumes.retain(|volume| local_source(volume).is_some());
        if volumes.is_empty() {
            return Ok(plan);
        }
        let driver = Driver::new(view, LOCAL_PATH);
        let response = driver.call(&mut plan, node.name(), LIST_CHOICES, node.uid(), &json!({}));
        let choices: Vec<Choice> = match response {
            // A simulated (hollow) node responds without a list of choices.
            Call::Done(body) => {
                kontiki_base::json::from_value(&body["choices"]).unwrap_or_default()
            }
            Call::Unknown | Call::Failed { code: Some(INVALID_ARGUMENT), .. } => Vec::new(),
            Call::Pending | Call::Failed { .. } => return Ok(plan),
        };
        for volume in &volumes {
            add_reported_choice(volume, node.name(), &choices, &mut plan);
        }
        // The node only counts as having reported once its choices are stored.
        if plan.writes.is_empty() {
            mark_checked(view, &node.object, &mut plan);
        }
        plan.requeue_after_ms(POLL_MS);
        Ok(plan)
    }
}

fn add_reported_choice(
    volume: &Stored<PersistentVolume>,
    node: &str,
    choices: &[Choice],
    plan: &mut Plan,
) {
    let claim = claim_of(volume);
    let location = Location::of(volume);
    let Some(reported) = choices.iter().find(|choice| {
        Some(&choice.claim) == claim.as_ref()
            && choice.copies().any(|copy| copy.node == node)
            && choice.copies().any(|copy| Some(copy) == location.as_ref())
    }) else {
        return;
    };
    let stored = choice_of(volume);
    let merged = stored.clone().unwrap_or_else(|| reported.clone()).merge(reported.clone());
    if stored.as_ref() != Some(&merged) {
        plan.edit(&volume.object, |value| {
            value["metadata"]["annotations"][CHOICE] = json!(merged.to_json());
        });
    }
}

/// The choice in a volume's annotation. An invalid annotation counts as no choice. The agent
/// reports the error when it refuses to mount the volume.
fn choice_of(volume: &PersistentVolume) -> Option<Choice> {
    Choice::of(volume).ok().flatten()
}

fn volumes_with_a_copy_on(view: &View<'_>, node: &Object) -> Vec<WorkKey> {
    let has_copy = |choice: Choice| choice.copies().any(|copy| *copy.node == *node.key.name);
    (view.list_decodable::<PersistentVolume>(None).iter())
        .filter(|volume| choice_of(volume).is_some_and(has_copy))
        .map(|volume| WorkKey::for_object(&volume.object))
        .collect()
}

fn has_connected_agent(node: &Node) -> bool {
    is_connected(node) && !runs_stock_kubelet(node)
}

fn has_to_report(view: &View<'_>, node: &Node) -> bool {
    has_connected_agent(node) && !is_checked(&node.metadata, view.snapshot.revision())
}

fn have_nodes_reported(view: &View<'_>) -> bool {
    match view.now_ms.saturating_sub(view.leader_since_ms) {
        ..MIN_WAIT_MS => false,
        MAX_WAIT_MS.. => true,
        _ => !view.list_decodable::<Node>(None).iter().any(|node| has_to_report(view, node)),
    }
}

fn mark_checked(view: &View<'_>, object: &Object, plan: &mut Plan) {
    let epoch = epoch(view.snapshot.revision()).to_string();
    plan.edit(object, |value| value["metadata"]["annotations"][CHECKED_EPOCH] = json!(epoch));
}
