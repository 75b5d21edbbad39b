//! The state of a workload's rollout: how far it is, and which pods have the current template.

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{Decode as _, is_pod_ready, name_of};
use serde_json::Value;

use crate::undo::marks::LONG_RUNNING;
use crate::workload::{Spec, Status};

const MAX_NAME_BYTES: usize = 253;
const TEMPLATE_HASH: &str = "pod-template-hash";
const DEPLOYMENT_REVISION: &str = "deployment.kubernetes.io/revision";
const DAEMON_SET_GENERATION: &str = "deprecated.daemonset.template.generation";

pub(super) struct Rollout {
    pub object: Value,
    spec: Spec,
    pub status: Status,
    /// The pods that are not being deleted. Finished pods are only included for a Job.
    pub pods: Vec<Pod>,
    pub has_terminating_pods: bool,
    revision: Revision,
}

/// Identifies the pods that were created from a workload's current template.
enum Revision {
    /// The controller has not seen the template yet.
    Unknown,
    /// The current pods have this label and value.
    Label(&'static str, String),
    /// The workload is a Job. Its template is immutable, so all pods are current.
    Only,
}

impl Revision {
    async fn read(objects: &ObjectClient, workload: &Value) -> Result<Self> {
        let meta = Meta::new(workload);
        let status = Status::of(workload);
        Ok(match text(&workload["kind"]) {
            "Job" => Self::Only,
            _ if status.observed_generation < meta.generation() => Self::Unknown,
            "StatefulSet" => Self::Label("controller-revision-hash", status.update_revision),
            "DaemonSet" => {
                let generation = meta.annotation(DAEMON_SET_GENERATION).unwrap_or_default();
                Self::Label("pod-template-generation", generation.to_owned())
            }
            _ => {
                let sets = list(objects, workload, "/apis/apps/v1", "replicasets").await?;
                let hash = new_set(workload, items(&sets["items"]))
                    .map(|it| text(&it["metadata"]["labels"][TEMPLATE_HASH]).to_owned());
                hash.map_or(Self::Unknown, |hash| Self::Label(TEMPLATE_HASH, hash))
            }
        })
    }

    fn has(&self, pod: &Pod) -> bool {
        match self {
            Self::Unknown => false,
            Self::Label(key, value) => {
                pod.metadata.labels.as_ref().and_then(|it| it.get(*key)) == Some(value)
            }
            Self::Only => true,
        }
    }
}

/// Returns a predicate that accepts the pods with the current template of a workload.
pub async fn is_current_pod(
    objects: &ObjectClient,
    workload: &Value,
) -> Result<impl Fn(&Pod) -> bool + use<>> {
    let revision = Revision::read(objects, workload).await?;
    Ok(move |pod: &Pod| revision.has(pod))
}

/// Finds the ReplicaSet that has the current template of a Deployment.
fn new_set<'a>(deployment: &Value, sets: &'a [Value]) -> Option<&'a Value> {
    let uid = Meta::new(deployment).uid();
    let template = Spec::of(deployment).template;
    let own = sets.iter().filter(|it| Meta::new(it).owner_uids().any(|owner| owner == uid));
    let has_template = |set: &&Value| {
        let mut own = Spec::of(set).template;
        if let Some(labels) = own.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
            labels.remove(TEMPLATE_HASH);
        }
        own == template
    };
    // A ReplicaSet that an earlier version of Kontiki stored may lack a default value, so its
    // template may differ from the Deployment's template. If no template matches but the Deployment
    // reports updated pods, use the newest ReplicaSet.
    let revision =
        |set: &&Value| Meta::new(set).annotation(DEPLOYMENT_REVISION)?.parse::<u64>().ok();
    let exists = Status::of(deployment).updated_replicas > 0;
    own.clone().find(has_template).or_else(|| if exists { own.max_by_key(revision) } else { None })
}

/// Lists the objects that a workload selects.
async fn list(objects: &ObjectClient, workload: &Value, root: &str, plural: &str) -> Result<Value> {
    let selector = LabelSelector::from_value(&Spec::of(workload).selector).ok();
    let selector = selector.context("the workload has an invalid selector")?.to_string();
    let selector = String::from_iter(url::form_urlencoded::byte_serialize(selector.as_bytes()));
    let namespace = Meta::new(workload).namespace();
    let path = format!("{root}/namespaces/{namespace}/{plural}?labelSelector={selector}");
    objects.send("GET", &path, None).await?.json()
}

