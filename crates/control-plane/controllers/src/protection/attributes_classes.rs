//! A VolumeAttributesClass is in use if any volume or claim has or requests it.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kontiki_apimachinery::volumes::ATTRIBUTES_CLASS_IN_USE;
use kontiki_state::Object;

use super::protect;
use crate::plan::Plan;
use crate::view::View;
use crate::{Controller, Error, Watch, WorkKey, itself};

const CLASSES: &str = "volumeattributesclasses.storage.k8s.io";

/// The controller.
pub struct AttributesClassProtection;

impl Controller for AttributesClassProtection {
    fn name(&self) -> &'static str {
        "volumeattributesclass-protection-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: CLASSES,
                map: itself,
            },
            Watch {
                resource: "persistentvolumes",
                map: classes_that_wait,
            },
            Watch {
                resource: "persistentvolumeclaims",
                map: classes_that_wait,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        if let Some(class) = view.snapshot.find(CLASSES, "", &key.name) {
            protect(&mut plan, &class, ATTRIBUTES_CLASS_IN_USE, || {
                let volumes = view.list::<PersistentVolume>(None)?;
                let claims = view.list::<PersistentVolumeClaim>(None)?;
                Ok(volumes.iter().any(|volume| has(volume, &key.name))
                    || claims.iter().any(|claim| names(claim, &key.name)))
            })?;
        }
        Ok(plan)
    }
}

fn has(volume: &PersistentVolume, class: &str) -> bool {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.volume_attributes_class_name.as_deref()) == Some(class)
}

fn names(claim: &PersistentVolumeClaim, class: &str) -> bool {
    let (spec, status) = (claim.spec.as_ref(), claim.status.as_ref());
    let wanted = spec.and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let current = status.and_then(|it| it.current_volume_attributes_class_name.as_deref());
    let change = status.and_then(|it| it.modify_volume_status.as_ref());
    let next = change.and_then(|it| it.target_volume_attributes_class_name.as_deref());
    [wanted, current, next].contains(&Some(class))
}

/// Anything that may name a class → the classes that are being deleted: seldom any.
fn classes_that_wait(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let classes = view.snapshot.list(CLASSES, None, None);
    let classes = classes.filter(|class| class.header.deleting);
    classes.map(|class| WorkKey::of(&class)).collect()
}
