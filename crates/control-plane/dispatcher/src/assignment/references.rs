//! The ConfigMaps, Secrets, volume claims and resource claims that a pod refers to, and that its node may therefore read.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, Pod, Volume};
use kontiki_apimachinery::volumes::pod_claim_names;
use kontiki_base::resources::{CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS, ResourceId, SECRETS};
use kontiki_kinds::resource::devices::{ResolvedClaim, pod_claims, resolve_claim};
use kontiki_kinds::resource::{devices, extended};
use kontiki_state::{Key, Object, Revision};
use serde::Deserialize;
use serde_json::value::RawValue;

/// Caches the references of a node's pods across revisions, because most updates only change the status.
#[derive(Default)]
pub(crate) struct ReferenceCache(BTreeMap<Key, CacheEntry>);

struct CacheEntry {
    revision: Revision,
    source: Option<u64>,
    references: Arc<References>,
}

impl ReferenceCache {
    pub(crate) fn get(&mut self, pod: &Object) -> Arc<References> {
        let cached = self.0.get(&pod.key);
        if let Some(cached) = cached.filter(|cached| cached.revision == pod.revision) {
            return Arc::clone(&cached.references);
        }
        let source = source(pod);
        let same = cached.filter(|cached| source.is_some() && cached.source == source);
        let references = match same {
            Some(cached) => Arc::clone(&cached.references),
            None => Arc::new(References::from_pod(pod)),
        };
        let cached = CacheEntry {
            revision: pod.revision,
            source,
            references: Arc::clone(&references),
        };
        self.0.insert(pod.key.clone(), cached);
        references
    }

    /// Drops the entries of pods that have left the node.
    pub(crate) fn retain(&mut self, is_on_node: impl Fn(&Key) -> bool) {
        self.0.retain(|pod, _| is_on_node(pod));
    }
}

/// The parts of a pod that can hold references, as raw JSON.
#[derive(Deserialize)]
struct RawPod<'a> {
    #[serde(borrow)]
    spec: &'a RawValue,
    #[serde(borrow, default)]
    status: RawStatus<'a>,
}

/// Names the resource claims that were created from templates and for extended resources.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct RawStatus<'a> {
    #[serde(borrow)]
    resource_claim_statuses: Option<&'a RawValue>,
    #[serde(borrow)]
    extended_resource_claim_status: Option<&'a RawValue>,
}

/// A hash that changes when the references of a pod may have changed; `None` if the pod cannot be decoded.
fn source(pod: &Object) -> Option<u64> {
    let bytes = pod.bytes();
    let RawPod { spec, status } = serde_json::from_slice(&bytes).ok()?;
    let claim_statuses = [
        status.resource_claim_statuses,
        status.extended_resource_claim_status,
    ]
    .map(|it| it.map(RawValue::get));
    let mut hasher = DefaultHasher::new();
    (spec.get(), claim_statuses).hash(&mut hasher);
    Some(hasher.finish())
}

/// The keys of the ConfigMaps, Secrets and claims that a pod refers to.
pub(crate) struct References(pub(crate) BTreeSet<Key>);

impl References {
    fn from_pod(object: &Object) -> Self {
        let mut collector = Collector {
            namespace: Arc::clone(&object.key.namespace),
            keys: BTreeSet::new(),
        };
        if let Ok(pod) = object.typed::<Pod>() {
            collector.pod(&pod);
        }
        Self(collector.keys)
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
        self.add(
            devices::CLAIMS,
            extended::claim_name(pod).unwrap_or_default(),
        );
        let Some(spec) = &pod.spec else { return };
        for secret in spec.image_pull_secrets.iter().flatten() {
            self.secret(&secret.name);
        }
        for volume in spec.volumes.iter().flatten() {
            self.volume(volume);
        }
        let init = spec.init_containers.iter().flatten();
        for container in spec.containers.iter().chain(init) {
            self.environment(container.env.as_ref(), container.env_from.as_ref());
        }
        for container in spec.ephemeral_containers.iter().flatten() {
            self.environment(container.env.as_ref(), container.env_from.as_ref());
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

    fn environment(
        &mut self,
        variables: Option<&Vec<EnvVar>>,
        sources: Option<&Vec<EnvFromSource>>,
    ) {
        let variables = variables.into_iter().flatten();
        for from in variables.filter_map(|variable| variable.value_from.as_ref()) {
            if let Some(source) = &from.config_map_key_ref {
                self.config_map(&source.name);
            }
            if let Some(source) = &from.secret_key_ref {
                self.secret(&source.name);
            }
        }
        for from in sources.into_iter().flatten() {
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
            self.keys
                .insert(Key::new(resource, Arc::clone(&self.namespace), name));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_base::resources::PODS;
    use kontiki_state::Header;
    use serde_json::json;

    use super::*;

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
            "containers": [{"name": "m", "env": [
                {"name": "A", "valueFrom": {"configMapKeyRef": {"name": "c4", "key": "k"}}},
                {"name": "B", "valueFrom": {"secretKeyRef": {"name": "s4", "key": "k"}}},
                {"name": "PLAIN", "value": "v"},
            ]}],
        }});
        let bytes = Bytes::from(serde_json::to_vec(&pod).unwrap());
        let pod = Object::new(Key::new(PODS, "web", "p"), 1, 1, Header::default(), bytes);
        let References(keys) = References::from_pod(&pod);
        let names: Vec<String> = keys.iter().map(Key::to_string).collect();
        assert_eq!(
            names.join(" "),
            "configmaps/web/c1 configmaps/web/c2 configmaps/web/c3 \
            configmaps/web/c4 persistentvolumeclaims/web/p-v2 persistentvolumeclaims/web/v1 \
            secrets/web/pull secrets/web/s1 secrets/web/s2 secrets/web/s3 secrets/web/s4"
        );
    }
    #[test]
    fn references_are_recomputed_only_if_they_may_have_changed() {
        let mut cache = ReferenceCache::default();
        let mut get = |revision, pod: serde_json::Value| {
            let bytes = Bytes::from(serde_json::to_vec(&pod).unwrap());
            let key = Key::new(PODS, "web", "p");
            cache.get(&Object::new(key, revision, 1, Header::default(), bytes))
        };
        let volume = |name: &str| json!({"volumes": [{"name": "a", "configMap": {"name": name}}]});
        let first = get(1, json!({"spec": volume("c1")}));
        let status = json!({"phase": "Running"});
        let second = get(2, json!({"spec": volume("c1"), "status": status}));
        assert!(Arc::ptr_eq(&first, &second), "only the phase changed");
        let third = get(3, json!({"spec": volume("c2"), "status": status}));
        assert!(third.0.contains(&Key::new(CONFIG_MAPS, "web", "c2")));
        let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}]});
        assert!(get(4, json!({"spec": spec, "status": status})).0.is_empty());
        let claims = json!([{"name": "gpu", "resourceClaimName": "p-gpu"}]);
        let status = json!({"resourceClaimStatuses": claims});
        let fifth = get(5, json!({"spec": spec, "status": status}));
        assert!(fifth.0.contains(&Key::new(devices::CLAIMS, "web", "p-gpu")));
    }
}
