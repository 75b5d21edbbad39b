//! The result of a reconcile: the writes that a controller wants. The manager turns them into one
//! proposal.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::Resource;
use kontiki_base::resources::ResourceId;
use kontiki_registry::Ownership;
pub use kontiki_scheme::deletion::Propagation;
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Key, Object, Revision};
use serde::Serialize;
use serde_json::Value;

use crate::ApiRequest;
use crate::framework::view::{Stored, resource_of};

/// The label and its value for objects that are created if missing but never updated (as in
/// Kubernetes' addon manager).
pub(crate) const ENSURE_EXISTS: (&str, &str) = ("addonmanager.kubernetes.io/mode", "EnsureExists");

/// A change to one object.
#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Creates an object. The write path completes `metadata.generateName`.
    Create {
        resource: ResourceId,
        object: Value,
        report: Option<CreateReport>,
        ownership: Ownership,
    },
    /// Replaces an object, unless it has changed since it was read.
    Update {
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
        key: Key,
        /// A precondition, so that a new object with the same name is not deleted.
        uid: Arc<str>,
        /// An optional precondition on the revision.
        revision: Option<Revision>,
        /// `None` uses the pod's own grace period.
        grace_seconds: Option<i64>,
        /// With `Background`, an `orphan` or `foregroundDeletion` finalizer that the object already
        /// has takes precedence.
        propagation: Propagation,
        /// A finalizer to remove in the same write.
        removes_finalizer: Option<&'static str>,
    },
}

/// An Event to record about an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventRecord {
    /// The involved object.
    pub involved: Key,
    pub uid: Arc<str>,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// One CamelCase word.
    pub reason: String,
    pub message: String,
}

impl EventRecord {
    pub fn new(involved: &Object, warning: bool, reason: &str, message: String) -> Self {
        let key = involved.key.clone();
        let uid = involved.header.uid.clone();
        Self { involved: key, uid, warning, reason: reason.into(), message }
    }
}

impl Write {
    pub(crate) fn resource(&self) -> &ResourceId {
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

/// Describes how the success or failure of a create is reported on the owner of the new object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateReport {
    pub(crate) event: EventRecord,
    pub(crate) failure_prefix: String,
    pub(crate) sets_condition: bool,
    pub(crate) cancels_owner_update: bool,
}

impl CreateReport {
    /// Events about `owner`. On success the message is `success`, with `{}` replaced by the new
    /// name; an empty one records nothing. On failure it is `failure_prefix` followed by the
    /// reason.
    pub fn new<O>(owner: &Stored<O>, success: &str, failure_prefix: &str) -> Self {
        Self {
            event: EventRecord::new(&owner.object, false, "SuccessfulCreate", success.into()),
            failure_prefix: failure_prefix.into(),
            sets_condition: false,
            cancels_owner_update: false,
        }
    }

    /// Upstream's events for the pods of ReplicaSets, DaemonSets and Jobs.
    pub fn pod<O>(owner: &Stored<O>) -> Self {
        Self::new(owner, "Created pod: {}", "Error creating: ")
    }

    /// Replaces `SuccessfulCreate` as the reason of the event.
    pub fn success_reason(mut self, reason: &str) -> Self {
        self.event.reason = reason.into();
        self
    }

    /// Also reports a failure in a condition of the owner.
    pub fn set_condition_on_failure(self) -> Self {
        Self { sets_condition: true, ..self }
    }

    /// Drops the plan's update of the owner on failure, because that update records the create as
    /// done.
    pub fn cancel_owner_update_on_failure(self) -> Self {
        Self { cancels_owner_update: true, ..self }
    }
}

/// The writes, events and requests that a reconcile asks for.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub writes: Vec<Write>,
    /// Whether the writes form one transaction. Those that do not fit into a proposal are left to
    /// the next reconcile, so writes that must not be separated have to come first.
    pub atomic: bool,
    /// Whether this is the first step of a rollout. A busy controller manager may postpone that
    /// step.
    pub begins_rollout: bool,
    /// Requeues the key after this delay even if nothing changes.
    pub requeue_after: Option<Duration>,
    pub events: Vec<EventRecord>,
    /// Requests to send. The key is requeued when their responses arrive.
    pub requests: Vec<ApiRequest>,
}

impl Plan {
    pub fn create<T: Resource + Serialize>(&mut self, object: &T) {
        self.create_value(resource_of::<T>(), to_value(object));
    }

