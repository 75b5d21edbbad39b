//! The input of a kind's own admission beyond the object: the user, the time, and access to other objects.
//!
//! This is the part of upstream's admission plugins that a kind carries itself (`Hooks::admit`): the priority of a pod,
//! the default class of an Ingress, the requester of a certificate. The API server runs it for requests, and what
//! commits controllers' plans for theirs. Not here: quotas, webhooks, policies.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::kind::Subresource;

/// Who asks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Requester<'a> {
    /// Name.
    pub name: &'a str,
    /// Unique id, empty when unknown.
    pub uid: &'a str,
    /// Groups.
    pub groups: &'a [String],
    /// What else the authenticator knows.
    pub extra: Option<&'a BTreeMap<String, Vec<String>>>,
}

/// Objects as they are, at one revision.
pub trait Objects {
    /// One object of a resource such as `ingressclasses.networking.k8s.io`.
    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Arc<Value>>;
    /// All objects of a resource, in all namespaces. For resources with few objects only.
    fn list(&self, resource: &str) -> Vec<Arc<Value>>;
}

/// What admission may look at.
#[derive(Clone, Copy)]
pub struct Admission<'a> {
    /// The user; the name is empty for the system itself.
    pub requester: Requester<'a>,
    /// Now, RFC 3339.
    pub now: &'a str,
    /// The part of the object that is written.
    pub subresource: Option<Subresource>,
    /// The other objects.
    pub objects: &'a dyn Objects,
}

/// The request is refused (403) for this reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Denied(pub String);
