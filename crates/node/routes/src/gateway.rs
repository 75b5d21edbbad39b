//! The Gateway API: parses its objects, decides which routes may attach to which listeners, and translates HTTPRoutes into
//! rules.
//!
//! The controllers that write statuses and the dispatcher that sends routes to nodes ask the same functions, so a route is
//! served exactly when its status says so. Both say how to look around by `World`.

mod duration;
mod listener;
mod route;
#[cfg(test)]
mod tests;
mod types;

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
pub use listener::{ListenerState, listeners, routes_of_gateway};
pub use route::{Evaluated, Parent, evaluate};
pub use types::{
    Gateway, GatewayClass, GatewayListener, GatewaySpec, HttpRoute, HttpRouteSpec, ObjectRef,
    ParentRef, ReferenceGrant,
};

/// The API's group.
pub const GROUP: &str = "gateway.networking.k8s.io";
/// Resource id of GatewayClasses.
pub const CLASSES: &str = "gatewayclasses.gateway.networking.k8s.io";
/// Resource id of Gateways.
pub const GATEWAYS: &str = "gateways.gateway.networking.k8s.io";
/// Resource id of HTTPRoutes.
pub const HTTP_ROUTES: &str = "httproutes.gateway.networking.k8s.io";
/// Resource id of ReferenceGrants.
pub const GRANTS: &str = "referencegrants.gateway.networking.k8s.io";
/// The controller that our GatewayClass names.
pub const CONTROLLER: &str = "kontiki.io/gateway";

/// Why something is not so: the reason of a condition and its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Why {
    /// One word of the Gateway API's.
    pub reason: &'static str,
    /// A sentence.
    pub message: String,
}

impl Why {
    fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }
}

/// The objects around a Gateway or a route.
pub trait World {
    /// A Gateway of a class that is ours.
    fn gateway(&self, namespace: &str, name: &str) -> Option<Arc<Gateway>>;
    /// The ReferenceGrants of a namespace.
    fn grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrant>>;
    /// Whether a selector matches the labels of a namespace.
    fn selects(&self, selector: &LabelSelector, namespace: &str) -> bool;
    /// Whether a Service is there, and has the port.
    fn has_port(&self, namespace: &str, service: &str, port: i32) -> bool;
    /// Whether a Secret is there, and has a certificate and its key.
    fn has_certificate(&self, namespace: &str, secret: &str) -> bool;
}

/// Whether an object of one namespace may name one of another, or of its own.
fn may_name(
    world: &dyn World,
    (from_kind, from_namespace): (&str, &str),
    (group, kind, namespace, name): (&str, &str, &str, &str),
) -> bool {
    from_namespace == namespace
        || world.grants(namespace).iter().any(|grant| {
            let spec = &grant.spec;
            let from = |it: &ObjectRef| {
                it.group == GROUP
                    && it.kind == from_kind
                    && it.namespace.as_deref() == Some(from_namespace)
            };
            let to = |it: &ObjectRef| {
                let named = it.name.as_str();
                it.group == group && it.kind == kind && (named.is_empty() || named == name)
            };
            spec.from.iter().any(from) && spec.to.iter().any(to)
        })
}
