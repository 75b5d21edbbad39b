//! The ReplicaSets of a Deployment: which one is the new one, and their revisions, annotations and
//! sizes.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_base::resources::REPLICA_SETS;
use serde_json::{Value, json};

use super::{REVISION, Reconciler};
use crate::framework::pods::controller_ref;
use crate::framework::prelude::*;
use crate::workloads::hash::template_hash;
use crate::workloads::history::defaulted;

const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
const MAX: &str = "deployment.kubernetes.io/max-replicas";
const HASH_LABEL: &str = "pod-template-hash";
const NAME_CHARS: usize = 253;
/// The maximum length of the revision history annotation.
const HISTORY_BYTES: usize = 2000;

/// A working copy of a ReplicaSet. `write` plans the changes that were made to it.
pub struct WorkingSet {
    stored: Option<Stored<ReplicaSet>>,
    pub set: ReplicaSet,
    deleted: bool,
}

impl WorkingSet {
    pub fn stored(found: Stored<ReplicaSet>) -> Self {
        Self { set: (*found).clone(), stored: Some(found), deleted: false }
    }

    /// Whether the ReplicaSet exists, as opposed to being planned.
    pub fn is_stored(&self) -> bool {
        self.stored.is_some()
    }

    pub fn name(&self) -> &str {
        self.set.metadata.name.as_deref().unwrap_or_default()
    }

    /// Empty if the ReplicaSet has not been created yet.
    pub fn uid(&self) -> &str {
        self.set.metadata.uid.as_deref().unwrap_or_default()
    }

    /// `spec.replicas`.
    pub fn replicas(&self) -> i32 {
        self.set.spec.replicas.unwrap_or(0)
    }

    /// `status.availableReplicas`.
    pub fn available(&self) -> i32 {
        self.set.status.as_ref().and_then(|status| status.available_replicas).unwrap_or(0)
    }

    /// `status.replicas`.
    pub fn actual(&self) -> i32 {
        self.set.status.as_ref().map_or(0, |status| status.replicas)
    }

    /// The creation time. A planned ReplicaSet counts as the newest.
    pub fn created_ms(&self) -> u64 {
        self.set.metadata.creation_timestamp.as_ref().map_or(u64::MAX, unix_ms)
    }

