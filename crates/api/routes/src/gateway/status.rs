//! Reads the status of a route. The status has one entry for each parent Gateway, written by that
//! Gateway's controller.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;

use super::backend::BACKEND_NOT_FOUND;
use super::{CONTROLLER, ParentRef, RouteSpec};

/// A route of any kind, with its status. This is a separate type because `Route`, which the
/// controllers use, leaves out the status.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct RouteWithStatus {
    pub metadata: ObjectMeta,
    pub spec: RouteSpec,
    pub status: RouteStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct RouteStatus {
    pub parents: Vec<RouteParentStatus>,
}

/// What the controller of one Gateway reports about a route.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteParentStatus {
    pub parent_ref: ParentRef,
    controller_name: String,
    conditions: Vec<Condition>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Condition {
    r#type: String,
    status: String,
    pub reason: String,
    pub message: String,
}

impl RouteStatus {
    /// The entries whose Gateways have accepted the route.
    pub fn accepting_parents(&self) -> Vec<&RouteParentStatus> {
        self.parents.iter().filter(|it| it.condition("Accepted", "True").is_some()).collect()
    }
}

impl RouteParentStatus {
    /// Whether the built-in controller has written the entry.
    pub fn is_own(&self) -> bool {
        self.controller_name == CONTROLLER
    }

    /// The condition that says why the Gateway rejected the route, or `None` if there is no
    /// rejection.
    pub fn rejection(&self) -> Option<&Condition> {
        self.condition("Accepted", "False")
    }

    /// The condition that reports a reference which cannot be resolved, if there is one.
    pub fn unresolved_reference(&self) -> Option<&Condition> {
        self.condition("ResolvedRefs", "False")
    }

    /// The condition of type `type_`, if it has the given status.
    fn condition(&self, type_: &str, status: &str) -> Option<&Condition> {
        self.conditions.iter().find(|it| it.r#type == type_).filter(|it| it.status == status)
    }
}

impl Condition {
    /// Whether the condition says that a Service or its port does not exist.
    pub fn is_backend_missing(&self) -> bool {
        self.reason == BACKEND_NOT_FOUND
    }
}