impl Rollout {
    /// `None` if the workload does not exist.
    pub async fn read(objects: &ObjectClient, path: &str) -> Result<Option<Self>> {
        let Some(object) = objects.get(path).await? else {
            return Ok(None);
        };
        let revision = Revision::read(objects, &object).await?;
        let mut pods = Pod::decode_items(&list(objects, &object, "/api/v1", "pods").await?)?;
        pods.retain(|it| {
            is_owned(it, &object) && (object["kind"] == "Job" || !it.phase().is_terminal())
        });
        let has_terminating_pods = pods.iter().any(|it| it.metadata.deletion_timestamp.is_some());
        pods.retain(|it| it.metadata.deletion_timestamp.is_none());
        let spec = Spec::of(&object);
        let status = Status::of(&object);
        Ok(Some(Self { object, spec, status, pods, has_terminating_pods, revision }))
    }

    pub fn kind(&self) -> &str {
        text(&self.object["kind"])
    }

    pub fn current_pods(&self) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(|it| self.revision.has(it))
    }

    /// The pods that are known to have another template.
    pub fn outdated_pods(&self) -> impl Iterator<Item = &Pod> {
        let is_known = !matches!(self.revision, Revision::Unknown);
        self.pods.iter().filter(move |it| is_known && !self.revision.has(it))
    }

    /// Whether a pod of a StatefulSet is below the update partition. Such a pod gets the old
    /// template again if it is deleted.
    pub fn is_below_partition(&self, pod: &Pod) -> bool {
        let start = self.spec.ordinals.as_ref().and_then(|it| it.start).unwrap_or(0);
        let end =
            self.spec.update_strategy.rolling_update.partition + u64::from(start.unsigned_abs());
        let ordinal = name_of(pod).rsplit_once('-').and_then(|(_, it)| it.parse::<u64>().ok());
        ordinal.is_some_and(|it| it < end)
    }

    /// Returns the reason why the controller will not roll out the workload, or `None` if it will.
    pub fn pause(&self) -> Option<&'static str> {
        if self.spec.paused || self.spec.suspend {
            return Some("it is paused or suspended");
        }
        if self.status.desired_number_scheduled == Some(0) && self.is_complete() {
            return Some("it matches no node, and so has no pods");
        }
        (self.spec.update_strategy.type_ == "OnDelete").then_some("its strategy is OnDelete")
    }

    /// Whether the rollout has finished: the controller has replaced every pod that it is going to
    /// replace, and the new pods are available.
    pub fn is_complete(&self) -> bool {
        let spec = &self.spec;
        let status = &self.status;
        let n_ready = self.pods.iter().filter(|it| is_pod_ready(it)).count() as u64;
        let desired = spec.replicas.unwrap_or(1);
        let is_observed = status.observed_generation >= Meta::new(&self.object).generation();
        match self.kind() {
            "Job" => {
                let is_long_running = Meta::new(&self.object).annotation(LONG_RUNNING).is_some();
                status.true_condition("Complete").is_some()
                    || is_long_running
                        && n_ready + status.succeeded >= spec.completions.unwrap_or(1)
            }
            "DaemonSet" => {
                let done = status.updated_number_scheduled.min(status.number_available);
                is_observed && done.min(n_ready) >= status.desired_number_scheduled.unwrap_or(0)
            }
            _ => {
                let n_kept = spec.update_strategy.rolling_update.partition;
                is_observed
                    && status.replicas == desired
                    && status.updated_replicas + n_kept >= desired
                    && status.available_replicas.min(n_ready) >= desired
            }
        }
    }
}

/// Whether the workload owns the pod. The workload's selector is not enough to decide that, because
/// it may also match the pods of other workloads, and pods without an owner.
fn is_owned(pod: &Pod, workload: &Value) -> bool {
    let meta = Meta::new(workload);
    // A ReplicaSet is named after its Deployment, followed by a hash. A long name is truncated.
    let is_own_set = |name: &str| {
        let (stem, _) = name.rsplit_once('-').unwrap_or_default();
        stem == meta.name() || name.len() == MAX_NAME_BYTES && meta.name().starts_with(stem)
    };
    let mut owners = pod.metadata.owner_references.or_empty().iter();
    owners.any(|it| it.uid == meta.uid() || it.kind == "ReplicaSet" && is_own_set(&it.name))
}
