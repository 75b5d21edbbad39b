//! [`Registry`], and the steps of a write that come before validation.

use std::sync::Arc;

use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_apimachinery::time;
use kontiki_base::random::Random;
use kontiki_base::resources::ResourceId;
use kontiki_base::status::Status;
use kontiki_scheme::admission::{AdmissionContext, Denied, ObjectReader, Requester};
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_state::Snapshot;
use serde_json::Value;

use crate::errors::forbidden;
use crate::names::generate_name;
use crate::services::ServiceRanges;

/// The inputs of the write path at one moment. Cheap to create and to clone.
#[derive(Clone)]
pub struct Registry {
    pub snapshot: Snapshot,
    /// Unix time in milliseconds.
    pub now_ms: u64,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) service_ranges: ServiceRanges,
    /// Only `testing` turns this off, for fixtures. These also keep the addresses that they name.
    pub(crate) validates: bool,
}

impl Registry {
    pub fn new(snapshot: Snapshot, now_ms: u64, random: Arc<dyn Random>) -> Self {
        Self { snapshot, now_ms, random, service_ranges: ServiceRanges::default(), validates: true }
    }

    /// Sets the ranges that Services get their addresses from. Writers of Services must call this.
    pub fn with_service_ranges(self, service_ranges: ServiceRanges) -> Self {
        Self { service_ranges, ..self }
    }

    /// The current time in RFC 3339.
    pub fn timestamp(&self) -> String {
        time::rfc3339(self.now_ms)
    }

    /// Runs the kind's own admission hook for a create or update. It comes before the mutating
    /// plugins.
    pub(crate) fn admit(
        &self,
        kind: &Kind,
        subresource: Option<Subresource>,
        requester: Requester<'_>,
        new: &mut Value,
        old: Option<&Value>,
    ) -> Result<(), Status> {
        let admission =
            AdmissionContext { requester, now: &self.timestamp(), subresource, objects: self };
        kind.admit(new, old, &admission).map_err(|denied| denial(kind, new, &denied))
    }

    /// Runs the kind's own admission hook for a delete.
    pub(crate) fn admit_delete(&self, kind: &Kind, old: &Value) -> Result<(), Status> {
        kind.admit_delete(old).map_err(|denied| denial(kind, old, &denied))
    }

    /// Sets the uid and the creation time of a new object.
    pub(crate) fn identify(&self, object: &mut Value) {
        let metadata = metadata_mut(object);
        metadata.insert("uid".into(), self.random.uuid().into());
        metadata.insert("creationTimestamp".into(), self.timestamp().into());
    }

    /// Generates the name of an object that only has a `generateName`.
    pub(crate) fn assign_name(&self, object: &mut Value) {
        let meta = Meta::new(object);
        if meta.name().is_empty() && !meta.generate_name().is_empty() {
            let name = generate_name(meta.generate_name(), &*self.random);
            metadata_mut(object).insert("name".into(), name.into());
        }
    }
}

fn denial(kind: &Kind, object: &Value, denied: &Denied) -> Status {
    let meta = Meta::new(object);
    let name = if meta.name().is_empty() { meta.generate_name() } else { meta.name() };
    forbidden(kind.group(), kind.plural(), name, &denied.0)
}

/// An object that does not decode counts as missing, so that one broken class or namespace does not
/// block the writes that need another.
impl ObjectReader for Registry {
    fn get(&self, resource: &ResourceId, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.snapshot.find(resource, namespace, name)?.typed().ok()
    }

    fn list(&self, resource: &ResourceId) -> Vec<Arc<Value>> {
        self.snapshot.list(resource, None, None).filter_map(|object| object.typed().ok()).collect()
    }
}
