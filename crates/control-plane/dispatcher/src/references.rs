//! The ConfigMaps, Secrets, volume claims and resource claims that a pod refers to, and that its node may therefore read.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, Pod, Volume};
use kontiki_apimachinery::volumes::claims_of;
use kontiki_kinds::resource::devices;
use kontiki_kinds::resource::devices::{Behind, behind, entries};
use kontiki_state::{Key, Object, Revision};
use serde::Deserialize;
use serde_json::value::RawValue;

/// Resource id of claims.
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";

/// What each pod of a node names, kept from one revision to the next: most are statuses, which name nothing new.
#[derive(Default)]
pub(crate) struct Named(BTreeMap<Key, Known>);

struct Known {
    revision: Revision,
    source: Option<u64>,
    references: Arc<References>,
}

impl Named {
    /// What a pod names.
    pub(crate) fn by(&mut self, pod: &Object) -> Arc<References> {
        let known = self.0.get(&pod.key);
        if let Some(known) = known.filter(|known| known.revision == pod.revision) {
            return Arc::clone(&known.references);
        }
        let source = source(pod);
        let same = known.filter(|known| source.is_some() && known.source == source);
        let references = match same {
            Some(known) => Arc::clone(&known.references),
            None => Arc::new(References::of(pod)),
        };
        let known = Known {
            revision: pod.revision,
            source,
            references: Arc::clone(&references),
        };
        self.0.insert(pod.key.clone(), known);
        references
    }

    /// Forgets the pods that are not the node's any more.
    pub(crate) fn retain(&mut self, is_here: impl Fn(&Key) -> bool) {
        self.0.retain(|pod, _| is_here(pod));
    }
}

/// The parts of a pod that say what it names, as text.
#[derive(Deserialize)]
struct Source<'a> {
    #[serde(borrow)]
    spec: &'a RawValue,
    #[serde(borrow, default)]
    status: Made<'a>,
}

/// Claims that were made from its templates.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct Made<'a> {
    #[serde(borrow)]
    resource_claim_statuses: Option<&'a RawValue>,
}

/// A number that changes when the references of a pod may have changed; `None` if unknown.
fn source(pod: &Object) -> Option<u64> {
    let bytes = pod.bytes();
    let Source { spec, status } = serde_json::from_slice(&bytes).ok()?;
    let made = status.resource_claim_statuses.map(RawValue::get);
    let mut hasher = DefaultHasher::new();
    (spec.get(), made).hash(&mut hasher);
    Some(hasher.finish())
}

/// Keys of the ConfigMaps, Secrets and claims that a pod names.
pub(crate) struct References(pub(crate) BTreeSet<Key>);

impl References {
    fn of(object: &Object) -> Self {
        let mut found = Found {
            namespace: Arc::clone(&object.key.namespace),
            keys: BTreeSet::new(),
        };
        if let Ok(pod) = object.typed::<Pod>() {
            found.pod(&pod);
        }
        Self(found.keys)
    }
}

struct Found {
    namespace: Arc<str>,
    keys: BTreeSet<Key>,
}

impl Found {
    fn pod(&mut self, pod: &Pod) {
        for name in claims_of(pod) {
            self.add(CLAIMS, &name);
        }
        for entry in entries(pod) {
            if let Behind::Claim(name) = behind(pod, entry) {
                self.add(devices::CLAIMS, name);
            }
        }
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
        if let Some(name) = volume
            .secret
            .as_ref()
            .and_then(|it| it.secret_name.as_ref())
        {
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
        self.add("configmaps", name);
    }

    fn secret(&mut self, name: &str) {
        self.add("secrets", name);
    }

    fn add(&mut self, resource: &str, name: &str) {
        if !name.is_empty() {
            self.keys
                .insert(Key::new(resource, Arc::clone(&self.namespace), name));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_state::Header;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_way_to_name_a_config_map_or_secret_is_found() {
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
        let pod = Object::new(Key::new("pods", "web", "p"), 1, 1, Header::default(), bytes);
        let names: Vec<String> = References::of(&pod).0.iter().map(Key::to_string).collect();
        assert_eq!(
            names.join(" "),
            "configmaps/web/c1 configmaps/web/c2 configmaps/web/c3 \
            configmaps/web/c4 persistentvolumeclaims/web/p-v2 persistentvolumeclaims/web/v1 \
            secrets/web/pull secrets/web/s1 secrets/web/s2 secrets/web/s3 secrets/web/s4"
        );
    }
    #[test]
    fn what_a_pod_names_is_found_again_only_where_it_may_differ() {
        let mut named = Named::default();
        let mut by = |revision, pod: serde_json::Value| {
            let bytes = Bytes::from(serde_json::to_vec(&pod).unwrap());
            let key = Key::new("pods", "web", "p");
            named.by(&Object::new(key, revision, 1, Header::default(), bytes))
        };
        let volume = |name: &str| json!({"volumes": [{"name": "a", "configMap": {"name": name}}]});
        let first = by(1, json!({"spec": volume("c1")}));
        let status = json!({"phase": "Running"});
        let second = by(2, json!({"spec": volume("c1"), "status": status}));
        assert!(Arc::ptr_eq(&first, &second), "a status names nothing");
        let third = by(3, json!({"spec": volume("c2"), "status": status}));
        assert!(third.0.contains(&Key::new("configmaps", "web", "c2")));
        let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}]});
        assert!(by(4, json!({"spec": spec, "status": status})).0.is_empty());
        let made =
            json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": "p-gpu"}]});
        let made = by(5, json!({"spec": spec, "status": made}));
        assert!(made.0.contains(&Key::new(devices::CLAIMS, "web", "p-gpu")));
    }
}
