//! The history of a DaemonSet's template. A ControllerRevision and its pods are labelled with the
//! same hash.

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use kontiki_base::resources::DAEMON_SETS;
use serde_json::json;

use super::summary::DaemonPods;
use super::template::HASH_LABEL;
use super::{BURST, Reconciler};
use crate::framework::prelude::*;
use crate::workloads::history;
use crate::workloads::history::RevisionName;

/// How long duplicates of the current revision are kept after its creation. Upstream only merges
/// them at the next change of the DaemonSet, and a client that created the duplicate expects to
/// find both.
const MERGE_AFTER_MS: u64 = 30_000;

/// The current revision's hash, and the other revisions.
pub struct Revisions {
    pub hash: String,
    /// When the duplicates may be deleted.
    merge_at_ms: u64,
    /// Other revisions of the current template.
    duplicates: Vec<Stored<ControllerRevision>>,
    /// Revisions of other templates, oldest first.
    pub old: Vec<Stored<ControllerRevision>>,
}

fn hash_of(revision: &Stored<ControllerRevision>) -> String {
    let labels = revision.metadata.labels.as_ref();
    let hash = labels.and_then(|labels| labels.get(HASH_LABEL));
    hash.cloned().unwrap_or_else(|| revision.name().to_owned())
}

/// Finds or creates the revision of the current template, and gives it the highest number.
pub fn choose(
    view: &View<'_>,
    set: &Stored<DaemonSet>,
    revisions: &[Stored<ControllerRevision>],
    collision_count: &mut Option<i32>,
    plan: &mut Plan,
) -> Result<Revisions, Error> {
    let template = set.spec.template.clone();
    let data = history::patch_for(&template);
    let is_current =
        |it: &Stored<ControllerRevision>| history::has_template(it, &data, DAEMON_SETS);
    let (current, old): (Vec<_>, Vec<_>) = revisions.iter().cloned().partition(is_current);
    let number = history::next_number(&old);
    if let Some((last, duplicates)) = current.split_last() {
        let hash = hash_of(last);
        let duplicates = duplicates.to_vec();
        plan.edit(&last.object, |value| {
            if last.revision.unwrap_or(0) < number {
                value["revision"] = json!(number);
            }
            value["metadata"]["labels"][HASH_LABEL] = json!(hash);
        });
        let created = last.metadata.creation_timestamp.as_ref();
        let merge_at_ms = created.map_or(0, |it| unix_ms(it) + MERGE_AFTER_MS);
        return Ok(Revisions { hash, merge_at_ms, duplicates, old });
    }
    let mut collisions = collision_count.unwrap_or(0);
    let hash = match history::find_name(view, set, &data, &mut collisions)? {
        RevisionName::Same(found) => hash_of(&found),
        RevisionName::Free { name, hash } => {
            let mut labels =
                template.metadata.and_then(|metadata| metadata.labels).unwrap_or_default();
            labels.insert(HASH_LABEL.into(), hash.clone());
            plan.create(&history::new_revision(set, &name, number, data, labels));
            hash
        }
    };
    if collisions > 0 {
        *collision_count = Some(collisions);
    }
    Ok(Revisions { hash, merge_at_ms: 0, duplicates: Vec::new(), old })
}

impl Revisions {
    /// Deletes duplicate revisions after a delay. Their pods are first relabeled with the current
    /// hash, or they would look outdated and be replaced needlessly. Returns whether any pod was
    /// relabeled.
    pub fn merge_duplicates(&self, pods: &DaemonPods, now_ms: u64, plan: &mut Plan) -> bool {
        let before = plan.writes.len();
        let mut unused_duplicates = Vec::new();
        for duplicate in &self.duplicates {
            let hash = hash_of(duplicate);
            if hash == self.hash || pods.hashes.count(&hash) == 0 {
                unused_duplicates.push(duplicate);
                continue;
            }
            for pod in pods.with_hash(&hash).take(BURST) {
                plan.edit(pod, |value| {
                    value["metadata"]["labels"][HASH_LABEL] = json!(self.hash);
                });
            }
        }
        let relabeled = plan.writes.len() > before;
        if !unused_duplicates.is_empty() && now_ms < self.merge_at_ms {
            plan.requeue_after_ms(self.merge_at_ms - now_ms);
            return relabeled;
        }
        unused_duplicates.iter().for_each(|duplicate| plan.delete(&duplicate.object));
        relabeled
    }
}

impl Reconciler<'_> {
    /// Deletes the oldest unused revisions beyond `revisionHistoryLimit`.
    pub fn truncate_history(&mut self, old: &[Stored<ControllerRevision>]) {
        let limit = usize::try_from(self.spec.revision_history_limit.unwrap_or(10)).unwrap_or(0);
        let excess = old.len().saturating_sub(limit);
        let unused = old.iter().filter(|it| self.pods.hashes.count(&hash_of(it)) == 0);
        for revision in unused.take(excess) {
            self.plan.delete(&revision.object);
        }
    }
}
