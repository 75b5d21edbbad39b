//! The result of a reconcile: the writes that a controller wants. The manager turns them into one proposal.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::Resource;
use kontiki_registry::Ownership;
pub use kontiki_scheme::deletion::Propagation;
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Key, Object, Revision};
use serde::Serialize;
use serde_json::Value;

use crate::Question;
use crate::view::{Found, resource_of};

/// The label of what is made only where it is missing, and that value of it (Kubernetes' addon manager).
pub(crate) const ENSURE_EXISTS: (&str, &str) = ("addonmanager.kubernetes.io/mode", "EnsureExists");

/// One change.
#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Adds an object. `metadata.generateName` gets its suffix from the manager.
    Create {
        /// Resource id.
        resource: Arc<str>,
        /// The object.
        object: Value,
        report: Option<CreateReport>,
        ownership: Ownership,
    },
    /// Replaces an object, unless it has changed since it was read.
    Update {
        /// Which.
        key: Key,
        /// The revision that was read.
        revision: Revision,
        /// The whole new object.
        object: Value,
        /// `None` for a write that may change any part of the object.
        subresource: Option<Subresource>,
    },
    /// Deletes an object as the API would, with grace and finalizers.
    Delete {
        /// Which.
        key: Key,
        /// The very object that was meant.
        uid: Arc<str>,
        /// Unless it has changed since.
        revision: Option<Revision>,
        /// Seconds of grace; the pod's own when `None`.
        grace_seconds: Option<i64>,
        /// What becomes of its dependents. With `Background`, a finalizer that the object already has decides otherwise.
        propagation: Propagation,
        /// A finalizer that is taken off at the same time.
        releases: Option<&'static str>,
    },
}

/// Something that people should read under `kubectl describe`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventNote {
    /// Resource, namespace and name of the object it is about.
    pub about: Key,
    /// Its uid.
    pub uid: Arc<str>,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// One CamelCase word.
    pub reason: String,
    /// A sentence.
    pub message: String,
}

impl Write {
    pub(crate) fn resource(&self) -> &str {
        match self {
            Self::Create { resource, .. } => resource,
            Self::Update { key, .. } | Self::Delete { key, .. } => &key.resource,
        }
    }

    pub(crate) fn report(&self) -> Option<&CreateReport> {
        match self {
            Self::Create { report, .. } => report.as_ref(),
            _ => None,
        }
    }
}

/// How the outcome of a create is reported on the object that it is made for, its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateReport {
    pub(crate) event: EventNote,
    pub(crate) failure_prefix: String,
    pub(crate) sets_condition: bool,
    pub(crate) cancels_owner_update: bool,
}

impl CreateReport {
    /// Events about `owner`. On success the message is `success`, with `{}` replaced by the new name; an empty one records
    /// nothing. On failure it is `failure_prefix` followed by the reason.
    pub fn new<O>(owner: &Found<O>, success: &str, failure_prefix: &str) -> Self {
        Self {
            event: new_note(&owner.object, false, "SuccessfulCreate", success.into()),
            failure_prefix: failure_prefix.into(),
            sets_condition: false,
            cancels_owner_update: false,
        }
    }

    /// Upstream's events for the pods of ReplicaSets, DaemonSets and Jobs.
    pub fn pod<O>(owner: &Found<O>) -> Self {
        Self::new(owner, "Created pod: {}", "Error creating: ")
    }

    /// Replaces `SuccessfulCreate` as the reason of the event.
    pub fn success_reason(mut self, reason: &str) -> Self {
        self.event.reason = reason.into();
        self
    }

    /// Also reports a failure in a condition of the owner.
    pub fn set_condition_on_failure(self) -> Self {
        Self {
            sets_condition: true,
            ..self
        }
    }

    /// Drops the plan's update of the owner on failure, because that update records the create as done.
    pub fn cancel_owner_update_on_failure(self) -> Self {
        Self {
            cancels_owner_update: true,
            ..self
        }
    }
}

/// What one reconcile came to.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// Changes, in order.
    pub writes: Vec<Write>,
    /// All changes or none: one transaction. Of more than it takes the last are left for the next reconcile, so what must
    /// not be parted comes first.
    pub atomic: bool,
    /// Look again after this long even if nothing changes.
    pub requeue_after: Option<Duration>,
    /// Events to record.
    pub events: Vec<EventNote>,
    /// Questions to ask; the key is looked at again when they are answered.
    pub asks: Vec<Question>,
}

impl Plan {
    /// Nothing to do.
    pub fn none() -> Self {
        Self::default()
    }

