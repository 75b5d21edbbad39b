//! The files of volumes that project API objects: ConfigMaps, Secrets, tokens, certificates and the downward API.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, Secret, ServiceAccountTokenProjection,
    Volume, VolumeProjection,
};
use kontiki_base::resources;

use super::Error;
use super::atomic_writer::{File, Files};
use crate::containers::downward_api::{PodAddresses, field, resource};
use crate::pod::{PodExt as _, entries};
use crate::volumes::VolumeManager;
use crate::volumes::pod_certificates::Credential;

const DEFAULT_MODE: i32 = 0o644;
/// The mode of tokens that only one user or group may read.
const PRIVATE_MODE: u32 = 0o600;

pub fn files(
    volumes: &VolumeManager,
    pod: &Pod,
    addresses: &PodAddresses,
    volume: &Volume,
) -> Result<Files, Error> {
    let start = |mode: Option<i32>| Projection {
        volumes,
        pod,
        addresses,
        mode: mode.unwrap_or(DEFAULT_MODE),
        files: Files::new(),
    };
    let projection = if let Some(source) = &volume.config_map {
        let mut projection = start(source.default_mode);
        projection.add_config_map(&source.name, source.items.as_deref(), source.optional)?;
        projection
    } else if let Some(source) = &volume.secret {
        let mut projection = start(source.default_mode);
        let name = source.secret_name.as_deref().unwrap_or_default();
        projection.add_secret(name, source.items.as_deref(), source.optional)?;
        projection
    } else if let Some(source) = &volume.downward_api {
        let mut projection = start(source.default_mode);
        projection.add_fields(source.items.as_deref())?;
        projection
    } else if let Some(source) = &volume.projected {
        let mut projection = start(source.default_mode);
        for source in source.sources.iter().flatten() {
            projection.add(&volume.name, source)?;
        }
        projection
    } else {
        return Err(Error::UnsupportedVolume);
    };
    Ok(projection.files)
}

/// The sources of one type in the projected volumes that a pod uses, with the name of their volume.
pub(super) fn sources<T>(
    pod: &Pod,
    of_type: fn(&VolumeProjection) -> Option<&T>,
) -> std::vec::IntoIter<(&str, &T)> {
    let mut found = Vec::new();
    for volume in pod.used_volumes() {
        let all = volume
            .projected
            .iter()
            .flat_map(|it| it.sources.iter().flatten());
        found.extend(
            all.filter_map(of_type)
                .map(|source| (volume.name.as_str(), source)),
        );
    }
    found.into_iter()
}

/// Collects the files of a volume.
struct Projection<'a> {
    volumes: &'a VolumeManager,
    pod: &'a Pod,
    addresses: &'a PodAddresses,
    mode: i32,
    files: Files,
}