    /// Creates an object that is given as JSON.
    pub fn create_value(&mut self, resource: impl Into<ResourceId>, object: Value) {
        self.writes.push(Write::Create {
            resource: resource.into(),
            object,
            report: None,
            ownership: Ownership::AllFields,
        });
    }

    /// Creates an object that third parties also publish, such as the Gateway API's CRDs. The
    /// controller only owns the `EnsureExists` label, so that applying another release causes no
    /// conflicts.
    pub fn create_unowned(&mut self, resource: impl Into<ResourceId>, mut object: Value) {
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
        self.create_copies_for_owner(object, report, 1);
    }

    /// Like `create_for_owner`, for `count` objects with generated names.
    pub fn create_copies_for_owner<T: Resource + Serialize>(
        &mut self,
        object: &T,
        report: CreateReport,
        count: usize,
    ) {
        let write = Write::Create {
            resource: resource_of::<T>(),
            object: to_value(object),
            report: Some(report),
            ownership: Ownership::AllFields,
        };
        self.writes.extend(std::iter::repeat_n(write, count));
    }

    /// Updates an object with the result of `edit`, unless that changes nothing.
    pub fn edit(&mut self, object: &Object, edit: impl FnOnce(&mut Value)) {
        self.edit_subresource(object, None, edit);
    }

    /// Like `edit`, but through the status subresource. For some kinds, that also accepts changes
    /// outside of `status`.
    pub fn edit_status(&mut self, object: &Object, edit: impl FnOnce(&mut Value)) {
        self.edit_subresource(object, Some(Subresource::Status), edit);
    }

    /// Replaces `status`, unless it is unchanged.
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

    /// Like `edit_subresource`, for a caller that knows that the object changes. This saves a copy
    /// and a comparison.
    pub fn change(
        &mut self,
        object: &Object,
        subresource: Option<Subresource>,
        edit: impl FnOnce(&mut Value),
    ) {
        let mut new = object.value();
        edit(&mut new);
        self.writes.push(Write::Update {
            key: object.key.clone(),
            revision: object.revision,
            object: new,
            subresource,
        });
    }

    /// Deletes an object with its default grace period and background propagation.
    pub fn delete(&mut self, object: &Object) {
        self.delete_with(object, None, Propagation::Background);
    }

    pub fn delete_with(&mut self, object: &Object, grace: Option<i64>, propagation: Propagation) {
        self.writes.push(Write::Delete {
            key: object.key.clone(),
            uid: object.header.uid.clone(),
            revision: None,
            grace_seconds: grace,
            propagation,
            removes_finalizer: None,
        });
    }

    /// Like `delete`, but also removes a finalizer in the same write.
    pub fn delete_released(&mut self, object: &Object, finalizer: &'static str) {
        self.writes.push(Write::Delete {
            key: object.key.clone(),
            uid: object.header.uid.clone(),
            revision: None,
            grace_seconds: None,
            propagation: Propagation::Background,
            removes_finalizer: Some(finalizer),
        });
    }

    /// Records a `Normal` event.
    pub fn event<T>(&mut self, involved: &Stored<T>, reason: &str, message: impl Into<String>) {
        self.record(&involved.object, false, reason, message.into());
    }

    /// Records a `Warning` event.
    pub fn warn<T>(&mut self, involved: &Stored<T>, reason: &str, message: impl Into<String>) {
        self.record(&involved.object, true, reason, message.into());
    }

    fn record(&mut self, involved: &Object, warning: bool, reason: &str, message: String) {
        self.events.push(EventRecord::new(involved, warning, reason, message));
    }

    /// Requeues the key after `ms`, unless an earlier requeue is already planned.
    pub fn requeue_after_ms(&mut self, ms: u64) {
        let after = Duration::from_millis(ms.max(1));
        self.requeue_after = Some(self.requeue_after.map_or(after, |other| other.min(after)));
    }
}

/// Borrows a value as a list, replacing any other value with an empty list.
pub fn array_mut(value: &mut Value) -> &mut Vec<Value> {
    if !value.is_array() {
        *value = Value::Array(Vec::new());
    }
    value.as_array_mut().expect("the value was just set to a list")
}

/// Serializes an API object, which cannot fail.
pub fn to_value<T: Serialize>(object: &T) -> Value {
    serde_json::to_value(object).expect("API types serialize")
}
