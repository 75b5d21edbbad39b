//! Creates, deletes and expands volumes of CSI drivers that have no sidecar containers (upstream leaves this to the
//! `external-provisioner` and the `external-resizer`). The file systems of all drivers are expanded on the nodes.

mod grow;
mod make;

pub use grow::grow;
use k8s_openapi::api::core::v1::{PersistentVolume, SecretReference};
use kontiki_apimachinery::volumes::VOLUME_IN_USE;
pub use make::{BEING_MADE, is_being_made, make};
use serde_json::json;

use super::{PROVISIONED_BY, annotation};
use crate::Error;
use crate::csi::{Call, Driver, is_attached, secrets};
use crate::plan::Plan;
use crate::view::{Found, View};

/// Annotations of a volume with the secret by which it is deleted: namespace and name.
const DELETION_SECRET: [&str; 2] = [
    "volume.kubernetes.io/provisioner-deletion-secret-namespace",
    "volume.kubernetes.io/provisioner-deletion-secret-name",
];
/// Pause before something is tried again that no change will tell of.
const RETRY_MS: u64 = 30_000;

/// The driver that deletes a volume when it is asked from here. What was there before its object is not ours to destroy.
pub fn deleter<'a>(
    view: &'a View<'a>,
    volume: &'a PersistentVolume,
) -> Result<Option<Driver<'a>>, Error> {
    let maker = annotation(volume.metadata.annotations.as_ref(), PROVISIONED_BY);
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    match source.filter(|source| maker == Some(source.driver.as_str())) {
        Some(source) => Driver::served(view, &source.driver),
        None => Ok(None),
    }
}

/// Has a volume deleted that nobody claims any more, and then its object. Others delete those of other drivers.
pub fn delete(
    view: &View<'_>,
    volume: &Found<PersistentVolume>,
    plan: &mut Plan,
) -> Result<(), Error> {
    let spec = volume.spec.as_ref();
    let Some(source) = spec.and_then(|spec| spec.csi.as_ref()) else {
        return Ok(());
    };
    let Some(driver) = deleter(view, volume)? else {
        return Ok(());
    };
    let mut finalizers = volume.metadata.finalizers.iter().flatten();
    let is_deleted =
        volume.object.header.deleting && !finalizers.any(|finalizer| finalizer == VOLUME_IN_USE);
    if is_deleted || is_attached(view, volume.name())? {
        return Ok(());
    }
    let [namespace, name] =
        DELETION_SECRET.map(|name| annotation(volume.metadata.annotations.as_ref(), name));
    let named = name.map(|name| SecretReference {
        name: Some(name.to_owned()),
        namespace: namespace.map(str::to_owned),
    });
    let nodes = driver.nodes(Some(volume));
    let request = secrets(view, named.as_ref())?
        .map(|secrets| json!({"volume_id": source.volume_handle, "secrets": secrets}));
    let (node, request) = match (nodes.first(), request) {
        (Some((node, _)), Ok(request)) => (node.name(), request),
        (_, request) => {
            let why = request.err();
            let why = why.unwrap_or_else(|| "no node with the driver answers".to_owned());
            plan.warn(volume, "VolumeFailedDelete", why);
            plan.requeue_after_ms(RETRY_MS);
            return Ok(());
        }
    };
    match driver.call(plan, node, "DeleteVolume", volume.uid(), &request) {
        Call::Asked => {}
        Call::Done(_) | Call::Unknown => plan.delete_released(&volume.object, VOLUME_IN_USE),
        Call::Failed { why, .. } => plan.warn(volume, "VolumeFailedDelete", why),
    }
    Ok(())
}
