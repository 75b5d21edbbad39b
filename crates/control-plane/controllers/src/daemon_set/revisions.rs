//! The history of a DaemonSet's template. A ControllerRevision and its pods are labelled with the same hash.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::template::HASH_LABEL;
use super::{RESOURCE, Work};
use crate::Error;
use crate::history::{self, Place};
use crate::plan::Plan;
use crate::view::{Found, View, ms_of};

/// How long a new revision leaves an older one of the same template alone. Upstream merges them when something else
/// happens to the set, and a client that made the new one counts on finding both.
const MERGE_AFTER_MS: u64 = 30_000;

/// The present revision's hash, and the other revisions.
pub struct Chosen {
    /// As pods carry it.
    pub hash: String,
    /// When its twins may go.
    merge_at_ms: u64,
    /// Of the same template, and one too many each.
    twins: Vec<Found<ControllerRevision>>,
    /// Of older templates, oldest first.
    pub old: Vec<Found<ControllerRevision>>,
}

fn hash_of(revision: &Found<ControllerRevision>) -> String {
    let labels = revision.metadata.labels.as_ref();
    let hash = labels.and_then(|labels| labels.get(HASH_LABEL));
    hash.cloned().unwrap_or_else(|| revision.name().to_owned())
}

/// Finds the revision of the present template, or makes it; it is the newest from then on.
pub fn choose(
    view: &View<'_>,
    set: &Found<DaemonSet>,
    revisions: &[Found<ControllerRevision>],
    collision_count: &mut Option<i32>,
    plan: &mut Plan,
) -> Result<Chosen, Error> {
    let template = set.spec.clone().unwrap_or_default().template;
    let data = history::data_of(&template);
    let is_present = |it: &Found<ControllerRevision>| history::is_of(it, &data, RESOURCE);
    let (present, old): (Vec<_>, Vec<_>) = revisions.iter().cloned().partition(is_present);
    let number = history::next_number(&old);
    if let Some((last, twins)) = present.split_last() {
        let (hash, twins) = (hash_of(last), twins.to_vec());
        plan.edit(&last.object, |value| {
            if last.revision < number {
                value["revision"] = json!(number);
            }
            value["metadata"]["labels"][HASH_LABEL] = json!(hash);
        });
        let created = last.metadata.creation_timestamp.as_ref();
        let merge_at_ms = created.map_or(0, |it| ms_of(it) + MERGE_AFTER_MS);
        return Ok(Chosen {
            hash,
            merge_at_ms,
            twins,
            old,
        });
    }
    let mut collisions = collision_count.unwrap_or(0);
    let hash = match history::place_for(view, set, &data, &mut collisions)? {
        Place::Same(found) => hash_of(&found),
        Place::Free { name, hash } => {
            let labels = template.metadata.and_then(|metadata| metadata.labels);
            let mut labels = labels.unwrap_or_default();
            labels.insert(HASH_LABEL.into(), hash.clone());
            plan.create(&history::revision_of(set, &name, number, data, labels));
            hash
        }
    };
    if collisions > 0 {
        *collision_count = Some(collisions);
    }
    Ok(Chosen {
        hash,
        merge_at_ms: 0,
        twins: Vec::new(),
        old,
    })
}

impl Chosen {
    /// Deletes the twins that no pod is of, once the present revision has been there for a while. Pods of the others get
    /// the hash that stays first, or they would look outdated and be replaced for nothing. Tells whether there were any.
    pub fn merge_twins(&self, pods: &[Found<Pod>], now_ms: u64, plan: &mut Plan) -> bool {
        let before = plan.writes.len();
        let mut orphaned = Vec::new();
        for twin in &self.twins {
            let hash = hash_of(twin);
            let is_of_twin = |pod: &&Found<Pod>| carried(pod) == Some(&hash) && hash != self.hash;
            let own: Vec<&Found<Pod>> = pods.iter().filter(is_of_twin).collect();
            if own.is_empty() {
                orphaned.push(twin);
            }
            for pod in own {
                plan.edit(&pod.object, |value| {
                    value["metadata"]["labels"][HASH_LABEL] = json!(self.hash);
                });
            }
        }
        let has_any = plan.writes.len() > before;
        if !orphaned.is_empty() && now_ms < self.merge_at_ms {
            plan.requeue_after_ms(self.merge_at_ms - now_ms);
            return has_any;
        }
        orphaned.iter().for_each(|twin| plan.delete(&twin.object));
        has_any
    }
}

/// The hash that a pod carries.
fn carried(pod: &Pod) -> Option<&String> {
    pod.metadata.labels.as_ref()?.get(HASH_LABEL)
}

impl Work<'_> {
    /// Deletes the oldest revisions that no pod is of, beyond `revisionHistoryLimit`.
    pub fn truncate_history(&mut self, old: &[Found<ControllerRevision>], pods: &[Found<Pod>]) {
        let limit = usize::try_from(self.spec.revision_history_limit.unwrap_or(10)).unwrap_or(0);
        let excess = old.len().saturating_sub(limit);
        let live: BTreeSet<&String> = pods.iter().filter_map(|pod| carried(pod)).collect();
        let dead = old.iter().filter(|it| !live.contains(&hash_of(it)));
        for revision in dead.take(excess) {
            self.plan.delete(&revision.object);
        }
    }
}
