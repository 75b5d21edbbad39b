//! A volume is in use while it is bound to a claim, attached to a node, or has to be deleted by its
//! driver. Removing it earlier would leak the storage.

use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_apimachinery::volumes::PV_PROTECTION_FINALIZER;
use kontiki_base::resources::{CSI_DRIVERS, PERSISTENT_VOLUMES, VOLUME_ATTACHMENTS};

use super::protect;
use crate::framework::prelude::*;
use crate::storage::csi::{is_attached, volume_of_attachment, volumes_of_driver};
use crate::storage::persistent_volumes::is_left_to_driver;

pub struct VolumeProtection;

impl Controller for VolumeProtection {
    fn name(&self) -> &'static str {
        "pv-protection-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            PERSISTENT_VOLUMES => own_key,
            VOLUME_ATTACHMENTS => volume_of_attachment,
            CSI_DRIVERS => volumes_of_driver,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if let Some(volume) = view.get::<PersistentVolume>("", &key.name)? {
            let status = volume.status.as_ref();
            let is_bound = status.and_then(|it| it.phase.as_deref()) == Some("Bound");
            protect(&mut plan, &volume.object, PV_PROTECTION_FINALIZER, || {
                Ok(is_bound
                    || is_attached(view, volume.name())?
                    || is_left_to_driver(view, &volume)?)
            })?;
        }
        Ok(plan)
    }
}
