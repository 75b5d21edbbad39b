//! The files of volumes that project API objects: ConfigMaps, Secrets, tokens, certificates and the
//! downward API.

use std::path::Path;

use k8s_openapi::api::core::v1::{
    DownwardAPIVolumeFile, KeyToPath, Pod, ServiceAccountTokenProjection, Volume, VolumeProjection,
};
use kontiki_agent_core::cache::references::{ObjectKind, ReferencedObjects};
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_core::pod::downward_api::{PodAddresses, field, resource};

use super::Error;
use super::atomic_writer::{File, Files};
use crate::VolumeManager;
use crate::pod_certificates::Credential;

const DEFAULT_MODE: i32 = 0o644;
/// The mode of tokens that only one user or group may read.
const PRIVATE_MODE: u32 = 0o600;
/// How much larger the volumes of a pod may be than one copy of each of its ConfigMaps and Secrets.
/// A pod could otherwise project one value of 1 MiB to 30,000 paths.
const MAX_EXTRA_BYTES: usize = 32 << 20;
/// The size that a file or directory counts as besides its content: a block, or a page of a tmpfs.
const ENTRY_BYTES: usize = 4096;

/// The space that a file takes, with the directories in its path.
pub(super) fn size_on_disk(path: &str, content: &[u8]) -> usize {
    Path::new(path).components().count() * ENTRY_BYTES + content.len()
}

/// The sources of one type in the projected volumes that a pod uses, with the name of their volume.
pub(super) fn sources<T>(
    pod: &Pod,
    of_type: fn(&VolumeProjection) -> Option<&T>,
) -> std::vec::IntoIter<(&str, &T)> {
    let mut found = Vec::new();
    for volume in pod.used_volumes() {
        let all = volume.projected.iter().flat_map(|it| it.sources.iter().flatten());
        found.extend(all.filter_map(of_type).map(|source| (volume.name.as_str(), source)));
    }
    found.into_iter()
}

/// Collects the files of a pod's volumes, one volume after the other.
pub struct Projection<'a> {
    volumes: &'a VolumeManager,
    pod: &'a Pod,
    addresses: &'a PodAddresses,
    objects: ReferencedObjects<'a>,
    /// See [`only_user`].
    user: Option<u32>,
    /// The remaining bytes for all volumes together. A file stays counted if another one replaces
    /// it.
    bytes_left: usize,
    /// The default mode and the files of the current volume.
    mode: i32,
    files: Files,
}

impl<'a> Projection<'a> {
    pub fn new(volumes: &'a VolumeManager, pod: &'a Pod, addresses: &'a PodAddresses) -> Self {
        Self {
            volumes,
            pod,
            addresses,
            objects: ReferencedObjects::new(&volumes.cache, pod.namespace()),
            user: only_user(pod),
            bytes_left: MAX_EXTRA_BYTES,
            mode: DEFAULT_MODE,
            files: Files::new(),
        }
    }

    pub fn files(&mut self, volume: &Volume) -> Result<Files, Error> {
        let added = self.add_volume(volume);
        let files = std::mem::take(&mut self.files);
        added.map(|()| files)
    }

    fn add_volume(&mut self, volume: &Volume) -> Result<(), Error> {
        if let Some(source) = &volume.config_map {
            self.mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            self.add_object(
                ObjectKind::ConfigMap,
                &source.name,
                source.items.as_deref(),
                source.optional,
            )
        } else if let Some(source) = &volume.secret {
            self.mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            let name = source.secret_name.as_deref().unwrap_or_default();
            self.add_object(ObjectKind::Secret, name, source.items.as_deref(), source.optional)
        } else if let Some(source) = &volume.downward_api {
            self.mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            self.add_fields(source.items.as_deref())
        } else if let Some(source) = &volume.projected {
            self.mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            source.sources.iter().flatten().try_for_each(|source| self.add(&volume.name, source))
        } else {
            Err(Error::UnsupportedVolume)
        }
    }

    fn add(&mut self, volume: &str, source: &VolumeProjection) -> Result<(), Error> {
        if let Some(map) = &source.config_map {
            self.add_object(ObjectKind::ConfigMap, &map.name, map.items.as_deref(), map.optional)?;
        }
        if let Some(secret) = &source.secret {
            self.add_object(
                ObjectKind::Secret,
                &secret.name,
                secret.items.as_deref(),
                secret.optional,
            )?;
        }
        if let Some(fields) = &source.downward_api {
            self.add_fields(fields.items.as_deref())?;
        }
        if let Some(token) = &source.service_account_token {
            self.add_token(token)?;
        }
        if let Some(bundle) = &source.cluster_trust_bundle {
            self.insert_private(&bundle.path, self.volumes.trust_bundles.get(bundle)?)?;
        }
        if let Some(certificate) = &source.pod_certificate {
            let Credential { key, chain, .. } =
                self.volumes.certificates.get(self.pod, volume, certificate)?;
            for (path, content) in [
                (&certificate.credential_bundle_path, format!("{key}{chain}")),
                (&certificate.key_path, key),
                (&certificate.certificate_chain_path, chain),
            ] {
                if let Some(path) = path.as_deref().filter(|path| !path.is_empty()) {
                    self.insert_private(path, content)?;
                }
            }
        }
        Ok(())
    }

