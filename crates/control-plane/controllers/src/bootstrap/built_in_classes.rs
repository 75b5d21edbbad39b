//! Creates the built-in classes: the IngressClass of the nodes' proxies, the StorageClasses
//! `local-path` and `standby`, and the system PriorityClasses. A missing class is recreated, but
//! users' changes to an existing one are kept.

use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::{Metadata, Resource};
use kontiki_base::resources::{INGRESS_CLASSES, PRIORITY_CLASSES, STORAGE_CLASSES};
use kontiki_kinds::cluster::priority_class;
use serde::Serialize;

use crate::framework::prelude::*;
use crate::framework::view::resource_of;
use crate::network::ingress;
use crate::storage::persistent_volumes;

pub struct BuiltInClasses;

impl Controller for BuiltInClasses {
    fn name(&self) -> &'static str {
        "built-in-classes-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            PRIORITY_CLASSES => singleton_key,
            INGRESS_CLASSES => singleton_key,
            STORAGE_CLASSES => singleton_key,
        ]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        for (name, value, description) in priority_class::SYSTEM_CLASSES {
            let class = PriorityClass {
                metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
                value: Some(value),
                description: Some(description.into()),
                ..PriorityClass::default()
            };
            ensure(&mut plan, view, &class);
        }
        ensure(&mut plan, view, &ingress::class());
        ensure(&mut plan, view, &persistent_volumes::local_path_class());
        ensure(&mut plan, view, &persistent_volumes::standby_class());
        Ok(plan)
    }
}

fn ensure<T>(plan: &mut Plan, view: &View<'_>, class: &T)
where
    T: Resource + Metadata<Ty = ObjectMeta> + Serialize,
{
    let name = class.metadata().name.as_deref().unwrap_or_default();
    if view.snapshot.find(&resource_of::<T>(), "", name).is_none() {
        plan.create(class);
    }
}
