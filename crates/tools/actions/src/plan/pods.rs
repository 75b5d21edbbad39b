//! The pods that the controller of a changed object would create.

use anyhow::Result;
use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec};
use kontiki_apimachinery::messages::not_authorized;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::scheduling::add_daemon_set_tolerations;
use kontiki_base::json::from_value;
use kontiki_client::json::items;
use kontiki_client::objects::ObjectClient;
use serde_json::{Value, json};

use super::admission::Admission;
use super::changes::Change;
use super::preceding::{PrecedingChanges, Verdict};
use crate::apply::messages::Rejection;
use crate::apply::request::Request;
use crate::apply::target::Endpoint;

/// Maximum number of simulated pods per object.
const MAX_PODS: u64 = 10_000;
/// The name of the pod whose creation is tried in a dry run.
const DRAFT_NAME: &str = "kontiki-plan";

/// The new pods of one object.
pub struct Batch {
    /// The title of the owning object.
    pub title: String,
    /// Whether that object is the pod itself.
    pub is_bare_pod: bool,
    /// One of the pods, as the server would store it.
    pub pod: Value,
    /// `None` for one pod on each eligible node.
    pub count: Option<u64>,
    /// For a rollout, the selector of the pods that they replace.
    pub replaces: Option<Value>,
    /// The reason why the server would reject them.
    pub rejected: Option<String>,
    /// The claims that would be created for them, and would get no volume.
    pub pending_claims: Vec<Value>,
}

/// How many additional pods an object will have, and whether they replace existing ones.
fn new_pods(change: &Change) -> Option<(Option<u64>, bool)> {
    let replicas = |object: &Value| object["spec"]["replicas"].as_u64().unwrap_or(1);
    let (old, new) = (change.old.as_ref(), &change.new);
    let template = |object: &Value| object["spec"]["template"].clone();
    let is_rollout = old.is_some_and(|old| template(old) != template(new));
    let n_added = old.map_or(replicas(new), |old| replicas(new).saturating_sub(replicas(old)));
    match new["kind"].as_str()? {
        "Deployment" | "StatefulSet" if is_rollout => Some((Some(replicas(new)), true)),
        "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController" => {
            Some((Some(n_added), false))
        }
        "DaemonSet" if old.is_none() || is_rollout => Some((None, is_rollout)),
        "Job" if old.is_none() && new["spec"]["suspend"] != true => {
            let number = |field: &str| new["spec"][field].as_u64();
            let parallel = number("parallelism").unwrap_or(1);
            let n = number("completions").map_or(parallel, |all| all.min(parallel));
            Some((Some(n), false))
        }
        "Pod" if old.is_none() => Some((Some(1), false)),
        _ => None,
    }
}

impl Batch {
    /// `None` if the change creates no pods. A controller retries until it succeeds, so its pods
    /// can rely on every object of `plan`, even on later ones. `new` is the change's object after
    /// admission.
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
        let mut batch = Self {
            title: change.title.clone(),
            is_bare_pod: new["kind"] == "Pod",
            pod: new.clone(),
            count: count.map(|count| count.min(MAX_PODS)),
            replaces: replaces.then(|| new["spec"]["selector"].clone()),
            rejected: None,
            pending_claims: Vec::new(),
        };
        if batch.is_bare_pod {
            return Ok(Some(batch));
        }
        let mut pod = new["spec"]["template"].clone();
        // A custom kind can have the name of a built-in one, and any content.
        if from_value::<PodTemplateSpec>(&pod).is_err() {
            return Ok(None);
        }
        pod["apiVersion"] = json!("v1");
        pod["kind"] = json!("Pod");
        pod["metadata"]["name"] = new["metadata"]["name"].clone();
        pod["metadata"]["namespace"] = new["metadata"]["namespace"].clone();
        let owner = match new["kind"].as_str() {
            Some("Deployment") => "ReplicaSet",
            kind => kind.unwrap_or_default(),
        };
        let owner = json!({"apiVersion": new["apiVersion"], "kind": owner, "controller": true,
            "name": new["metadata"]["name"], "uid": "planned"});
        if count.is_none()
            && let Ok(mut spec) = from_value::<PodSpec>(&pod["spec"])
        {
            add_daemon_set_tolerations(&mut spec);
            pod["spec"] = json!(spec);
        }
        // A dry run applies admission: priority, LimitRanges and the ServiceAccount.
        let mut draft = pod.clone();
        draft["metadata"]["name"] = json!(DRAFT_NAME);
        let claims = items(&new["spec"]["volumeClaimTemplates"]);
        add_claims(&mut draft, claims);
        let Ok(endpoint) = Endpoint::for_pod(&mut draft) else {
            return Ok(None);
        };
        batch.pod = pod;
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
        batch.pod["spec"] = admitted["spec"].clone();
        // The claims of a StatefulSet are only created with its pods, and must not block them here.
        if let Some(Value::Array(volumes)) = batch.pod["spec"].get_mut("volumes") {
            volumes
                .retain(|volume| claims.iter().all(|it| it["metadata"]["name"] != volume["name"]));
        }
        batch.pod["metadata"]["labels"] = admitted["metadata"]["labels"].clone();
        if change.old.is_none() {
            for template in claims {
                batch.add_pending_claim(objects, template, plan, admission).await;
            }
        }
        batch.pod["metadata"]["ownerReferences"] = json!([owner]);
        Ok(Some(batch))
    }

    /// Gives a new StatefulSet's pod the claim of a template, if no volume can be found for it.
    async fn add_pending_claim(
        &mut self,
        objects: &ObjectClient,
        template: &Value,
        plan: PrecedingChanges<'_>,
        admission: &Admission,
    ) {
        let (pod, volume) = (Meta::new(&self.pod), Meta::new(template).name());
        let (namespace, name) = (pod.namespace(), format!("{volume}-{}-0", pod.name()));
        let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}");
        let annotations = &template["metadata"]["annotations"];
        let mut claim = json!({
            "metadata": {"name": name, "namespace": namespace, "annotations": annotations},
            "spec": template["spec"],
        });
        let is_planned = plan.created("PersistentVolumeClaim", &json!(name), &claim).is_some();
        if is_planned || !matches!(objects.get(&path).await, Ok(None)) {
            return;
        }
        if let Err(error) = admission.admit_claim(&mut claim) {
            self.rejected.get_or_insert(format!("claim {name}: {error}"));
        } else if !admission.can_provide(&claim) {
            let mut volumes = items(&self.pod["spec"]["volumes"]).to_vec();
            volumes.push(json!({"name": volume, "persistentVolumeClaim": {"claimName": name}}));
            self.pod["spec"]["volumes"] = volumes.into();
            self.pending_claims.push(claim);
        }
    }
}

/// Adds the volumes that the pods of a StatefulSet get for its claim templates.
fn add_claims(pod: &mut Value, claims: &[Value]) {
    for name in claims.iter().map(|claim| &claim["metadata"]["name"]) {
        let mut volumes = items(&pod["spec"]["volumes"]).to_vec();
        volumes.retain(|volume| volume["name"] != *name);
        volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        pod["spec"]["volumes"] = volumes.into();
    }
}

/// Whether a rejection would also apply to the real pods, which a controller creates with other
/// names and with its own permissions.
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
