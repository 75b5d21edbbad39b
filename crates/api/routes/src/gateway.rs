//! The Gateway API: parses its objects, decides which routes may attach to which listeners, and
//! translates HTTPRoutes into rules.
//!
//! The controllers that write statuses and the dispatcher that sends routes to nodes call the same
//! functions, so a route is served exactly when its status says so. Both look up other objects
//! through an `ObjectResolver`.

mod duration;
mod listener;
mod problems;
mod route;
#[cfg(test)]
mod tests;
mod types;

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
pub use kontiki_base::resources::{
    GATEWAY_CLASSES as CLASSES, GATEWAYS, HTTP_ROUTES, REFERENCE_GRANTS as GRANTS,
};
pub use listener::{ListenerState, listeners, routes_of_gateway};
pub use problems::{gateway_problems, route_problems};
pub use route::{EvaluatedRoute, ParentStatus, evaluate};
pub use types::{
    Gateway, GatewayClass, GatewayListener, GatewaySpec, HttpRoute, HttpRouteSpec, ObjectRef,
    ParentRef, ReferenceGrant,
};

pub const GROUP: &str = "gateway.networking.k8s.io";
/// The `controllerName` of the built-in GatewayClass.
pub const CONTROLLER: &str = "kontiki.io/gateway";

/// The reason and message of a condition that is false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionReason {
    /// One of the reasons that the Gateway API defines, such as `RefNotPermitted`.
    pub reason: &'static str,
    pub message: String,
}

impl ConditionReason {
    fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// Looks up the objects that Gateways and routes refer to.
pub trait ObjectResolver {
    /// A Gateway, if it exists and Kontiki implements its class.
    fn gateway(&self, namespace: &str, name: &str) -> Option<Arc<Gateway>>;
    /// The ReferenceGrants of a namespace.
    fn grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrant>>;
    /// Whether a selector matches the labels of a namespace.
    fn namespace_matches(&self, selector: &LabelSelector, namespace: &str) -> bool;
    /// Whether a Service exists and has the port.
    fn has_port(&self, namespace: &str, service: &str, port: i32) -> bool;
    /// Whether a Secret exists and contains a certificate and its key.
    fn has_certificate(&self, namespace: &str, secret: &str) -> bool;
}

/// Whether a reference stays within its namespace, or is allowed by a ReferenceGrant.
fn is_reference_allowed(
    resolver: &dyn ObjectResolver,
    (from_kind, from_namespace): (&str, &str),
    (group, kind, namespace, name): (&str, &str, &str, &str),
) -> bool {
    from_namespace == namespace
        || resolver.grants(namespace).iter().any(|grant| {
            let spec = &grant.spec;
            let from = |it: &ObjectRef| {
                it.group == GROUP
                    && it.kind == from_kind
                    && it.namespace.as_deref() == Some(from_namespace)
            };
            let to = |it: &ObjectRef| {
                let granted_name = it.name.as_str();
                it.group == group
                    && it.kind == kind
                    && (granted_name.is_empty() || granted_name == name)
            };
            spec.from.iter().any(from) && spec.to.iter().any(to)
        })
}
