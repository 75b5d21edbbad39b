//! The ConfigMaps, Secrets, volume claims and resource claims that a pod refers to, and that its
//! node may therefore read.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    EnvFromSource, EnvVarSource, LocalObjectReference, Pod, PodExtendedResourceClaimStatus,
    PodResourceClaim, PodResourceClaimStatus, PodSpec, PodStatus, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::devices::{self, ResolvedClaim, extended, pod_claims, resolve_claim};
use kontiki_apimachinery::volumes::pod_claim_names;
use kontiki_base::resources::{CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS, ResourceId, SECRETS};
use kontiki_state::Key;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The fields of a pod that can hold references. Decoding all of it would take several times as
/// long.
#[derive(Deserialize, Default)]
struct PartialPod {
    metadata: Option<PartialMetadata>,
    spec: Option<PartialSpec>,
    status: Option<PartialStatus>,
}

#[derive(Deserialize)]
struct PartialMetadata {
    annotations: Option<PartialAnnotations>,
}

#[derive(Deserialize)]
struct PartialAnnotations {
    #[serde(rename = "kubernetes.io/config.mirror")]
    mirror: Option<IgnoredAny>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct PartialSpec {
    containers: Option<Vec<PartialContainer>>,
    init_containers: Option<Vec<PartialContainer>>,
    ephemeral_containers: Option<Vec<PartialContainer>>,
    image_pull_secrets: Option<Vec<LocalObjectReference>>,
    resource_claims: Option<Vec<PodResourceClaim>>,
    volumes: Option<Vec<Volume>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialContainer {
    env: Option<Vec<PartialVariable>>,
    env_from: Option<Vec<EnvFromSource>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PartialVariable {
    value_from: Option<Box<EnvVarSource>>,
}

/// Names the resource claims that were created from templates and for extended resources.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct PartialStatus {
    resource_claim_statuses: Option<Vec<PodResourceClaimStatus>>,
    extended_resource_claim_status: Option<PodExtendedResourceClaimStatus>,
}

/// The sorted keys of the ConfigMaps, Secrets and claims that a pod refers to.
#[derive(PartialEq, Eq)]
pub(crate) struct References(pub(crate) Box<[Key]>);

impl References {
    /// A pod that cannot be decoded has no references. Neither has a mirror pod, because the node
    /// creates mirror pods itself. The node authorizer has the same rule.
    pub(crate) fn of_pod(key: &Key, json: &[u8]) -> Self {
        let PartialPod { metadata, spec, status } =
            kontiki_base::json::from_slice(json).unwrap_or_default();
        if metadata.and_then(|it| it.annotations?.mirror).is_some() {
            return Self(Box::default());
        }
        let spec = spec.unwrap_or_default();
        let status = status.unwrap_or_default();
        let mut collector =
            Collector { namespace: Arc::clone(&key.namespace), keys: BTreeSet::new() };
        let lists = [spec.containers, spec.init_containers, spec.ephemeral_containers];
        for container in lists.iter().flatten().flatten() {
            collector.environment(container);
        }
        collector.pod(&Pod {
            metadata: ObjectMeta { name: Some(String::from(&*key.name)), ..ObjectMeta::default() },
            spec: Some(PodSpec {
                image_pull_secrets: spec.image_pull_secrets,
                resource_claims: spec.resource_claims,
                volumes: spec.volumes,
                ..PodSpec::default()
            }),
            status: Some(PodStatus {
                resource_claim_statuses: status.resource_claim_statuses,
                extended_resource_claim_status: status.extended_resource_claim_status,
                ..PodStatus::default()
            }),
        });
        Self(collector.keys.into_iter().collect())
    }
}

struct Collector {
    namespace: Arc<str>,
    keys: BTreeSet<Key>,
}

impl Collector {
    fn pod(&mut self, pod: &Pod) {
        for name in pod_claim_names(pod) {
            self.add(PERSISTENT_VOLUME_CLAIMS, &name);
        }
        for entry in pod_claims(pod) {
            if let ResolvedClaim::Claim(name) = resolve_claim(pod, entry) {
                self.add(devices::CLAIMS, name);
            }
        }
        self.add(devices::CLAIMS, extended::claim_name(pod).unwrap_or_default());
        let Some(spec) = &pod.spec else { return };
        for secret in spec.image_pull_secrets.iter().flatten() {
            self.secret(&secret.name);
        }
        for volume in spec.volumes.iter().flatten() {
            self.volume(volume);
        }
    }

    fn volume(&mut self, volume: &Volume) {
        if let Some(source) = &volume.config_map {
            self.config_map(&source.name);
        }
        let secret = volume.secret.as_ref();
        if let Some(name) = secret.and_then(|it| it.secret_name.as_ref()) {
            self.secret(name);
        }
        let csi = volume.csi.as_ref();
        if let Some(secret) = csi.and_then(|it| it.node_publish_secret_ref.as_ref()) {
            self.secret(&secret.name);
        }
        let projected = volume.projected.iter().filter_map(|it| it.sources.as_ref());
        for source in projected.flatten() {
            if let Some(source) = &source.config_map {
                self.config_map(&source.name);
            }
            if let Some(source) = &source.secret {
                self.secret(&source.name);
            }
        }
    }

    fn environment(&mut self, container: &PartialContainer) {
        let variables = container.env.iter().flatten();
        for from in variables.filter_map(|variable| variable.value_from.as_ref()) {
            if let Some(source) = &from.config_map_key_ref {
                self.config_map(&source.name);
            }
            if let Some(source) = &from.secret_key_ref {
                self.secret(&source.name);
            }
        }
        for from in container.env_from.iter().flatten() {
            if let Some(source) = &from.config_map_ref {
                self.config_map(&source.name);
            }
            if let Some(source) = &from.secret_ref {
                self.secret(&source.name);
            }
        }
    }

    fn config_map(&mut self, name: &str) {
        self.add(CONFIG_MAPS, name);
    }

    fn secret(&mut self, name: &str) {
        self.add(SECRETS, name);
    }

    fn add(&mut self, resource: &ResourceId, name: &str) {
        if !name.is_empty() {
            self.keys.insert(Key::new(resource, Arc::clone(&self.namespace), name));
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use serde_json::{Value, json};

    use super::*;

    fn references(pod: &Value) -> String {
        let key = Key::new(PODS, "web", "p");
        let References(keys) = References::of_pod(&key, pod.to_string().as_bytes());
        let names: Vec<String> = keys.iter().map(Key::to_string).collect();
        names.join(" ")
    }

    #[test]
    fn all_kinds_of_references_are_found() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {
            "imagePullSecrets": [{"name": "pull"}],
            "volumes": [
                {"name": "a", "configMap": {"name": "c1"}},
                {"name": "b", "secret": {"secretName": "s1"}},
                {"name": "c", "projected": {"sources": [{"configMap": {"name": "c2"}}, {"secret": {"name": "s2"}}]}},
                {"emptyDir": {}, "name": "e"},
                {"persistentVolumeClaim": {"claimName": "v1"}, "name": "v"},
                {"ephemeral": {"volumeClaimTemplate": {"spec": {}}}, "name": "v2"},
            ],
            "initContainers": [{"name": "i", "envFrom": [{"configMapRef": {"name": "c3"}}, {"secretRef": {"name": "s3"}}]}],
            "ephemeralContainers": [{"name": "d", "envFrom": [{"secretRef": {"name": "s5"}}]}],
            "containers": [{"name": "m", "env": [
                {"name": "A", "valueFrom": {"configMapKeyRef": {"name": "c4", "key": "k"}}},
                {"name": "B", "valueFrom": {"secretKeyRef": {"name": "s4", "key": "k"}}},
                {"name": "PLAIN", "value": "v"},
            ]}],
        }});
        assert_eq!(
            references(&pod),
            "configmaps/web/c1 configmaps/web/c2 configmaps/web/c3 \
            configmaps/web/c4 persistentvolumeclaims/web/p-v2 persistentvolumeclaims/web/v1 \
            secrets/web/pull secrets/web/s1 secrets/web/s2 secrets/web/s3 secrets/web/s4 \
            secrets/web/s5"
        );
    }

    #[test]
    fn status_names_the_claims_of_templates() {
        let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}]});
        assert_eq!(references(&json!({"spec": spec})), "");
        let claims = json!([{"name": "gpu", "resourceClaimName": "p-gpu"}]);
        let pod = json!({"spec": spec, "status": {"resourceClaimStatuses": claims}});
        let expected = Key::new(devices::CLAIMS, "web", "p-gpu");
        assert_eq!(references(&pod), expected.to_string());
    }

    #[test]
    fn mirror_pod_gives_its_node_nothing() {
        let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "other"}]});
        let with = |key: &str| json!({"metadata": {"annotations": {key: "x"}}, "spec": spec});
        assert_ne!(references(&with("note")), "");
        assert_eq!(references(&with("kubernetes.io/config.mirror")), "");
    }
}
