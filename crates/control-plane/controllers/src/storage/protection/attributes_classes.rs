//! A VolumeAttributesClass is in use if any volume or claim has or requests it.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_apimachinery::volumes::VAC_PROTECTION_FINALIZER;
use kontiki_base::resources::{
    PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_ATTRIBUTES_CLASSES,
};

use super::protect;
use crate::framework::prelude::*;

pub struct AttributesClassProtection;

impl Controller for AttributesClassProtection {
    fn name(&self) -> &'static str {
        "volumeattributesclass-protection-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            VOLUME_ATTRIBUTES_CLASSES => own_key,
            PERSISTENT_VOLUMES => terminating_classes,
            PERSISTENT_VOLUME_CLAIMS => terminating_classes,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if let Some(class) = view.snapshot.find(VOLUME_ATTRIBUTES_CLASSES, "", &key.name) {
            protect(&mut plan, &class, VAC_PROTECTION_FINALIZER, || {
                let volumes = view.list::<PersistentVolume>(None)?;
                let claims = view.list::<PersistentVolumeClaim>(None)?;
                Ok(volumes.iter().any(|volume| volume_uses(volume, &key.name))
                    || claims.iter().any(|claim| claim_uses(claim, &key.name)))
            })?;
        }
        Ok(plan)
    }
}

fn volume_uses(volume: &PersistentVolume, class: &str) -> bool {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.volume_attributes_class_name.as_deref()) == Some(class)
}

fn claim_uses(claim: &PersistentVolumeClaim, class: &str) -> bool {
    let spec = claim.spec.as_ref();
    let status = claim.status.as_ref();
    let desired = spec.and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let current = status.and_then(|it| it.current_volume_attributes_class_name.as_deref());
    let change = status.and_then(|it| it.modify_volume_status.as_ref());
    let next = change.and_then(|it| it.target_volume_attributes_class_name.as_deref());
    [desired, current, next].contains(&Some(class))
}

/// Maps any object to the classes that are being deleted, usually none.
fn terminating_classes(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let classes = view.snapshot.list(VOLUME_ATTRIBUTES_CLASSES, None, None);
    let classes = classes.filter(|class| class.header.deleting);
    classes.map(|class| WorkKey::for_object(&class)).collect()
}
