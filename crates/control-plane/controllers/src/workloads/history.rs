//! The history of a workload's template as ControllerRevisions (upstream's `controller/history`).
//!
//! `kubectl rollout history` and `undo` read them: `data` is a strategic merge patch that restores
//! the template. StatefulSets and DaemonSets label and retain revisions differently, so those parts
//! are in their own modules.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use k8s_openapi::{Metadata, Resource};
use kontiki_base::resources::{CONTROLLER_REVISIONS, ResourceId};
use kontiki_queries::selector::selected;
use serde_json::{Value, json};

use crate::framework::ownership::{adopt, is_orphan};
use crate::framework::pods::controller_ref;
use crate::framework::prelude::*;
use crate::workloads::hash::template_hash;

/// The maximum length of the owner's name within a revision's name, which leaves room for the hash.
const PREFIX_CHARS: usize = 223;
/// How many names one reconcile tries after hash collisions.
const MAX_NAME_ATTEMPTS: i32 = 16;

/// The revisions of an owner, oldest first. Matching orphans are adopted.
pub fn revisions<O>(
    view: &View<'_>,
    owner: &Stored<O>,
    selector: &LabelSelector,
    plan: &mut Plan,
) -> Result<Vec<Stored<ControllerRevision>>, Error>
where
    O: Resource + Metadata<Ty = ObjectMeta>,
{
    let mut found = view.controlled::<ControllerRevision>(owner.as_owner())?;
    if owner.metadata().deletion_timestamp.is_none() {
        for object in selected(view.snapshot, CONTROLLER_REVISIONS, owner.namespace(), selector) {
            if !object.header.deleting && is_orphan(&object) {
                adopt(&object, &to_value(&controller_ref(owner)), plan);
                found.push(typed(object)?);
            }
        }
    }
    found.sort_by_cached_key(|it| {
        let created = created_ms(&it.metadata);
        (it.revision, created, it.name().to_owned())
    });
    Ok(found)
}

/// The patch that restores a template.
pub fn patch_for(template: &PodTemplateSpec) -> Value {
    let mut template = to_value(template);
    template["$patch"] = json!("replace");
    json!({"spec": {"template": template}})
}

/// The template that a revision restores.
pub fn template_of(revision: &ControllerRevision) -> Result<PodTemplateSpec, Error> {
    let mut template = revision.data.0.pointer("/spec/template").cloned().unwrap_or_default();
    if let Some(fields) = template.as_object_mut() {
        fields.remove("$patch");
    }
    kontiki_base::json::from_value(&template).map_err(|error| {
        let name = revision.metadata.name.as_deref().unwrap_or_default();
        Error::Undecodable(format!("template of revision {name}: {error}"))
    })
}

/// Whether a revision contains this template. `resource` is the owner's, and is used to apply
/// defaults to both sides: a template that was stored before a default existed must not be
/// considered as new, because that would start a rollout.
pub fn has_template(revision: &ControllerRevision, data: &Value, resource: &ResourceId) -> bool {
    let RawExtension(stored) = &revision.data;
    let template = |data: &Value| defaulted(&data["spec"]["template"], resource);
    stored == data || template(stored) == template(data)
}

/// A pod template with the defaults of the workload kind `resource` applied.
pub fn defaulted(template: &Value, resource: &ResourceId) -> Value {
    let mut object = json!({"metadata": {}, "spec": {"template": template}});
    if let Some(kind) = kontiki_kinds::by_resource(resource) {
        kind.canonicalize(&mut object);
        kind.default(&mut object);
        kind.complete(&mut object);
    }
    object["spec"]["template"].take()
}

pub fn next_number(revisions: &[Stored<ControllerRevision>]) -> i64 {
    revisions.last().and_then(|last| last.revision).unwrap_or(0) + 1
}

/// Returns an unused name and hash for a revision, or the existing revision with the same template.
/// Hash collisions are counted.
pub fn find_name<O>(
    view: &View<'_>,
    owner: &Stored<O>,
    data: &Value,
    collisions: &mut i32,
) -> Result<RevisionName, Error> {
    let prefix: String = owner.name().chars().take(PREFIX_CHARS).collect();
    for _ in 0..MAX_NAME_ATTEMPTS {
        let hash = template_hash(data, Some(*collisions));
        let name = format!("{prefix}-{hash}");
        let taken = view.get::<ControllerRevision>(owner.namespace(), &name)?;
        match taken {
            None => return Ok(RevisionName::Free { name, hash }),
            Some(it) if it.data.0 == *data => {
                return Ok(RevisionName::Same(it));
            }
            Some(_) => *collisions += 1,
        }
    }
    let name = owner.name();
    Err(Error::Invalid(format!("too many hash collisions for a revision of {name}")))
}

/// The result of looking for a revision's name.
pub enum RevisionName {
    /// An unused name, and the hash of the template and the collision count that it ends in.
    Free { name: String, hash: String },
    /// A revision with the same template already exists.
    Same(Stored<ControllerRevision>),
}

pub fn new_revision<O>(
    owner: &Stored<O>,
    name: &str,
    number: i64,
    data: Value,
    labels: BTreeMap<String, String>,
) -> ControllerRevision
where
    O: Resource + Metadata<Ty = ObjectMeta>,
{
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(owner.namespace().to_owned()),
            labels: Some(labels),
            annotations: owner.metadata().annotations.clone(),
            owner_references: Some(vec![controller_ref(owner)]),
            ..ObjectMeta::default()
        },
        data: RawExtension(data),
        revision: Some(number),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::STATEFUL_SETS;

    use super::*;

    #[test]
    fn revision_restores_and_matches_its_template() {
        let template: PodTemplateSpec = serde_json::from_value(json!({
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "image": "web:1"}]},
        }))
        .unwrap();
        let data = patch_for(&template);
        assert_eq!(data["spec"]["template"]["$patch"], "replace");
        let revision = ControllerRevision {
            data: RawExtension(data.clone()),
            ..ControllerRevision::default()
        };
        assert_eq!(template_of(&revision).unwrap(), template);
        assert!(has_template(&revision, &data, STATEFUL_SETS));
        let mut defaulted = data.clone();
        defaulted["spec"]["template"]["spec"]["restartPolicy"] = json!("Always");
        defaulted["spec"]["template"]["spec"]["hostNetwork"] = json!(false);
        assert!(has_template(&revision, &defaulted, STATEFUL_SETS));
        let mut other = data;
        other["spec"]["template"]["spec"]["containers"][0]["image"] = json!("web:2");
        assert!(!has_template(&revision, &other, STATEFUL_SETS));
    }
}
