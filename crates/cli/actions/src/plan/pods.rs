//! The pods that the controller of a changed object would create.

use anyhow::Result;
use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec};
use kontiki_client::objects::ObjectClient;
use kontiki_controllers::tolerate;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::changes::Change;

/// Maximum number of simulated pods per object.
const MAX_PODS: u64 = 10_000;

/// The new pods of one object.
pub struct Batch {
    /// The title of the owning object.
    pub title: String,
    /// One of the pods, as the server would store it.
    pub pod: Value,
    /// `None` for one pod on each eligible node.
    pub count: Option<u64>,
    /// For a rollout, the selector of the pods that they replace.
    pub replaces: Option<Value>,
    /// The reason why the server would reject them.
    pub rejected: Option<String>,
}

/// How many additional pods an object will have, and whether they replace existing ones.
fn new_pods(change: &Change) -> Option<(Option<u64>, bool)> {
    let replicas = |object: &Value| object["spec"]["replicas"].as_u64().unwrap_or(1);
    let (old, new) = (change.old.as_ref(), &change.new);
    let template = |object: &Value| object["spec"]["template"].clone();
    let is_rollout = old.is_some_and(|old| template(old) != template(new));
    let n_added = old.map_or(replicas(new), |old| {
        replicas(new).saturating_sub(replicas(old))
    });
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
    /// `None` if the change creates no pods.
    pub async fn from_change(objects: &ObjectClient, change: &Change) -> Result<Option<Self>> {
        let Some((count, replaces)) = new_pods(change).filter(|(count, _)| *count != Some(0))
        else {
            return Ok(None);
        };
        let new = &change.new;
        let mut batch = Self {
            title: change.title.clone(),
            pod: new.clone(),
            count: count.map(|count| count.min(MAX_PODS)),
            replaces: replaces.then(|| new["spec"]["selector"].clone()),
            rejected: None,
        };
        if new["kind"] == "Pod" {
            return Ok(Some(batch));
        }
        let mut pod = new["spec"]["template"].clone();
        // A custom kind can have the name of a built-in one, and any content.
        if PodTemplateSpec::deserialize(&pod).is_err() {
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
            && let Ok(mut spec) = serde_json::from_value::<PodSpec>(pod["spec"].clone())
        {
            tolerate(&mut spec);
            pod["spec"] = json!(spec);
        }
        // A dry run applies admission: priority, LimitRanges and the ServiceAccount.
        let namespace = new["metadata"]["namespace"].as_str().unwrap_or_default();
        let mut draft = pod.clone();
        if let Some(metadata) = draft["metadata"].as_object_mut() {
            metadata.remove("name");
            metadata.insert("generateName".into(), json!("plan-"));
        }
        let path = objects.resource_named("pods")?.path(namespace, "") + "?dryRun=All";
        let response = objects.send("POST", &path, Some(&draft)).await?;
        batch.pod = pod;
        match response.json() {
            Ok(dry_run) => {
                batch.pod["spec"] = dry_run["spec"].clone();
                batch.pod["metadata"]["labels"] = dry_run["metadata"]["labels"].clone();
            }
            Err(error) if change.is_checked && response.code < 500 => {
                batch.rejected = Some(format!("{error:#}"));
            }
            Err(_) => {}
        }
        batch.pod["metadata"]["ownerReferences"] = json!([owner]);
        Ok(Some(batch))
    }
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
