//! Creates the namespaces that every cluster has.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Namespace;
use kontiki_base::resources::NAMESPACES;

use crate::framework::prelude::*;

const SYSTEM: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

pub struct SystemNamespaces;

impl Controller for SystemNamespaces {
    fn name(&self) -> &'static str {
        "system-namespaces-controller"
    }

    fn field_manager(&self) -> &'static str {
        "kube-apiserver"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NAMESPACES => singleton_key]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        for name in SYSTEM {
            if view.snapshot.find(NAMESPACES, "", name).is_none() {
                let labels =
                    BTreeMap::from([("kubernetes.io/metadata.name".into(), name.to_owned())]);
                plan.create(&Namespace {
                    metadata: ObjectMeta {
                        name: Some(name.into()),
                        labels: Some(labels),
                        ..ObjectMeta::default()
                    },
                    ..Namespace::default()
                });
            }
        }
        Ok(plan)
    }
}
