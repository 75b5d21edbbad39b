//! Warnings about objects that a node cannot apply as specified. The agent records them as events.

use std::fmt::Display;

use crate::ServiceName;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    pub api_version: &'static str,
    pub kind: &'static str,
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub reason: &'static str,
    pub message: String,
}

impl Warning {
    pub fn for_service(name: &ServiceName, reason: &'static str, message: String) -> Self {
        Self { api_version: "v1", kind: "Service", name: name.to_string(), reason, message }
    }

    pub(crate) fn policy_set_aside(name: &str, cause: &dyn Display) -> Self {
        Self {
            api_version: "networking.k8s.io/v1",
            kind: "NetworkPolicy",
            name: name.to_owned(),
            reason: "PolicyNotApplied",
            message: format!("this policy isolates its pods but allows no traffic: {cause}"),
        }
    }
}
