//! Predicts the pods that the controller of a changed object would create.

use anyhow::Result;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimTemplate, PersistentVolumeClaimVolumeSource, Pod,
    PodTemplateSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::messages::not_authorized;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::scheduling::add_daemon_set_tolerations;
use kontiki_base::json::from_value;
use kontiki_client::json::{items, text};
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{Decode as _, name_of, namespace_of};
use serde_json::{Value, json};

use super::admission::Admission;
use super::changes::Change;
use super::preceding::{PrecedingChanges, Verdict};
use crate::apply::messages::Rejection;
use crate::apply::request::Request;
use crate::apply::target::Endpoint;
use crate::workload::Spec;

/// Maximum number of simulated pods per object.
const MAX_PODS: u64 = 10_000;
/// The name of the pod whose creation is tried in a dry run.
const DRAFT_NAME: &str = "kontiki-plan";

/// The new pods of one object.
pub struct Batch {
    /// The title of the owning object.
    pub title: String,
    /// Whether the owning object is the pod itself.
    pub is_bare_pod: bool,
    /// One of the pods, as the server would store it.
    pub pod: Pod,
    /// `None` for one pod on each eligible node.
    pub count: Option<u64>,
    /// For a rollout, the selector of the pods that are replaced.
    pub replaces: Option<Value>,
    /// Why the server would reject the pods.
    pub rejected: Option<String>,
    /// The claims that would be created for the pods, but would get no volume.
    pub pending_claims: Vec<Value>,
}

/// How many additional pods an object will have, and whether they replace existing ones.
fn new_pods(change: &Change) -> Option<(Option<u64>, bool)> {
    let replicas = |spec: &Spec| spec.replicas.unwrap_or(1);
    let old = change.old.as_ref().map(Spec::of);
    let new = Spec::of(&change.new);
    let is_rollout = old.as_ref().is_some_and(|old| old.template != new.template);
    let n_added = replicas(&new).saturating_sub(old.as_ref().map_or(0, replicas));
    match text(&change.new["kind"]) {
        "Deployment" | "StatefulSet" if is_rollout => Some((Some(replicas(&new)), true)),
        "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController" => {
            Some((Some(n_added), false))
        }
        "DaemonSet" if old.is_none() || is_rollout => Some((None, is_rollout)),
        "Job" if old.is_none() && !new.suspend => {
            let parallel = new.parallelism.unwrap_or(1);
            let n = new.completions.map_or(parallel, |all| all.min(parallel));
            Some((Some(n), false))
        }
        "Pod" if old.is_none() => Some((Some(1), false)),
        _ => None,
    }
}

impl Batch {
    /// Returns `None` if the change creates no pods. `new` is the changed object after admission.
    ///
    /// A controller retries until it can create its pods, so the pods can rely on every object of
    /// `plan`, including the objects that are applied later.
    pub(super) async fn from_change(
        objects: &ObjectClient,
        change: &Change,
        new: &Value,
        plan: PrecedingChanges<'_>,
        admission: &Admission,
    ) -> Result<Option<Self>> {
        let Some((count, replaces)) = new_pods(change).filter(|(count, _)| *count != Some(0))
        else {
            return Ok(None);
        };
        let spec = Spec::of(new);
        let mut batch = Self {
            title: change.title.clone(),
            is_bare_pod: new["kind"] == "Pod",
            pod: Pod::default(),
            count: count.map(|count| count.min(MAX_PODS)),
            replaces: replaces.then(|| spec.selector.clone()),
            rejected: None,
            pending_claims: Vec::new(),
        };
        // A custom kind can have the name of a built-in one, and any content.
        if batch.is_bare_pod {
            return Ok(Pod::decode(new).ok().map(|pod| Self { pod, ..batch }));
        }
        let Ok(template) = from_value::<PodTemplateSpec>(&spec.template) else {
            return Ok(None);
        };
        // A dry run applies admission: priority, LimitRanges and the ServiceAccount.
        let meta = Meta::new(new);
        let claims = &spec.volume_claim_templates;
        let mut draft = spec.template;
        draft["apiVersion"] = "v1".into();
        draft["kind"] = "Pod".into();
        draft["metadata"]["name"] = DRAFT_NAME.into();
        draft["metadata"]["namespace"] = meta.namespace().into();
        if count.is_none()
            && let Some(mut spec) = template.spec
        {
            add_daemon_set_tolerations(&mut spec);
            draft["spec"] = json!(spec);
        }
        add_claims(&mut draft, claims);
        let Ok(endpoint) = Endpoint::for_pod(&mut draft) else {
            return Ok(None);
        };
        let verdict = plan.dry_run(objects, &endpoint, &draft, None).await?.0;
        let is_checked = matches!(verdict, Verdict::Accepted(_));
        let mut admitted = match verdict {
            Verdict::Accepted(admitted) => admitted,
            Verdict::Rejected(it) if is_about_the_pod(&it) => {
                batch.rejected = Some(it.message);
                draft
            }
            Verdict::Rejected(_) | Verdict::Unchecked => Request::new(&draft, None).estimate(),
        };
        if batch.rejected.is_none() {
            let admission = admission.admit_pod(&mut admitted, is_checked);
            batch.rejected = admission.err().map(|error| error.to_string());
        }
        let admitted = Pod::decode(&admitted)?;
        batch.pod.metadata = ObjectMeta {
            name: Some(meta.name().to_owned()),
            namespace: Some(meta.namespace().to_owned()),
            labels: admitted.metadata.labels,
            owner_references: Some(vec![controller_of_pods(new)]),
            ..template.metadata.unwrap_or_default()
        };
        batch.pod.spec = admitted.spec;
        // The claims of a StatefulSet are only created with its pods, and must not block them here.
        if let Some(volumes) = batch.pod.spec.as_mut().and_then(|it| it.volumes.as_mut()) {
            volumes.retain(|volume| claims.iter().all(|it| volume_name(it) != volume.name));
        }
        if change.old.is_none() {
            for template in claims {
                batch.add_pending_claim(objects, template, plan, admission).await;
            }
        }
        Ok(Some(batch))
    }

