//! The current and the updated revision of a StatefulSet, and which old ones are kept.

use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kontiki_base::resources::STATEFUL_SETS;
use serde_json::json;

use super::Reconciler;
use crate::framework::prelude::*;
use crate::workloads::history;
use crate::workloads::history::RevisionName;

/// Label of a revision with its hash.
const HASH_LABEL: &str = "controller.kubernetes.io/hash";

/// A ControllerRevision's name and its template.
#[derive(Debug, Clone)]
pub struct Revision {
    pub name: String,
    pub template: PodTemplateSpec,
}

/// The two revisions of a StatefulSet.
pub struct Revisions {
    /// The revision of the pods that are not updated yet.
    pub current: Revision,
    /// The revision of the current template.
    pub update: Revision,
    /// `status.collisionCount`.
    pub collisions: i32,
}

/// Finds or creates the revision of the current template, and looks up `status.currentRevision`.
pub fn choose(
    view: &View<'_>,
    set: &Stored<StatefulSet>,
    revisions: &[Stored<ControllerRevision>],
    plan: &mut Plan,
) -> Result<Revisions, Error> {
    let status = set.status.clone().unwrap_or_default();
    let mut collisions = status.collision_count.unwrap_or(0);
    let spec = &set.spec;
    let data = history::patch_for(&spec.template);
    let same = |it: &Stored<ControllerRevision>| history::has_template(it, &data, STATEFUL_SETS);
    let number = history::next_number(revisions);
    let name = match revisions.iter().rposition(same) {
        Some(idx) => {
            let found = &revisions[idx];
            if idx + 1 < revisions.len() {
                // After a rollback, the old revision gets the highest number.
                plan.edit(&found.object, |value| value["revision"] = json!(number));
            }
            found.name().to_owned()
        }
        None => match history::find_name(view, set, &data, &mut collisions)? {
            RevisionName::Same(found) => found.name().to_owned(),
            RevisionName::Free { name, hash } => {
                let template = spec.template.metadata.as_ref();
                let mut labels = template.and_then(|it| it.labels.clone()).unwrap_or_default();
                labels.insert(HASH_LABEL.into(), hash);
                plan.create(&history::new_revision(set, &name, number, data, labels));
                name
            }
        },
    };
    let update = Revision { name, template: spec.template.clone() };
    let current = status.current_revision.as_deref().unwrap_or_default();
    let current = match revisions.iter().find(|it| it.name() == current) {
        Some(found) if found.name() != update.name => {
            Revision { name: found.name().to_owned(), template: history::template_of(found)? }
        }
        _ => update.clone(),
    };
    Ok(Revisions { current, update, collisions })
}

impl Reconciler<'_> {
    /// Deletes the oldest unused revisions beyond `revisionHistoryLimit`.
    pub fn truncate_history(&mut self) {
        let Ok(limit) = usize::try_from(self.spec.revision_history_limit.unwrap_or(10)) else {
            return; // negative: all are kept
        };
        let is_live = |name: &str| {
            name == self.current.name
                || name == self.update.name
                || self.pods.revisions.count(name) > 0
        };
        let past: Vec<_> = self.revisions.iter().filter(|it| !is_live(it.name())).collect();
        let excess = past.len().saturating_sub(limit);
        for revision in past.into_iter().take(excess) {
            self.plan.delete(&revision.object);
        }
    }
}
