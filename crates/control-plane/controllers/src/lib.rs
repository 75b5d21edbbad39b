//! The controllers as pure functions, `reconcile(&View, key) -> Plan`. Each one is a file and a
//! line in `CONTROLLERS`.
//!
//! A controller remembers nothing: it compares the actual with the desired state and returns what
//! is missing. It must be idempotent, because it runs again after every change and every failure.
//! The view provides indexes and summaries, so that a reconcile need not read what has not changed.
//!
//! Not here: tokio, a clock, or randomness (the write path generates names and UIDs). Controllers
//! never call each other's `reconcile` and only interact through objects, although related ones
//! share helper functions.

mod auth;
mod bootstrap;
pub mod commit;
mod controllers;
mod framework;
mod gc;
mod network;
mod node;
mod storage;
mod workloads;

use std::sync::Arc;
use std::time::Duration;

pub use auth::certificates::CertificateSigner;
pub use controllers::{CONTROLLERS, Role, map_object, map_update};
pub use framework::api_request::{ApiRequest, ApiResponse, ApiResponses};
pub use framework::indexes::Indexes;
pub use framework::partial_pod::PartialPod;
pub use framework::plan::{CreateReport, EventRecord, Plan, Propagation, Write};
pub use framework::view::{OwnerId, Settings, Stored, View, typed, with_metadata};
use kontiki_base::resources::{NAMESPACES, PODS, ResourceId};
pub use kontiki_queries::{NeighbourVerdict, NeighbourVerdicts};
use kontiki_state::{Event, Object};

use crate::framework::pods::may_have_address;

/// The key that a controller reconciles. Controllers that always consider the whole cluster have a
/// single key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WorkKey {
    /// Empty for cluster-scoped objects.
    pub namespace: Arc<str>,
    /// Usually an object's name, but a controller may encode anything here.
    pub name: Arc<str>,
}

impl WorkKey {
    pub fn new(namespace: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    pub fn for_object(object: &Object) -> Self {
        Self { namespace: object.key.namespace.clone(), name: object.key.name.clone() }
    }

    /// The only key of a controller that always reconciles the whole cluster.
    pub fn singleton() -> Self {
        Self::new("", "")
    }
}

/// Which keys a controller has to reconcile when an object changes. `map` is called with the object
/// after the change, and with its previous state unless `maps_to_same_keys` says that this is
/// unnecessary.
pub struct Watch {
    /// The watched resource, or `None` for all resources.
    pub resource: Option<&'static ResourceId>,
    /// Whether an update matters, given the previous and the new state. Creations and deletions
    /// always do.
    pub is_relevant: fn(&Object, &Object) -> bool,
    pub map: fn(&View<'_>, &Object) -> Vec<WorkKey>,
}

/// The list of a controller's watches, each written as `resource => map` or
/// `resource if is_relevant => map`. `_` stands for all resources.
macro_rules! watches {
    (@resource _) => { None };
    (@resource $resource:tt) => { Some($resource) };
    (@filter) => { |_, _| true };
    (@filter $filter:ident) => { $filter };
    ($($resource:tt $(if $filter:ident)? => $map:expr),* $(,)?) => {
        &[$($crate::Watch {
            resource: $crate::watches!(@resource $resource),
            is_relevant: $crate::watches!(@filter $($filter)?),
            map: $map,
        }),*]
    };
}
pub(crate) use watches;

/// Whether the previous state of an object cannot affect any further keys. Most changes of a pod
/// concern its node, phase and address, and a pod never leaves its node or runs again after it has
/// ended. But it may lose its address.
pub fn maps_to_same_keys(previous: &Object, object: &Object) -> bool {
    let old = &previous.header;
    let new = &object.header;
    let is_pod = object.key.resource == PODS;
    old == new
        || is_pod
            && (&old.uid, &old.labels, &old.owners, old.deleting)
                == (&new.uid, &new.labels, &new.owners, new.deleting)
            && (may_have_address(object) || !may_have_address(previous))
}

/// A control loop.
pub trait Controller: Send + Sync {
    /// Name in logs, and the component of its events.
    fn name(&self) -> &'static str;
    /// The field manager of its writes: the name of the component that contains this controller
    /// upstream.
    fn field_manager(&self) -> &'static str {
        "kube-controller-manager"
    }
    /// The objects that affect this controller.
    fn watches(&self) -> &'static [Watch];
    /// Returns what has to be done for a key.
    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error>;
    /// Keys to reconcile once when the manager starts, beyond those of existing objects.
    fn initial_keys(&self) -> Vec<WorkKey> {
        Vec::new()
    }
    /// Whether nodes route traffic based on this controller's writes. Such controllers have a
    /// thread of their own.
    fn routes_traffic(&self) -> bool {
        false
    }
    /// How long a busy controller manager may delay a key whose reconcile has just written, so that
    /// the next write covers several changes.
    fn max_cooldown(&self) -> Duration {
        Duration::ZERO
    }
    /// Whether a node's key has to be reconciled when its entry in `View::verdicts` changes.
    fn reads_verdicts(&self) -> bool {
        false
    }
    /// Whether a change is so urgent that its keys do not wait for their cooldown.
    fn is_urgent(&self, _event: &Event) -> bool {
        false
    }
}

/// A failed reconcile. The manager retries the key with backoff.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A stored object does not match the type of its kind.
    #[error("failed to decode a stored object: {0}")]
    Undecodable(String),
    /// An object asks for something impossible.
    #[error("{0}")]
    Invalid(String),
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::Undecodable(error.to_string())
    }
}

/// Maps an object to itself.
pub(crate) fn own_key(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    vec![WorkKey::for_object(object)]
}

/// Maps an object to its namespace.
pub(crate) fn namespace_key(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    vec![WorkKey::new("", object.key.namespace.clone())]
}

/// Whether a namespace exists and is not being deleted.
pub(crate) fn namespace_is_active(view: &View<'_>, namespace: &str) -> bool {
    let found = view.snapshot.find(NAMESPACES, "", namespace);
    found.is_some_and(|found| !found.header.deleting)
}

/// Maps any object to the singleton key.
pub(crate) fn singleton_key(_: &View<'_>, _: &Object) -> Vec<WorkKey> {
    vec![WorkKey::singleton()]
}
