//! Creates, deletes and expands volumes of CSI drivers that have no sidecar containers (upstream
//! leaves this to the `external-provisioner` and the `external-resizer`). The file systems of all
//! drivers are expanded on the nodes.

mod expand;
mod provision;

pub use expand::expand;
use k8s_openapi::api::core::v1::{PersistentVolume, SecretReference};
use kontiki_apimachinery::volumes::PV_PROTECTION_FINALIZER;
pub use provision::{PROVISIONING_FINALIZER, is_provisioning, provision};
use serde_json::json;

use super::PROVISIONED_BY;
use crate::framework::prelude::*;
use crate::storage::csi::{Call, Driver, NO_READY_NODE, is_attached, secrets};

/// The annotations with the namespace and the name of the Secret that is needed to delete a volume.
const DELETION_SECRET: [&str; 2] = [
    "volume.kubernetes.io/provisioner-deletion-secret-namespace",
    "volume.kubernetes.io/provisioner-deletion-secret-name",
];
/// The retry delay for failures whose end causes no watch event.
const RETRY_MS: u64 = 30_000;

/// The sidecar-less driver that provisioned a volume. `None` for pre-provisioned volumes, whose
/// storage must not be deleted.
pub fn deleter<'a>(
    view: &'a View<'a>,
    volume: &'a PersistentVolume,
) -> Result<Option<Driver<'a>>, Error> {
    let provisioner = annotation(&volume.metadata, PROVISIONED_BY);
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    match source.filter(|source| provisioner == Some(source.driver.as_str())) {
        Some(source) => Driver::served(view, &source.driver),
        None => Ok(None),
    }
}

/// Asks the driver to delete a released volume, then deletes the PersistentVolume. Drivers with
/// sidecars do this themselves.
pub fn delete(
    view: &View<'_>,
    volume: &Stored<PersistentVolume>,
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
    let is_deleted = volume.object.header.deleting
        && !finalizers.any(|finalizer| finalizer == PV_PROTECTION_FINALIZER);
    if is_deleted || is_attached(view, volume.name())? {
        return Ok(());
    }
    let [namespace, name] = DELETION_SECRET.map(|name| annotation(&volume.metadata, name));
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
            let message = request.err();
            let message = message.unwrap_or_else(|| NO_READY_NODE.to_owned());
            plan.warn(volume, "VolumeFailedDelete", message);
            plan.requeue_after_ms(RETRY_MS);
            return Ok(());
        }
    };
    match driver.call(plan, node, "DeleteVolume", volume.uid(), &request) {
        Call::Pending => {}
        Call::Done(_) | Call::Unknown => {
            plan.delete_released(&volume.object, PV_PROTECTION_FINALIZER)
        }
        Call::Failed { message, .. } => plan.warn(volume, "VolumeFailedDelete", message),
    }
    Ok(())
}
