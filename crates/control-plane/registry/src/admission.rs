//! The interface through which the writes of components reach the API server's admission plugins.

use std::sync::Arc;

use futures::future::BoxFuture;
use kontiki_base::status::Status;
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_state::Op;
use serde_json::Value;

use crate::lazy_object::LazyObject;

/// The operation of an admission request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Also a POST to a subresource, such as a binding or an eviction.
    Create,
    /// A change of an object or subresource, by any verb.
    Update,
    Delete,
    /// A stream to a pod, node or Service.
    Connect,
}

impl Operation {
    /// The spelling in webhook rules and AdmissionReviews.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The component that writes. Admission sees it as the user that it would be in Kubernetes.
#[derive(Debug, Clone)]
pub enum Actor {
    Controller {
        name: &'static str,
        field_manager: &'static str,
    },
    Scheduler,
    /// The agent of the named node.
    Node(Arc<str>),
}

impl Actor {
    pub fn user_name(&self) -> String {
        match self {
            Self::Controller { name, .. } => format!("system:serviceaccount:kube-system:{name}"),
            Self::Scheduler => "system:kube-scheduler".to_owned(),
            Self::Node(name) => format!("system:node:{name}"),
        }
    }

    pub const fn groups(&self) -> &'static [&'static str] {
        match self {
            Self::Controller { .. } => &[
                "system:serviceaccounts",
                "system:serviceaccounts:kube-system",
                "system:authenticated",
            ],
            Self::Scheduler => &["system:authenticated"],
            Self::Node(_) => &["system:nodes", "system:authenticated"],
        }
    }

    pub const fn field_manager(&self) -> &'static str {
        match self {
            Self::Controller { field_manager, .. } => field_manager,
            Self::Scheduler => "kube-scheduler",
            Self::Node(_) => "kubelet",
        }
    }
}

/// Describes a write to the admission plugins.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    pub actor: &'a Actor,
    pub operation: Operation,
    /// The stored version of the kind.
    pub kind: &'a Kind,
    pub subresource: Option<Subresource>,
    pub namespace: &'a str,
    /// Empty for a create with a generated name, which the validating phase finds in the object.
    pub name: &'a str,
    /// The stored object of an update or delete. `Admission::handles` is called without it.
    pub old: Option<&'a Value>,
}

/// A chain of admission plugins.
pub trait Admission: Send + Sync {
    /// Whether any plugin applies to the write. Called for every write, so it must be cheap.
    fn handles(&self, write: &Attributes<'_>) -> bool;

    /// Runs the mutating phase.
    fn mutate<'a>(
        &'a self,
        write: &'a Attributes<'a>,
        new: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>>;

    /// Runs the validating phase. `new` is `None` for a delete. Plugins add the updates of
    /// ResourceQuotas to `charges`, which already holds those of earlier writes in the same
    /// transaction.
    fn validate<'a>(
        &'a self,
        write: &'a Attributes<'a>,
        new: Option<&'a mut LazyObject>,
        charges: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>>;
}

/// The chain without plugins, for tests and simulations that have no API server.
pub struct AdmitAll;

impl Admission for AdmitAll {
    fn handles(&self, _: &Attributes<'_>) -> bool {
        false
    }

    fn mutate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }

    fn validate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: Option<&'a mut LazyObject>,
        _: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }
}
