//! The controllers as pure functions, `reconcile(&View, key) -> Plan`. Each one is a file and a line in `CONTROLLERS`.
//!
//! A controller remembers nothing: it compares the actual with the desired state and returns what is missing. It must be
//! idempotent, because it runs again after every change and every failure.
//!
//! Not here: tokio, a clock, randomness (the manager generates names and uids), and references from one controller to another:
//! they only interact through objects.

mod admission_policy_status;
mod api_services;
mod authorities;
mod built_in_classes;
mod certificates;
mod cluster_dns;
mod cluster_role_aggregation;
pub mod commit;
mod controllers;
mod cron_job;
mod csi;
mod custom_resource_definitions;
mod daemon_set;
mod deployment;
mod disruption;
mod endpoint_slice;
mod endpoint_slice_mirroring;
mod endpoints;
mod ephemeral_volumes;
mod event_ttl;
mod flow_control;
mod garbage_collector;
mod gateway_api;
mod hash;
mod history;
mod horizontal_pod_autoscaler;
mod ingress;
mod job;
mod job_ttl;
mod kubernetes_service;
mod load_balancer;
mod namespace;
mod node_ipam;
mod node_lifecycle;
mod owned;
mod partial_pod;
mod persistent_volumes;
mod plan;
mod pod_gc;
mod pods;
mod protection;
mod question;
mod rbac_defaults;
mod replica_set;
mod replicas;
mod replication_controller;
mod resource_claims;
mod resource_quota;
mod scaled;
mod selector;
mod service_account;
mod service_account_tokens;
mod service_cidrs;
mod service_endpoints;
mod stateful_set;
mod taint_eviction;
mod token_cleaner;
mod view;

use std::sync::Arc;

pub use authorities::FRONT_PROXY_NAME;
pub use certificates::{Certificate, CertificateSigner};
pub use controllers::CONTROLLERS;
pub use daemon_set::tolerate;
pub use gateway_api::Around;
use kontiki_state::Object;
pub use partial_pod::PartialPod;
pub use plan::{CreateReport, EventNote, Plan, Propagation, Write};
pub use question::{Answer, Answers, Question};
pub use view::{Found, Settings, View, defined, typed, with_metadata};

/// The key that a controller reconciles. Controllers that always consider the whole cluster have a single key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WorkKey {
    /// Namespace, empty for cluster-scoped objects.
    pub namespace: Arc<str>,
    /// Name, or whatever the controller puts there.
    pub name: Arc<str>,
}

impl WorkKey {
    /// A key.
    pub fn new(namespace: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// The key of an object itself.
    pub fn of(object: &Object) -> Self {
        Self {
            namespace: object.key.namespace.clone(),
            name: object.key.name.clone(),
        }
    }

    /// The only key of a controller that always looks at everything.
    pub fn all() -> Self {
        Self::new("", "")
    }
}

/// Which keys a controller has to reconcile when an object changes. `map` is called with the object after the change, and with
/// its previous state unless `concerns_alike` says that this is unnecessary.
pub struct Watch {
    /// Resource id; empty for all resources.
    pub resource: &'static str,
    /// Keys to reconcile.
    pub map: fn(&View<'_>, &Object) -> Vec<WorkKey>,
}

/// Whether the previous state of an object cannot affect any further keys. Most changes of a pod concern its node, phase and
/// address, and a pod never leaves its node or runs again after it has ended.
pub fn concerns_alike(previous: &Object, object: &Object) -> bool {
    let (was, is) = (&previous.header, &object.header);
    let is_pod = &*object.key.resource == "pods";
    was == is
        || is_pod
            && (&was.uid, &was.labels, &was.owners, was.deleting)
                == (&is.uid, &is.labels, &is.owners, is.deleting)
}

/// A control loop.
pub trait Controller: Send + Sync {
    /// Name in logs, and the component of its events.
    fn name(&self) -> &'static str;
    /// The field manager of its writes: the name of the component that contains this controller upstream.
    fn field_manager(&self) -> &'static str {
        "kube-controller-manager"
    }
    /// The objects that affect this controller.
    fn watches(&self) -> &'static [Watch];
    /// Returns what has to be done for a key.
    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error>;
    /// Keys to reconcile once when the manager starts, beyond those of existing objects.
    fn initial(&self) -> Vec<WorkKey> {
        Vec::new()
    }
}

/// A reconcile that could not be finished; the manager tries again with back-off.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A stored object is not what its kind says.
    #[error("stored object cannot be read: {0}")]
    Undecodable(String),
    /// An object asks for something that cannot be done.
    #[error("{0}")]
    Invalid(String),
}

/// Maps an object to itself.
pub(crate) fn itself(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    vec![WorkKey::of(object)]
}

/// Maps anything to all namespaces.
pub(crate) fn every_namespace(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let namespaces = view.snapshot.list("namespaces", None, None);
    namespaces
        .map(|namespace| WorkKey::of(&namespace))
        .collect()
}

/// Maps anything to the one key.
pub(crate) fn everything(_: &View<'_>, _: &Object) -> Vec<WorkKey> {
    vec![WorkKey::all()]
}
