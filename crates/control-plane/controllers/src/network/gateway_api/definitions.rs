//! The CustomResourceDefinitions of the Gateway API, and the built-in GatewayClass.
//!
//! Existing definitions are never changed, even if they are from another release of the Gateway
//! API. Missing ones are created.

use kontiki_routes::gateway::{CLASSES, CONTROLLER};
use kontiki_routes::{definitions, ingress};
use kontiki_scheme::custom::CRD_RESOURCE;
use serde_json::json;

use crate::framework::prelude::*;

pub struct Definitions;

impl Controller for Definitions {
    fn name(&self) -> &'static str {
        "gateway-api-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![CRD_RESOURCE => singleton_key, CLASSES => singleton_key]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let missing = |name: &str| view.snapshot.find(CRD_RESOURCE, "", name).is_none();
        for definition in definitions::matching(missing) {
            plan.create_unowned(CRD_RESOURCE, definition);
        }
        // The GatewayClass can only be created once its CRD is established.
        let name = ingress::CLASS;
        let is_served = view.kinds.by_resource(CLASSES).is_some();
        if is_served && view.snapshot.find(CLASSES, "", name).is_none() {
            let class = json!({
                "apiVersion": "gateway.networking.k8s.io/v1",
                "kind": "GatewayClass",
                "metadata": {"name": name},
                "spec": {"controllerName": CONTROLLER, "description": "The proxy of each node."},
            });
            plan.create_value(CLASSES, class);
        }
        Ok(plan)
    }
}