    /// If the claim for a template of a new StatefulSet would get no volume, adds that claim to the
    /// pod. The scheduler then reports the pod as unschedulable.
    async fn add_pending_claim(
        &mut self,
        objects: &ObjectClient,
        template: &PersistentVolumeClaimTemplate,
        plan: PrecedingChanges<'_>,
        admission: &Admission,
    ) {
        let namespace = namespace_of(&self.pod);
        let volume = volume_name(template);
        let name = format!("{volume}-{}-0", name_of(&self.pod));
        let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
        let metadata = ObjectMeta {
            name: Some(name.clone()),
            namespace: Some(namespace.to_owned()),
            annotations: template.metadata.as_ref().and_then(|it| it.annotations.clone()),
            ..Default::default()
        };
        let spec = Some(template.spec.clone());
        let mut claim = json!(PersistentVolumeClaim { metadata, spec, status: None });
        let is_planned = plan.creates("PersistentVolumeClaim", &name, namespace);
        if is_planned || !matches!(objects.get(&path).await, Ok(None)) {
            return;
        }
        if let Err(error) = admission.admit_claim(&mut claim) {
            self.rejected.get_or_insert(format!("claim {name}: {error}"));
        } else if !admission.can_provide(&claim) {
            let volumes = self.pod.spec.get_or_insert_default().volumes.get_or_insert_default();
            volumes.push(claim_volume(volume, &name));
            self.pending_claims.push(claim);
        }
    }
}

/// The reference by which the pods of a workload would name their controller.
fn controller_of_pods(workload: &Value) -> OwnerReference {
    let kind = match text(&workload["kind"]) {
        "Deployment" => "ReplicaSet",
        kind => kind,
    };
    OwnerReference {
        api_version: text(&workload["apiVersion"]).to_owned(),
        kind: kind.to_owned(),
        name: Meta::new(workload).name().to_owned(),
        uid: "planned".to_owned(),
        controller: Some(true),
        block_owner_deletion: None,
    }
}

/// The name of the volume that the pods of a StatefulSet get for a claim template.
fn volume_name(template: &PersistentVolumeClaimTemplate) -> &str {
    template.metadata.as_ref().map_or("", |it| it.name.or_empty())
}

fn claim_volume(name: &str, claim: &str) -> Volume {
    let source =
        PersistentVolumeClaimVolumeSource { claim_name: claim.to_owned(), read_only: None };
    Volume { name: name.to_owned(), persistent_volume_claim: Some(source), ..Default::default() }
}

/// Adds the volumes that the pods of a StatefulSet get for its claim templates.
fn add_claims(pod: &mut Value, claims: &[PersistentVolumeClaimTemplate]) {
    for name in claims.iter().map(volume_name) {
        let mut volumes = items(&pod["spec"]["volumes"]).to_vec();
        volumes.retain(|volume| volume["name"] != name);
        volumes.push(json!(claim_volume(name, name)));
        pod["spec"]["volumes"] = volumes.into();
    }
}

/// Whether the rejection of the draft pod would also apply to the real pods. A controller creates
/// those with other names, and with its own permissions.
fn is_about_the_pod(rejection: &Rejection) -> bool {
    rejection.code < 500
        && rejection.code != 409
        && !rejection.message.contains(&not_authorized("create"))
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::ResourceId;

    use super::super::changes::Action;
    use super::*;

    fn change(old: Option<Value>, new: Value) -> Change {
        Change {
            title: String::new(),
            resource: ResourceId::new(""),
            action: Action::Update,
            differences: Vec::new(),
            old,
            new,
            is_checked: true,
            is_malformed: false,
            warnings: Vec::new(),
        }
    }

    #[test]
    fn counts_the_pods_that_a_change_creates() {
        let web = |replicas: u64, image: &str| json!({"kind": "Deployment", "spec": {"replicas": replicas, "template": {"image": image}}});
        for (old, new, expected) in [
            (None, web(3, "v1"), Some((Some(3), false))),
            (Some(web(3, "v1")), web(5, "v1"), Some((Some(2), false))),
            (Some(web(3, "v1")), web(2, "v1"), Some((Some(0), false))),
            (Some(web(3, "v1")), web(2, "v2"), Some((Some(2), true))),
            (None, json!({"kind": "DaemonSet"}), Some((None, false))),
            (
                None,
                json!({"kind": "Job", "spec": {"parallelism": 4, "completions": 2}}),
                Some((Some(2), false)),
            ),
            (None, json!({"kind": "Service"}), None),
        ] {
            assert_eq!(new_pods(&change(old, new.clone())), expected, "{new}");
        }
    }
}
