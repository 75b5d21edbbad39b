//! The Gateway API: parses its objects, decides which listeners are served and which routes attach
//! to them, and translates routes into rules.
//!
//! ```text
//! Gateways, ListenerSets ─▶ `Gateways` ─┐
//! BackendTLSPolicies ─────▶ `Policies` ─┴─▶ `evaluate` ─▶ the statuses and rules of one route
//! ```
//!
//! The controllers that write statuses and the dispatcher that sends routes to nodes call the same
//! functions, so a route is served exactly when its status says so. Both look up other objects
//! through an `ObjectResolver`.

mod attachment;
mod backend;
mod conflicts;
mod duration;
mod kind;
mod listener;
mod matches;
mod parent;
mod policy;
mod problems;
mod references;
mod route;
pub mod status;
#[cfg(test)]
mod tests;
mod types;

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

pub use attachment::serving_parents;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
pub use kind::RouteKind;
pub use kontiki_base::resources::{
    BACKEND_TLS_POLICIES, GATEWAY_CLASSES as CLASSES, GATEWAYS, GRPC_ROUTES, HTTP_ROUTES,
    LISTENER_SETS, REFERENCE_GRANTS as GRANTS, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES,
};
pub use listener::ListenerState;
pub use parent::{GatewayAddresses, Gateways, Parent, ParentKey, ParentKind};
pub use policy::{Policies, PolicyState};
pub use route::{Context, EvaluatedRoute, ParentStatus, evaluate};
pub use types::{
    Address, BackendTlsPolicy, Gateway, GatewayClass, GatewayListener, GatewaySpec, ListenerSet,
    Method, ObjectRef, ParentRef, ReferenceGrant, Route, RouteMatch, RouteSpec,
};

use crate::{ReservedHosts, Transport};

pub const GROUP: &str = "gateway.networking.k8s.io";
/// The `controllerName` of the built-in GatewayClass.
pub const CONTROLLER: &str = "kontiki.io/gateway";
/// The key of a ConfigMap that contains CA certificates.
pub const CA_KEY: &str = "ca.crt";

/// The reason and message of a condition that is false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionReason {
    /// Usually one of the reasons that the Gateway API defines, such as `RefNotPermitted`.
    pub reason: &'static str,
    pub message: String,
}

impl ConditionReason {
    fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// The namespace and the name of an object. It is displayed as `namespace/name`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectName {
    pub namespace: String,
    pub name: String,
}

impl ObjectName {
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    pub fn of(metadata: &ObjectMeta) -> Self {
        let [namespace, name] = [&metadata.namespace, &metadata.name].map(Option::as_deref);
        Self::new(namespace.unwrap_or_default(), name.unwrap_or_default())
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.namespace, self.name)
    }
}

/// The sort key that decides conflicts: the oldest object wins, and then the first by name. An
/// object that is being created may have no creation time yet.
fn precedence(metadata: &ObjectMeta) -> (bool, String, String) {
    let created = crate::created(metadata);
    (created.is_empty(), created, ObjectName::of(metadata).to_string())
}

/// Looks up what the Gateway API's objects depend on.
pub trait ObjectResolver {
    /// The ReferenceGrants of a namespace.
    fn grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrant>>;
    /// Whether a selector matches the labels of a namespace.
    fn namespace_matches(&self, selector: &LabelSelector, namespace: &str) -> bool;
    fn service(&self, name: &ObjectName) -> Option<Arc<Service>>;
    /// Whether a Secret exists and contains a certificate and its key.
    fn has_certificate(&self, secret: &ObjectName) -> bool;
    /// Whether a ConfigMap exists and has a certificate under [`CA_KEY`].
    fn has_ca_bundle(&self, config_map: &ObjectName) -> bool;
    fn reserved_hosts(&self) -> Arc<ReservedHosts>;
    fn addresses(&self, gateway: &Gateway) -> GatewayAddresses;
    /// Describes what already uses a port, so that Gateways cannot have it. An example is `the
    /// API`. `address` is a Gateway's dedicated address, or `None` for the shared addresses.
    fn port_user(&self, address: Option<IpAddr>, transport: Transport, port: u16)
    -> Option<String>;
    /// The hosts of the rules of all served Ingresses, as users write them.
    fn ingress_hosts(&self) -> &BTreeSet<String>;
}