    /// Adds a creation.
    pub fn create<T: Resource + Serialize>(&mut self, object: &T) {
        self.create_value(resource_of::<T>(), to_value(object));
    }

    /// Adds a creation of an object that is JSON already.
    pub fn create_value(&mut self, resource: impl Into<Arc<str>>, object: Value) {
        self.writes.push(Write::Create {
            resource: resource.into(),
            object,
            report: None,
            ownership: Ownership::AllFields,
        });
    }

    /// Adds a creation of something that others publish releases of, as the definitions of an API. Its label says that it is
    /// made only where it is missing.
    pub fn create_unowned(&mut self, resource: impl Into<Arc<str>>, mut object: Value) {
        let (label, value) = ENSURE_EXISTS;
        object["metadata"]["labels"][label] = value.into();
        self.writes.push(Write::Create {
            resource: resource.into(),
            object,
            report: None,
            ownership: Ownership::Label(label),
        });
    }

    /// Creates an object, and reports the outcome on its owner.
    pub fn create_for_owner<T: Resource + Serialize>(&mut self, object: &T, report: CreateReport) {
        self.writes.push(Write::Create {
            resource: resource_of::<T>().into(),
            object: to_value(object),
            report: Some(report),
            ownership: Ownership::AllFields,
        });
    }

    /// Replaces an object with what `edit` makes of it; nothing if that is the same.
    pub fn edit(&mut self, object: &Object, edit: impl FnOnce(&mut Value)) {
        self.edit_subresource(object, None, edit);
    }

    /// The same by way of the status subresource, which takes more of some kinds than their status.
    pub fn edit_status(&mut self, object: &Object, edit: impl FnOnce(&mut Value)) {
        self.edit_subresource(object, Some(Subresource::Status), edit);
    }

    /// Sets `status`; nothing if it is the same.
    pub fn set_status<T: Serialize>(&mut self, object: &Object, status: &T) {
        self.edit_status(object, |value| value["status"] = to_value(status));
    }

    /// Edits an object through any subresource, or directly.
    pub fn edit_subresource(
        &mut self,
        object: &Object,
        subresource: Option<Subresource>,
        edit: impl FnOnce(&mut Value),
    ) {
        let old = object.value();
        let mut new = old.clone();
        edit(&mut new);
        if new != old {
            self.writes.push(Write::Update {
                key: object.key.clone(),
                revision: object.revision,
                object: new,
                subresource,
            });
        }
    }

    /// Deletes with the object's own grace; dependents follow.
    pub fn delete(&mut self, object: &Object) {
        self.delete_with(object, None, Propagation::Background);
    }

    /// Deletes.
    pub fn delete_with(&mut self, object: &Object, grace: Option<i64>, propagation: Propagation) {
        self.writes.push(Write::Delete {
            key: object.key.clone(),
            uid: object.header.uid.clone(),
            revision: None,
            grace_seconds: grace,
            propagation,
            releases: None,
        });
    }

    /// Deletes with the object's own grace, and takes a finalizer off: nobody waits for its end.
    pub fn delete_released(&mut self, object: &Object, finalizer: &'static str) {
        self.writes.push(Write::Delete {
            key: object.key.clone(),
            uid: object.header.uid.clone(),
            revision: None,
            grace_seconds: None,
            propagation: Propagation::Background,
            releases: Some(finalizer),
        });
    }

    /// Records an event.
    pub fn event<T>(&mut self, about: &Found<T>, reason: &str, message: impl Into<String>) {
        self.note(&about.object, false, reason, message.into());
    }

    /// Records a warning.
    pub fn warn<T>(&mut self, about: &Found<T>, reason: &str, message: impl Into<String>) {
        self.note(&about.object, true, reason, message.into());
    }

    fn note(&mut self, about: &Object, warning: bool, reason: &str, message: String) {
        self.events.push(new_note(about, warning, reason, message));
    }

    /// Asks for another look after `ms`, or sooner if that was asked already.
    pub fn requeue_after_ms(&mut self, ms: u64) {
        let after = Duration::from_millis(ms.max(1));
        self.requeue_after = Some(self.requeue_after.map_or(after, |other| other.min(after)));
    }
}

fn new_note(about: &Object, warning: bool, reason: &str, message: String) -> EventNote {
    let (key, uid) = (about.key.clone(), about.header.uid.clone());
    EventNote {
        about: key,
        uid,
        warning,
        reason: reason.into(),
        message,
    }
}

/// JSON of an API object, which always has one.
pub fn to_value<T: Serialize>(object: &T) -> Value {
    serde_json::to_value(object).expect("API types serialize")
}