    /// Adds all keys of an object as files, or the listed ones at their paths.
    fn add_object(
        &mut self,
        kind: ObjectKind,
        name: &str,
        items: Option<&[KeyToPath]>,
        optional: Option<bool>,
    ) -> Result<(), Error> {
        let is_optional = optional == Some(true);
        let is_first_use = !self.objects.contains(kind, name);
        let object = match self.objects.get(kind, name) {
            Some(object) => object,
            None if is_optional => return Ok(()),
            None => return Err(Error::NotFound(kind.lowercase(), name.to_owned())),
        };
        if is_first_use {
            self.bytes_left +=
                object.all().map(|(key, bytes)| size_on_disk(key, bytes)).sum::<usize>();
        }
        let Some(items) = items.filter(|items| !items.is_empty()) else {
            return object.all().try_for_each(|(key, bytes)| self.insert(key, None, bytes.clone()));
        };
        for KeyToPath { key, path, mode, .. } in items {
            match object.data.get(key).or(object.binary_data.get(key)) {
                Some(bytes) => self.insert(path, *mode, bytes.clone())?,
                None if is_optional => {}
                None => {
                    return Err(Error::MissingKey(kind.lowercase(), name.to_owned(), key.clone()));
                }
            }
        }
        Ok(())
    }

    fn insert(
        &mut self,
        path: &str,
        mode: Option<i32>,
        bytes: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        self.insert_file(path, File::new(bytes, mode.unwrap_or(self.mode) as u32))
    }

    fn insert_file(&mut self, path: &str, file: File) -> Result<(), Error> {
        let left = self.bytes_left.checked_sub(size_on_disk(path, &file.bytes));
        self.bytes_left = left.ok_or(Error::ProjectionTooLarge(MAX_EXTRA_BYTES >> 20))?;
        self.files.insert(path.to_owned(), file);
        Ok(())
    }

    /// Adds fields of the pod and resources of its containers (the downward API).
    fn add_fields(&mut self, items: Option<&[DownwardAPIVolumeFile]>) -> Result<(), Error> {
        for item in items.unwrap_or_default() {
            let text = match (&item.field_ref, &item.resource_field_ref) {
                (Some(reference), _) => field(self.pod, self.addresses, &reference.field_path)?,
                (None, Some(reference)) => {
                    let name = reference.container_name.as_deref().unwrap_or("");
                    let container =
                        self.pod.container(name).ok_or(Error::UnknownContainer(name.to_owned()))?;
                    resource(&self.volumes.node, self.pod, container, reference)?
                }
                (None, None) => String::new(),
            };
            self.insert(&item.path, item.mode, text)?;
        }
        Ok(())
    }

    /// Adds a token that was fetched before (`tokens`).
    fn add_token(&mut self, source: &ServiceAccountTokenProjection) -> Result<(), Error> {
        let token = self.volumes.tokens.get(self.pod, source);
        self.insert_private(&source.path, token.ok_or(Error::MissingToken)?)
    }

    /// Adds a file that only the pod's user and `fsGroup` may read, if the pod sets either.
    fn insert_private(&mut self, path: &str, content: String) -> Result<(), Error> {
        let owner = self.user;
        let mode = if owner.is_some() || self.pod.fs_group().is_some() {
            PRIVATE_MODE
        } else {
            self.mode as u32
        };
        let file = File { owner, ..File::new(content, mode) };
        self.insert_file(path, file)
    }
}

/// The user that all containers of the pod run as, or `None` if that is unknown or they differ.
fn only_user(pod: &Pod) -> Option<u32> {
    let pod_level = pod.spec().security_context.as_ref().and_then(|context| context.run_as_user);
    let all = pod.init_containers().iter().chain(&pod.spec().containers);
    let mut users = all.map(|container| {
        container.security_context.as_ref().and_then(|context| context.run_as_user).or(pod_level)
    });
    let first = users.next()??;
    let is_one = users.all(|user| user == Some(first));
    if is_one { u32::try_from(first).ok() } else { None }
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

    #[test]
    fn one_copy_of_each_object_is_free_and_further_ones_are_limited() {
        let agent = crate::testing::agent_in(None);
        let data = json!({"data": {"a": "x".repeat((1 << 20) - ENTRY_BYTES)}});
        let map =
            |idx: usize| crate::testing::change("configmaps", "", &idx.to_string(), "", &data);
        agent.cache.apply(true, (0..4).map(map).collect());
        let pod = Pod::default();
        let addresses = PodAddresses {
            pod_ip: None,
            pod_ipv6: None,
            host_ip: agent.node.ip(),
            host_ipv6: None,
        };
        let mut projection = Projection::new(&agent.volumes, &pod, &addresses);
        let volume = |idx: usize| {
            let volume = json!({"name": "v", "configMap": {"name": (idx % 4).to_string()}});
            serde_json::from_value(volume).unwrap()
        };
        let n_volumes = (0..100).map_while(|idx| projection.files(&volume(idx)).ok()).count();
        assert_eq!(n_volumes, 4 + (MAX_EXTRA_BYTES >> 20));
    }
}
