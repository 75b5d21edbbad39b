//! Translates a pod's volume into the request to its driver.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, SecretReference, Volume};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::pod::{PodExt as _, is_read_only_volume};
use kontiki_apimachinery::volumes::LOCAL_PATH;

use super::{Error, sha256_hex};
use crate::claims;

#[derive(Debug, Default)]
pub(super) struct VolumeRequest {
    /// The name of the volume's directory. It is the name of the inline volume, or of the
    /// PersistentVolume.
    pub name: String,
    pub driver: String,
    pub handle: String,
    pub is_inline: bool,
    pub is_block: bool,
    pub access_modes: Vec<String>,
    pub fs_type: String,
    pub mount_options: Vec<String>,
    pub fs_group: Option<i64>,
    pub is_read_only: bool,
    pub attributes: BTreeMap<String, String>,
    pub stage_secret: Option<(String, String)>,
    pub publish_secret: Option<(String, String)>,
}

impl VolumeRequest {
    /// Fails unless the driver's `volumeLifecycleModes` allow this volume. Pod Security relies on
    /// this check, because the author of a pod can choose any attributes for an inline volume.
    pub(super) fn check_lifecycle_mode(&self, driver_spec: &CSIDriverSpec) -> Result<(), Error> {
        let mode = if self.is_inline { "Ephemeral" } else { "Persistent" };
        let modes = driver_spec.volume_lifecycle_modes.as_deref().unwrap_or_default();
        if modes.iter().any(|it| it == mode) || (modes.is_empty() && !self.is_inline) {
            return Ok(());
        }
        Err(Error::UnsupportedMode { mode, driver: self.driver.clone() })
    }

    /// Whether `fsGroup` applies, according to the driver's `fsGroupPolicy`. It never applies to a
    /// read-only volume.
    pub(super) fn uses_fs_group(&self, driver_spec: &CSIDriverSpec) -> bool {
        match driver_spec.fs_group_policy.as_deref() {
            _ if self.is_read_only || self.is_block => false,
            Some("None") => false,
            Some("File") => true,
            _ => {
                !self.fs_type.is_empty()
                    && self.access_modes.iter().any(|it| it.starts_with("ReadWriteOnce"))
            }
        }
    }
}

/// The request for a pod's volume, or `None` if it is not a CSI volume.
pub(super) fn volume_request(
    cache: &ObjectCache,
    pod: &Pod,
    volume: &Volume,
) -> Option<VolumeRequest> {
    let fs_group = pod.spec().security_context.as_ref().and_then(|context| context.fs_group);
    if let Some(source) = &volume.csi {
        let secret = source.node_publish_secret_ref.as_ref();
        return Some(VolumeRequest {
            name: volume.name.clone(),
            driver: source.driver.clone(),
            // A unique and stable handle.
            handle: format!(
                "csi-{}",
                sha256_hex(&format!("{}{}{}", pod.namespace(), pod.uid(), volume.name))
            ),
            is_inline: true,
            is_block: false,
            access_modes: vec!["ReadWriteOnce".to_owned()],
            fs_type: source.fs_type.clone().unwrap_or_default(),
            mount_options: Vec::new(),
            fs_group,
            is_read_only: source.read_only == Some(true),
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            stage_secret: None,
            publish_secret: secret.map(|it| (pod.namespace().to_owned(), it.name.clone())),
        });
    }
    let claim = claims::name(pod, volume)?;
    // A claim can name any volume, so check that the volume is bound to this claim.
    let found = claims::volume(cache, pod, &claim).ok()?;
    let name = found.metadata.name?;
    let spec = found.spec?;
    let source = spec.csi.filter(|source| source.driver != LOCAL_PATH)?;
    let secret = |named: Option<SecretReference>| {
        let named = named?;
        named.namespace.zip(named.name)
    };
    Some(VolumeRequest {
        name,
        driver: source.driver,
        handle: source.volume_handle,
        is_inline: false,
        is_block: spec.volume_mode.as_deref() == Some("Block"),
        access_modes: spec.access_modes.unwrap_or_default(),
        fs_type: source.fs_type.unwrap_or_default(),
        mount_options: spec.mount_options.unwrap_or_default(),
        fs_group,
        is_read_only: source.read_only == Some(true) || is_read_only_volume(volume),
        attributes: source.volume_attributes.unwrap_or_default(),
        stage_secret: secret(source.node_stage_secret_ref),
        publish_secret: secret(source.node_publish_secret_ref),
    })
}

pub(super) fn secrets(
    cache: &ObjectCache,
    named: &Option<(String, String)>,
) -> Result<BTreeMap<String, String>, Error> {
    let Some((namespace, name)) = named else {
        return Ok(BTreeMap::new());
    };
    cache.secret_texts(namespace, name).ok_or_else(|| Error::MissingSecret(name.clone()))
}
