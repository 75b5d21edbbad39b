//! The input of a kind's admission hook besides the object: the user, the time, and access to other
//! objects.
//!
//! Kinds implement some of upstream's admission plugins themselves (`Hooks::admit`): the priority
//! of a pod, the default class of an Ingress, the requester of a certificate. The hooks run for the
//! writes of clients and of controllers. Not here: quotas, webhooks and admission policies.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_base::resources::ResourceId;
use serde_json::Value;

use crate::kind::Subresource;

#[derive(Debug, Clone, Copy, Default)]
pub struct Requester<'a> {
    pub name: &'a str,
    /// Unique id, empty when unknown.
    pub uid: &'a str,
    pub groups: &'a [String],
    /// Additional attributes from the authenticator.
    pub extra: Option<&'a BTreeMap<String, Vec<String>>>,
}

/// Read access to the stored objects at one revision.
pub trait ObjectReader {
    /// One object of a resource such as `ingressclasses.networking.k8s.io`.
    fn get(&self, resource: &ResourceId, namespace: &str, name: &str) -> Option<Arc<Value>>;
    /// All objects of a resource, in all namespaces. For resources with few objects only.
    fn list(&self, resource: &ResourceId) -> Vec<Arc<Value>>;
}

/// The context of an admission hook.
#[derive(Clone, Copy)]
pub struct AdmissionContext<'a> {
    /// The user; the name is empty for the system itself.
    pub requester: Requester<'a>,
    /// The current time, in RFC 3339.
    pub now: &'a str,
    pub subresource: Option<Subresource>,
    pub objects: &'a dyn ObjectReader,
}

/// Admission has rejected the request (403), for this reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Denied(pub String);
