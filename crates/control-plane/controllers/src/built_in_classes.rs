//! The classes that every cluster has: of the nodes' Ingress proxies, of volumes in directories of the nodes, and of pods that a node
//! or the whole cluster depends on. A missing class is created; what users change of one stays.

use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, Resource};
use kontiki_kinds::cluster::priority_class;
use serde::Serialize;

use crate::plan::Plan;
use crate::view::{View, resource_of};
use crate::{Controller, Error, Watch, WorkKey, everything, ingress, persistent_volumes};

/// The controller.
pub struct BuiltInClasses;

impl Controller for BuiltInClasses {
    fn name(&self) -> &'static str {
        "built-in-classes-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: priority_class::RESOURCE,
                map: everything,
            },
            Watch {
                resource: "ingressclasses.networking.k8s.io",
                map: everything,
            },
            Watch {
                resource: "storageclasses.storage.k8s.io",
                map: everything,
            },
        ]
    }

    fn initial(&self) -> Vec<WorkKey> {
        vec![WorkKey::all()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        for (name, value, description) in priority_class::SYSTEM_CLASSES {
            let class = PriorityClass {
                metadata: ObjectMeta {
                    name: Some(name.into()),
                    ..ObjectMeta::default()
                },
                value,
                description: Some(description.into()),
                ..PriorityClass::default()
            };
            ensure(&mut plan, view, &class);
        }
        ensure(&mut plan, view, &ingress::class());
        ensure(&mut plan, view, &persistent_volumes::local_path_class());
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
