//! A typed view of the fields that workloads have in common, such as `replicas` and `template`.
//!
//! A custom resource may use the same field names with other types. A field of the wrong type is
//! treated as missing, and the other fields are still decoded.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::{
    StatefulSetOrdinals, StatefulSetPersistentVolumeClaimRetentionPolicy,
};
use k8s_openapi::api::core::v1::PersistentVolumeClaimTemplate;
use kontiki_base::json::from_value;
use kontiki_client::json::{items, text};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    #[serde(deserialize_with = "or_default")]
    pub replicas: Option<u64>,
    #[serde(deserialize_with = "or_default")]
    pub parallelism: Option<u64>,
    #[serde(deserialize_with = "or_default")]
    pub completions: Option<u64>,
    #[serde(deserialize_with = "or_default")]
    pub paused: bool,
    #[serde(deserialize_with = "or_default")]
    pub suspend: bool,
    #[serde(deserialize_with = "or_default")]
    pub ordinals: Option<StatefulSetOrdinals>,
    #[serde(deserialize_with = "or_default")]
    pub volume_claim_templates: Vec<PersistentVolumeClaimTemplate>,
    #[serde(deserialize_with = "or_default")]
    pub persistent_volume_claim_retention_policy: StatefulSetPersistentVolumeClaimRetentionPolicy,
    #[serde(deserialize_with = "or_default")]
    pub min_ready_seconds: u64,
    #[serde(deserialize_with = "or_default")]
    pub progress_deadline_seconds: Option<u64>,
    #[serde(deserialize_with = "or_default")]
    pub strategy: Strategy,
    #[serde(deserialize_with = "or_default")]
    pub update_strategy: Strategy,
    /// A label selector, or the plain map of labels that a ReplicationController has.
    pub selector: Value,
    /// The pod template. It is kept as raw JSON, so that no field is lost when the template is sent
    /// to the server for a dry run.
    pub template: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Strategy {
    #[serde(rename = "type")]
    pub type_: String,
    pub rolling_update: RollingUpdate,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RollingUpdate {
    pub partition: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Status {
    #[serde(deserialize_with = "or_default")]
    pub observed_generation: i64,
    #[serde(deserialize_with = "or_default")]
    pub replicas: u64,
    #[serde(deserialize_with = "or_default")]
    pub updated_replicas: u64,
    #[serde(deserialize_with = "or_default")]
    pub available_replicas: u64,
    #[serde(deserialize_with = "or_default")]
    pub update_revision: String,
    #[serde(deserialize_with = "or_default")]
    pub updated_number_scheduled: u64,
    #[serde(deserialize_with = "or_default")]
    pub number_available: u64,
    #[serde(deserialize_with = "or_default")]
    pub succeeded: u64,
    #[serde(deserialize_with = "or_default")]
    pub desired_number_scheduled: Option<u64>,
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<Condition>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Condition {
    #[serde(rename = "type", deserialize_with = "or_default")]
    pub type_: String,
    #[serde(deserialize_with = "or_default")]
    pub status: String,
    #[serde(deserialize_with = "or_default")]
    pub reason: String,
    #[serde(deserialize_with = "or_default")]
    pub message: String,
}

impl Spec {
    pub fn of(object: &Value) -> Self {
        from_value(&object["spec"]).unwrap_or_default()
    }
}

impl Status {
    pub fn of(object: &Value) -> Self {
        from_value(&object["status"]).unwrap_or_default()
    }

    pub fn true_condition(&self, type_: &str) -> Option<&Condition> {
        self.conditions.iter().find(|it| it.type_ == type_ && it.status == "True")
    }
}

/// Whether an object is of a built-in kind that rolls out pods.
pub(crate) fn is_workload(object: &Value) -> bool {
    matches!(
        (text(&object["apiVersion"]), text(&object["kind"])),
        ("apps/v1", "Deployment" | "StatefulSet" | "DaemonSet") | ("batch/v1", "Job")
    )
}

/// The kinds and names of the ConfigMaps and Secrets that a pod's spec uses in variables and
/// volumes.
pub(crate) fn configuration_of(spec: &Value) -> BTreeSet<(&'static str, String)> {
    let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
    let variables = containers.flat_map(|it| {
        items(&it["env"]).iter().map(|it| &it["valueFrom"]).chain(items(&it["envFrom"]))
    });
    let volumes = items(&spec["volumes"]).iter();
    let volumes = volumes.flat_map(|it| items(&it["projected"]["sources"]).iter().chain([it]));
    let mut found = BTreeSet::new();
    for source in variables.chain(volumes) {
        for (kind, fields) in [
            ("ConfigMap", ["configMap", "configMapRef", "configMapKeyRef"]),
            ("Secret", ["secret", "secretRef", "secretKeyRef"]),
        ] {
            let names =
                fields.iter().flat_map(|it| [&source[it]["name"], &source[it]["secretName"]]);
            found.extend(names.filter_map(Value::as_str).map(|name| (kind, name.to_owned())));
        }
    }
    found
}

fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    field: D,
) -> Result<T, D::Error> {
    Ok(from_value(&Value::deserialize(field)?).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_of_another_type_does_not_hide_the_others() {
        let spec =
            Spec::of(&json!({"spec": {"replicas": {"min": 1}, "paused": "no", "suspend": true,
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}}));
        assert_eq!((spec.replicas, spec.paused, spec.suspend), (None, false, true));
        assert_eq!(spec.persistent_volume_claim_retention_policy.when_deleted.unwrap(), "Delete");
    }
}