impl Projection<'_> {
    fn add(&mut self, volume: &str, source: &VolumeProjection) -> Result<(), Error> {
        if let Some(map) = &source.config_map {
            self.add_config_map(&map.name, map.items.as_deref(), map.optional)?;
        }
        if let Some(secret) = &source.secret {
            self.add_secret(&secret.name, secret.items.as_deref(), secret.optional)?;
        }
        if let Some(fields) = &source.downward_api {
            self.add_fields(fields.items.as_deref())?;
        }
        if let Some(token) = &source.service_account_token {
            self.add_token(token)?;
        }
        if let Some(bundle) = &source.cluster_trust_bundle {
            self.insert_private(&bundle.path, self.volumes.trust_bundles.get(bundle)?);
        }
        if let Some(certificate) = &source.pod_certificate {
            let Credential { key, chain, .. } =
                self.volumes
                    .certificates
                    .get(self.pod, volume, certificate)?;
            for (path, content) in [
                (&certificate.credential_bundle_path, format!("{key}{chain}")),
                (&certificate.key_path, key),
                (&certificate.certificate_chain_path, chain),
            ] {
                if let Some(path) = path.as_deref().filter(|path| !path.is_empty()) {
                    self.insert_private(path, content);
                }
            }
        }
        Ok(())
    }

    fn add_config_map(
        &mut self,
        name: &str,
        items: Option<&[KeyToPath]>,
        optional: Option<bool>,
    ) -> Result<(), Error> {
        let (cache, namespace) = (&self.volumes.cache, self.pod.namespace());
        let map: Option<ConfigMap> = cache.get(resources::CONFIG_MAPS, namespace, name);
        let data = map.as_ref().map(|map| {
            let texts = entries(map.data.as_ref()).map(|(key, text)| (&**key, text.as_bytes()));
            let binary = entries(map.binary_data.as_ref()).map(|(key, bytes)| (&**key, &*bytes.0));
            texts.chain(binary).collect()
        });
        self.select(data, items, optional, "configmap", name)
    }

    fn add_secret(
        &mut self,
        name: &str,
        items: Option<&[KeyToPath]>,
        optional: Option<bool>,
    ) -> Result<(), Error> {
        let namespace = self.pod.namespace();
        let secret: Option<Secret> = self.volumes.cache.get(resources::SECRETS, namespace, name);
        let data = secret.as_ref().map(|secret| {
            entries(secret.data.as_ref())
                .map(|(key, bytes)| (&**key, &*bytes.0))
                .collect()
        });
        self.select(data, items, optional, "secret", name)
    }

    /// Adds all keys of an object as files, or the listed ones at their paths.
    fn select(
        &mut self,
        data: Option<BTreeMap<&str, &[u8]>>,
        items: Option<&[KeyToPath]>,
        optional: Option<bool>,
        kind: &'static str,
        name: &str,
    ) -> Result<(), Error> {
        let is_optional = optional == Some(true);
        let data = match data {
            Some(data) => data,
            None if is_optional => return Ok(()),
            None => return Err(Error::NotFound(kind, name.to_owned())),
        };
        let Some(items) = items.filter(|items| !items.is_empty()) else {
            for (key, bytes) in data {
                self.insert(key, None, bytes);
            }
            return Ok(());
        };
        for item in items {
            match data.get(item.key.as_str()) {
                Some(bytes) => self.insert(&item.path, item.mode, *bytes),
                None if is_optional => {}
                None => return Err(Error::MissingKey(kind, name.to_owned(), item.key.clone())),
            }
        }
        Ok(())
    }

    fn insert(&mut self, path: &str, mode: Option<i32>, bytes: impl Into<Vec<u8>>) {
        let mode = mode.unwrap_or(self.mode) as u32;
        self.files.insert(path.to_owned(), File::new(bytes, mode));
    }

    /// Adds fields of the pod and resources of its containers (the downward API).
    fn add_fields(&mut self, items: Option<&[DownwardAPIVolumeFile]>) -> Result<(), Error> {
        for item in items.unwrap_or_default() {
            let text = match (&item.field_ref, &item.resource_field_ref) {
                (Some(reference), _) => field(self.pod, self.addresses, &reference.field_path)?,
                (None, Some(reference)) => {
                    let name = reference.container_name.as_deref().unwrap_or("");
                    let container = self.pod.container(name);
                    let container = container.ok_or(Error::UnknownContainer(name.to_owned()))?;
                    resource(&self.volumes.node, container, reference)?
                }
                (None, None) => String::new(),
            };
            self.insert(&item.path, item.mode, text);
        }
        Ok(())
    }

    /// Adds a token that was fetched before (`tokens`).
    fn add_token(&mut self, source: &ServiceAccountTokenProjection) -> Result<(), Error> {
        let token = self.volumes.tokens.get(self.pod, source);
        self.insert_private(&source.path, token.ok_or(Error::MissingToken)?);
        Ok(())
    }

    /// Adds a file that only the pod's user and group may read, if the pod has these.
    fn insert_private(&mut self, path: &str, content: String) {
        let owner = only_user(self.pod);
        let mode = if owner.is_some() || self.pod.fs_group().is_some() {
            PRIVATE_MODE
        } else {
            self.mode as u32
        };
        let file = File {
            owner,
            ..File::new(content, mode)
        };
        self.files.insert(path.to_owned(), file);
    }
}

/// The user that all containers of the pod run as, or `None` if that is unknown or they differ.
fn only_user(pod: &Pod) -> Option<u32> {
    let pod_level = pod.spec().security_context.as_ref();
    let pod_level = pod_level.and_then(|context| context.run_as_user);
    let all = pod.init_containers().iter().chain(&pod.spec().containers);
    let mut users = all.map(|container| {
        let own = container.security_context.as_ref();
        own.and_then(|context| context.run_as_user).or(pod_level)
    });
    let first = users.next()??;
    let is_one = users.all(|user| user == Some(first));
    u32::try_from(first).ok().filter(|_| is_one)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn token_owner_is_the_common_user_of_all_containers() {
        let user = |spec: serde_json::Value| {
            let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec}));
            only_user(&pod.unwrap())
        };
        let as_user = |user: i64| json!({"name": "c", "securityContext": {"runAsUser": user}});
        let plain = json!({"name": "c"});
        assert_eq!(user(json!({"containers": [plain]})), None);
        assert_eq!(user(json!({"containers": [as_user(5), plain]})), None);
        assert_eq!(user(json!({"containers": [as_user(5), as_user(6)]})), None);
        let pod_level = json!({"runAsUser": 5});
        let spec = json!({
            "securityContext": pod_level,
            "initContainers": [plain],
            "containers": [as_user(5), plain],
        });
        assert_eq!(user(spec), Some(5));
    }
}
