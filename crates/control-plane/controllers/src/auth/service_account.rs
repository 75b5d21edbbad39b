//! The ServiceAccount `default` of every namespace.

use k8s_openapi::api::core::v1::ServiceAccount;
use kontiki_base::resources::{NAMESPACES, SERVICE_ACCOUNTS};

use crate::framework::prelude::*;
use crate::namespace_key;

pub struct ServiceAccountController;

impl Controller for ServiceAccountController {
    fn name(&self) -> &'static str {
        "serviceaccount-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NAMESPACES => own_key, SERVICE_ACCOUNTS => namespace_key]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let existing = view.snapshot.find(SERVICE_ACCOUNTS, &key.name, "default");
        if existing.is_none() && namespace_is_active(view, &key.name) {
            plan.create(&ServiceAccount {
                metadata: ObjectMeta {
                    name: Some("default".into()),
                    namespace: Some(key.name.to_string()),
                    ..ObjectMeta::default()
                },
                ..ServiceAccount::default()
            });
        }
        Ok(plan)
    }
}
