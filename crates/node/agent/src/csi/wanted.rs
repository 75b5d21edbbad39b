//! Translates a pod's volume into the request to its driver.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, Secret, SecretReference, Volume};
use k8s_openapi::api::storage::v1::CSIDriverSpec;
use kontiki_apimachinery::volumes::LOCAL_PATH;

use super::hex;
use super::messages::Capability;
use crate::mirror::resource as ids;
use crate::node::Node;
use crate::pod::{PodExt as _, claims, volumes};

/// A volume as a pod wants it.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// Name of its folder: the volume's, or the persistent volume's.
    pub name: String,
    pub driver: String,
    pub handle: String,
    /// It lives and dies with its pod.
    pub is_inline: bool,
    pub capability: Capability,
    pub is_read_only: bool,
    pub attributes: BTreeMap<String, String>,
    /// Namespace and name.
    pub stage_secret: Option<(String, String)>,
    pub publish_secret: Option<(String, String)>,
}

impl Wanted {
    /// Whether files of a volume may change their group: as the driver's object says, or where they are one node's own. Where
    /// nothing may change, that neither.
    pub(super) fn takes_group(&self, about: &CSIDriverSpec) -> bool {
        match about.fs_group_policy.as_deref() {
            _ if self.is_read_only => false,
            Some("None") => false,
            Some("File") => true,
            _ => !self.is_inline && self.capability.is_for_one_node(),
        }
    }
}

/// What a volume of a pod asks of a driver; `None` for volumes of other kinds.
pub(super) fn wanted(node: &Node, pod: &Pod, volume: &Volume) -> Option<Wanted> {
    if let Some(source) = &volume.csi {
        let secret = source.node_publish_secret_ref.as_ref();
        return Some(Wanted {
            name: volume.name.clone(),
            driver: source.driver.clone(),
            // Upstream's: unique, and the same each time.
            handle: format!(
                "csi-{}",
                hex(&format!("{}{}{}", pod.namespace(), pod.uid(), volume.name))
            ),
            is_inline: true,
            capability: Capability::of_pod(source.fs_type.as_deref()),
            is_read_only: source.read_only == Some(true),
            attributes: source.volume_attributes.clone().unwrap_or_default(),
            stage_secret: None,
            publish_secret: secret.map(|it| (pod.namespace().to_owned(), it.name.clone())),
        });
    }
    let claim = claims::name(pod, volume)?;
    // A claim may name whatever volume it likes: that one has to agree.
    let found = claims::volume(node, pod, &claim).ok()?;
    let (name, spec) = (found.metadata.name?, found.spec?);
    let source = spec
        .csi
        .clone()
        .filter(|source| source.driver != LOCAL_PATH)?;
    let secret = |named: Option<SecretReference>| {
        let named = named?;
        named.namespace.zip(named.name)
    };
    Some(Wanted {
        name,
        driver: source.driver,
        handle: source.volume_handle,
        is_inline: false,
        capability: Capability::of_volume(source.fs_type.as_deref(), &spec),
        is_read_only: source.read_only == Some(true) || volumes::is_read_only(volume),
        attributes: source.volume_attributes.unwrap_or_default(),
        stage_secret: secret(source.node_stage_secret_ref),
        publish_secret: secret(source.node_publish_secret_ref),
    })
}

/// What a secret holds, for a driver.
pub(super) fn secrets(
    node: &Node,
    named: &Option<(String, String)>,
) -> Result<BTreeMap<String, String>, String> {
    let Some((namespace, name)) = named else {
        return Ok(BTreeMap::new());
    };
    let secret: Option<Secret> = node.mirror.get(ids::SECRETS, namespace, name);
    let secret = secret.ok_or_else(|| format!("secret \"{name}\" not found"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let data = secret.data.unwrap_or_default().into_iter();
    Ok(data.map(|(key, value)| (key, text(&value.0))).collect())
}