    /// The revision annotation, or 0 if there is none.
    pub fn revision(&self) -> i64 {
        self.annotation(REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    fn annotation(&self, name: &str) -> Option<&str> {
        annotation(&self.set.metadata, name)
    }

    fn annotate(&mut self, name: &str, value: String) {
        self.set.metadata.annotations.get_or_insert_default().insert(name.into(), value);
    }

    /// The Deployment's `spec.replicas` when this ReplicaSet was last scaled.
    pub fn desired_annotation(&self) -> Option<i32> {
        self.annotation(DESIRED)?.parse().ok()
    }

    /// The Deployment's `spec.replicas` plus `maxSurge` when this ReplicaSet was last scaled.
    pub fn max_annotation(&self) -> Option<i32> {
        self.annotation(MAX)?.parse().ok()
    }

    fn template(&self) -> Value {
        without_hash(self.set.spec.template.clone().unwrap_or_default())
    }

    /// Whether the ReplicaSet has this template, apart from the hash label.
    fn has_template(&self, other: &PodTemplateSpec) -> bool {
        let metadata = |template: &PodTemplateSpec| {
            let mut metadata = template.metadata.clone()?;
            if let Some(labels) = &mut metadata.labels {
                labels.remove(HASH_LABEL);
            }
            Some(metadata)
        };
        let own = self.set.spec.template.as_ref();
        own.is_some_and(|own| own.spec == other.spec && metadata(own) == metadata(other))
    }

    /// Whether history cleanup may remove it.
    pub fn is_cleanable(&self) -> bool {
        let observed = self.set.status.as_ref().and_then(|status| status.observed_generation);
        self.actual() == 0
            && self.replicas() == 0
            && self.set.metadata.generation.unwrap_or(0) <= observed.unwrap_or(0)
            && self.set.metadata.deletion_timestamp.is_none()
    }

    /// Marks the ReplicaSet for deletion by `write`.
    pub fn delete(&mut self) {
        self.deleted = true;
    }

    /// Adds the changes of the working copy to the plan.
    pub fn write(self, deployment: &Stored<Deployment>, plan: &mut Plan) {
        match &self.stored {
            None => {
                let name = self.name();
                let replicas = self.replicas();
                let success = match replicas {
                    0 => String::new(),
                    _ => format!("Scaled up replica set {name} from 0 to {replicas}"),
                };
                let failure = format!("Failed to create new replica set \"{name}\": ");
                let report = CreateReport::new(deployment, &success, &failure)
                    .success_reason("ScalingReplicaSet")
                    .set_condition_on_failure()
                    .cancel_owner_update_on_failure();
                plan.create_for_owner(&self.set, report);
            }
            Some(stored) if self.deleted => plan.delete(&stored.object),
            Some(stored) if **stored == self.set => {}
            Some(stored) => plan.change(&stored.object, None, |value| {
                let annotations = &self.set.metadata.annotations;
                let spec = &self.set.spec;
                if let Some(annotations) = annotations {
                    value["metadata"]["annotations"] = json!(annotations);
                }
                value["spec"]["replicas"] = json!(spec.replicas);
                set_min_ready_seconds(&mut value["spec"], spec.min_ready_seconds);
            }),
        }
    }
}

/// Zero is omitted, as it is by typed writers. Otherwise, the next write of the set would count as
/// a change of its spec.
fn set_min_ready_seconds(spec: &mut Value, seconds: Option<i32>) {
    let seconds = seconds.unwrap_or(0);
    if spec["minReadySeconds"].as_i64().unwrap_or(0) == i64::from(seconds) {
        return;
    }
    spec["minReadySeconds"] = json!(seconds);
    if seconds == 0
        && let Some(fields) = spec.as_object_mut()
    {
        fields.remove("minReadySeconds");
    }
}

fn without_hash(mut template: PodTemplateSpec) -> Value {
    if let Some(labels) = template.metadata.as_mut().and_then(|meta| meta.labels.as_mut()) {
        labels.remove(HASH_LABEL);
    }
    to_value(&template)
}

impl Reconciler<'_> {
    /// Separates the ReplicaSet of the current template from the old ones.
    pub fn sort_sets(&mut self, mut sets: Vec<WorkingSet>) {
        sets.sort_by(|a, b| (a.created_ms(), a.name()).cmp(&(b.created_ms(), b.name())));
        let same = |set: &WorkingSet| set.has_template(&self.spec.template);
        // A template that was stored before a default existed must not look new, or it would be
        // rolled out forever.
        let idx = sets.iter().position(same).or_else(|| {
            let template = defaulted(&without_hash(self.spec.template.clone()), REPLICA_SETS);
            sets.iter().position(|set| defaulted(&set.template(), REPLICA_SETS) == template)
        });
        if let Some(idx) = idx {
            self.new = Some(sets.remove(idx));
        }
        self.old = sets;
    }

    /// Updates the revision and annotations of the new ReplicaSet. If it is missing and `create` is
    /// set, creates it.
    pub fn sync_revision(&mut self, create: bool) {
        let revision = self.old.iter().map(WorkingSet::revision).max().unwrap_or(0) + 1;
        if let Some(mut set) = self.new.take() {
            self.annotate_new(&mut set, revision, true);
            // Zero and an absent field are the same, and must not make the working copy differ.
            let seconds = &mut set.set.spec.min_ready_seconds;
            if seconds.unwrap_or(0) != self.spec.min_ready_seconds.unwrap_or(0) {
                *seconds = self.spec.min_ready_seconds;
            }
            self.revision = set.annotation(REVISION).map(str::to_owned);
            let message = format!("Found new replica set \"{}\"", set.name());
            self.progressing_if_unknown("FoundNewReplicaSet", message);
            self.new = Some(set);
        } else if create {
            self.create_new(revision);
        }
    }

    fn create_new(&mut self, revision: i64) {
        let template = without_hash(self.spec.template.clone());
        let hash = template_hash(&template, self.status.collision_count);
        let room = NAME_CHARS - 1 - hash.len();
        let stem: String = self.deployment.name().chars().take(room).collect();
        let name = format!("{stem}-{hash}");
        let namespace = self.deployment.namespace();
        if self.view.snapshot.find(REPLICA_SETS, namespace, &name).is_some() {
            // A ReplicaSet that is not ours has this name, so the next hash has to be different.
            self.status.collision_count = Some(self.status.collision_count.unwrap_or(0) + 1);
            return;
        }
        let mut template = self.spec.template.clone();
        let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
        labels.insert(HASH_LABEL.into(), hash.clone());
        let labels = labels.clone();
        let mut selector: LabelSelector = self.spec.selector.clone();
        selector.match_labels.get_or_insert_default().insert(HASH_LABEL.into(), hash);
        let set = ReplicaSet {
            metadata: ObjectMeta {
                name: Some(name.clone()),
                namespace: Some(namespace.into()),
                labels: Some(labels),
                owner_references: Some(vec![controller_ref(&self.deployment)]),
                ..ObjectMeta::default()
            },
            spec: ReplicaSetSpec {
                replicas: Some(0),
                min_ready_seconds: self.spec.min_ready_seconds,
                selector,
                template: Some(template),
            },
            status: None,
        };
        let mut set = WorkingSet { stored: None, set, deleted: false };
        let replicas = self.new_set_size(&set);
        set.set.spec.replicas = Some(replicas);
        self.annotate_new(&mut set, revision, false);
        self.revision = set.annotation(REVISION).map(str::to_owned);
        let message = format!("Created new replica set \"{name}\"");
        self.progressing(true, "NewReplicaSetCreated", message);
        self.new = Some(set);
    }

    fn annotate_new(&self, set: &mut WorkingSet, revision: i64, exists: bool) {
        let own = [REVISION, REVISION_HISTORY, DESIRED, MAX];
        let skip = |name: &str| {
            own.contains(&name)
                || name == "kubectl.kubernetes.io/last-applied-configuration"
                || name == "deprecated.deployment.rollback.to"
        };
        let annotations: BTreeMap<String, String> =
            self.deployment.metadata.annotations.clone().unwrap_or_default();
        for (name, value) in annotations.into_iter().filter(|(name, _)| !skip(name)) {
            set.annotate(&name, value);
        }
        let before = set.revision();
        if revision > before {
            let old = set.annotation(REVISION).map(str::to_owned);
            set.annotate(REVISION, revision.to_string());
            if let Some(old) = old {
                let history = set.annotation(REVISION_HISTORY).unwrap_or_default();
                set.annotate(REVISION_HISTORY, extended_history(history, &old));
            }
        }
        if !exists {
            let desired = self.replicas();
            let surge = self.max_surge();
            set.annotate(DESIRED, desired.to_string());
            set.annotate(MAX, (desired + surge).to_string());
        }
    }

    /// Scales a ReplicaSet and sets the annotations that proportional scaling reads. Returns
    /// whether the size changed.
    pub fn scale_set(&mut self, new: bool, idx: usize, replicas: i32) -> bool {
        let desired = self.replicas();
        let max = self.replicas().saturating_add(self.max_surge());
        let set = if new { self.new.as_mut() } else { self.old.get_mut(idx) };
        let Some(set) = set else { return false };
        let before = set.replicas();
        if set.desired_annotation() != Some(desired) || set.max_annotation() != Some(max) {
            set.annotate(DESIRED, desired.to_string());
            set.annotate(MAX, max.to_string());
        }
        if before == replicas {
            return false;
        }
        set.set.spec.replicas = Some(replicas);
        let name = set.name().to_owned();
        self.scaled_event(&name, before, replicas);
        true
    }

    fn scaled_event(&mut self, name: &str, before: i32, after: i32) {
        let direction = if after > before { "up" } else { "down" };
        let message = format!("Scaled {direction} replica set {name} from {before} to {after}");
        self.plan.event(&self.deployment, "ScalingReplicaSet", message);
    }
}

fn extended_history(history: &str, revision: &str) -> String {
    let mut revisions: Vec<&str> = history.split(',').filter(|part| !part.is_empty()).collect();
    revisions.push(revision);
    let mut length = revisions.iter().map(|part| part.len() + 1).sum::<usize>();
    while length > HISTORY_BYTES && revisions.len() > 1 {
        length -= revisions.remove(0).len() + 1;
    }
    revisions.join(",")
}
