//! A volume is in use while it is bound to a claim, attached to a node, or has to be deleted by its driver. Without its object,
//! nobody would know of the storage that is left.

use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_apimachinery::volumes::VOLUME_IN_USE;

use super::protect;
use crate::csi::{ATTACHMENTS, is_attached, volume_of_attachment, volumes_of_driver};
use crate::persistent_volumes::is_left_to_driver;
use crate::plan::Plan;
use crate::view::View;
use crate::{Controller, Error, Watch, WorkKey, itself};

/// The controller.
pub struct VolumeProtection;

impl Controller for VolumeProtection {
    fn name(&self) -> &'static str {
        "pv-protection-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: "persistentvolumes",
                map: itself,
            },
            Watch {
                resource: ATTACHMENTS,
                map: volume_of_attachment,
            },
            Watch {
                resource: "csidrivers.storage.k8s.io",
                map: volumes_of_driver,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        if let Some(volume) = view.get::<PersistentVolume>("", &key.name)? {
            let status = volume.status.as_ref();
            let is_bound = status.and_then(|it| it.phase.as_deref()) == Some("Bound");
            protect(&mut plan, &volume.object, VOLUME_IN_USE, || {
                Ok(is_bound
                    || is_attached(view, volume.name())?
                    || is_left_to_driver(view, &volume)?)
            })?;
        }
        Ok(plan)
    }
}
