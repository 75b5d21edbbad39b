//! [`Component`]: the whole write path for controllers, the scheduler and agents.

mod extended_resources;
mod pods;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_scheme::admission::Requester;
use kontiki_scheme::deletion::{Propagation, is_finalized};
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_scheme::managed_fields::{FieldManager, ManagedFieldsJson};
use kontiki_state::quota::{Quota, Reservation, Writer};
use kontiki_state::{Key, Object, Op, Snapshot};
use serde_json::{Value, json};

use crate::admission::{Actor, Admission, Attributes, Operation};
use crate::deletion::Deletion;
use crate::encoding::{detach_managed_fields, outline_like};
use crate::registry::Registry;
use crate::validation::differs;

/// Which fields of a new object the component's field manager owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    AllFields,
    /// Only this label, so that users can apply their own version of the object without conflicts.
    Label(&'static str),
}

/// Turns the writes of one component into operations, which the caller proposes. The futures only wait if an admission
/// plugin does, for example for a webhook.
pub struct Component {
    pub registry: Registry,
    /// Updates of ResourceQuotas. They must be committed in one transaction with the writes that caused them.
    pub charges: Vec<Op>,
    /// The room that the writes take in the store's quota.
    pub reservation: Reservation,
    quota: Option<Quota>,
    actor: Actor,
    admission: Arc<dyn Admission>,
    last_created: Option<Defaulted>,
}

/// Caches defaults and managed fields: the replicas of a workload are identical until they are named.
struct Defaulted {
    kind: Kind,
    ownership: Ownership,
    needs_tree: bool,
    input: Value,
    output: NewObject,
}

/// A new object with its defaults.
#[derive(Clone)]
struct NewObject {
    object: Value,
    /// `None` if they are in `object`.
    managed_fields: Option<ManagedFieldsJson>,
}

impl Component {
    pub fn new(registry: Registry, actor: Actor, admission: Arc<dyn Admission>) -> Self {
        Self {
            registry,
            charges: Vec::new(),
            reservation: Reservation::default(),
            quota: None,
            actor,
            admission,
            last_created: None,
        }
    }

    /// Rejects writes for which the store has no room. Statuses are exempt, because they must tell
    /// the truth about objects that exist.
    pub fn with_quota(self, quota: &Quota) -> Self {
        Self { quota: Some(quota.clone()), ..self }
    }

    pub fn snapshot(&self) -> &Snapshot {
        &self.registry.snapshot
    }

    /// Creates an object. Returns no operations if its namespace is missing or terminating.
    pub async fn create(
        &mut self,
        kind: &Kind,
        object: Value,
        ownership: Ownership,
    ) -> Result<Vec<Op>, Status> {
        let namespace = Meta::new(&object).namespace().to_owned();
        if kind.namespaced()
            && self
                .snapshot()
                .find(resources::NAMESPACES, "", &namespace)
                .is_none_or(|found| found.header.deleting)
        {
            return Ok(Vec::new());
        }
        let NewObject { mut object, managed_fields } = self.defaulted(kind, object, ownership);
        let name = Meta::new(&object).name().to_owned();
        // Before allocation, which would find the addresses of a Service taken by the Service itself.
        if self.snapshot().find(kind.resource(), &namespace, &name).is_some() {
            return Err(Status::already_exists(kind.group(), kind.plural(), &name));
        }
        let write = Attributes {
            actor: &self.actor,
            operation: Operation::Create,
            kind,
            subresource: None,
            namespace: &namespace,
            name: &name,
            old: None,
        };
        let has_plugins = self.admission.handles(&write);
        self.mutate(&write, has_plugins, &mut object).await?;
        self.registry.identify(&mut object);
        let validated = self.registry.validate_create(kind, object, None)?;
        let mut charges = self.charges.clone();
        if has_plugins {
            let write = Attributes { name: Meta::new(&validated.object).name(), ..write };
            self.admission.validate(&write, Some(&validated.object), &mut charges).await?;
        }
        let ops = validated.encode_with(managed_fields.as_ref())?.create();
        self.reserve(&ops)?;
        self.charges = charges;
        Ok(ops)
    }

    /// Replaces `stored` with `new`, or removes it if `new` has lost its last finalizer. Without a subresource, `new` may
    /// change both the status and the rest of the object.
    pub async fn update(
        &mut self,
        kind: &Kind,
        stored: &Object,
        mut new: Value,
        subresource: Option<Subresource>,
    ) -> Result<Vec<Op>, Status> {
        let write = attributes(&self.actor, Operation::Update, kind, subresource, &stored.key);
        let has_plugins = self.admission.handles(&write);
        let outline = (!has_plugins).then(|| outline_like(stored, &new)).flatten();
        let has_stored_entries = outline.is_some();
        let mut old = outline.unwrap_or_else(|| stored.value());
        if kind.definition().is_none() && differs(&new, &old, &["metadata", "status"]) {
            kind.default(&mut new);
        }
        // The stored object too, which an older version may have written.
        kind.complete(&mut old);
        kind.complete(&mut new);
        let is_unchanged =
            if has_stored_entries { equal_without_managed_fields(&new, &old) } else { new == old };
        if is_unchanged {
            return Ok(Vec::new());
        }
        if Meta::new(&new).has_managed_fields() {
            let now = self.registry.timestamp();
            let writer = FieldManager::new(kind, self.actor.field_manager(), &now)
                .trusting_entries(has_stored_entries);
            match subresource {
                Some(_) => writer.with_subresource(subresource).update(Some(&old), &mut new),
                None => writer.update_with_status(&old, &mut new),
            }
        }
        let write = Attributes { old: Some(&old), ..write };
        self.mutate(&write, has_plugins, &mut new).await?;
        let validated = self.registry.validate_component_update(kind, subresource, new, &old)?;
        let mut charges = self.charges.clone();
        if has_plugins {
            self.admission.validate(&write, Some(&validated.object), &mut charges).await?;
        }
        let ops = if is_finalized(&validated.object) {
            self.registry.remove(kind, stored, &old)
        } else {
            validated.encode()?.update(stored.revision)
        };
        if subresource != Some(Subresource::Status) {
            self.reserve(&ops)?;
        }
        self.charges = charges;
        Ok(ops)
    }

    /// Deletes `stored`, honouring its grace period and finalizers. `edit` makes changes that belong to the delete. The
    /// object that it gets can lack the managed fields and the `resourceVersion`.
    pub async fn delete(
        &mut self,
        kind: &Kind,
        stored: &Object,
        propagation: Option<Propagation>,
        grace_seconds: Option<i64>,
        edit: impl FnOnce(&mut Value),
    ) -> Result<Vec<Op>, Status> {
        let needs_tree = false;
        self.edit_and_delete(kind, stored, propagation, grace_seconds, needs_tree, edit).await
    }

    /// Like [`Self::delete`] with the default options, for an `edit` that records its changes in the managed fields.
    pub async fn delete_tracked(
        &mut self,
        kind: &Kind,
        stored: &Object,
        edit: impl FnOnce(&mut Value),
    ) -> Result<Vec<Op>, Status> {
        let needs_tree = true;
        self.edit_and_delete(kind, stored, None, None, needs_tree, edit).await
    }

    async fn edit_and_delete(
        &mut self,
        kind: &Kind,
        stored: &Object,
        propagation: Option<Propagation>,
        grace_seconds: Option<i64>,
        needs_tree: bool,
        edit: impl FnOnce(&mut Value),
    ) -> Result<Vec<Op>, Status> {
        let write = attributes(&self.actor, Operation::Delete, kind, None, &stored.key);
        let has_plugins = self.admission.handles(&write);
        // The delete itself does not change the managed fields, so they can usually stay text.
        let detached = (!needs_tree && !has_plugins).then(|| detach_managed_fields(stored));
        let (old, managed_fields) =
            detached.and_then(Result::ok).unwrap_or_else(|| (stored.value(), None));
        self.registry.admit_delete(kind, &old)?;
        if has_plugins {
            let write = Attributes { old: Some(&old), ..write };
            self.admission.validate(&write, None, &mut self.charges).await?;
        }
        let mut new = old.clone();
        edit(&mut new);
        Ok(match self.registry.mark_deleted(kind, new, &old, propagation, grace_seconds) {
            Deletion::Remove => self.registry.remove(kind, stored, &old),
            Deletion::Mark(marked) => {
                marked.encode_with(managed_fields.as_ref())?.update(stored.revision)
            }
            Deletion::Unchanged => Vec::new(),
        })
    }

    fn reserve(&mut self, ops: &[Op]) -> Result<(), Status> {
        if let Some(quota) = &self.quota {
            let reservation = quota.reserve(self.snapshot(), ops, Writer::System)?;
            self.reservation.merge(reservation);
        }
        Ok(())
    }

    /// The mutating phase of admission: the kind's own hook, then the plugins.
    async fn mutate(
        &self,
        write: &Attributes<'_>,
        has_plugins: bool,
        new: &mut Value,
    ) -> Result<(), Status> {
        self.registry.admit(write.kind, write.subresource, Requester::default(), new, write.old)?;
        if has_plugins {
            self.admission.mutate(write, new).await?;
        }
        Ok(())
    }

    /// Adds the type, defaults and managed fields to a new object.
    fn defaulted(&mut self, kind: &Kind, input: Value, ownership: Ownership) -> NewObject {
        let needs_tree = self.admission.reads_managed_fields();
        // An object with a name, such as an Event, never repeats, so it is not worth the copies.
        if !Meta::new(&input).name().is_empty() {
            return self.new_object(kind, input, ownership, needs_tree);
        }
        if let Some(last) = &self.last_created
            && (&last.kind, last.ownership, last.needs_tree, &last.input)
                == (kind, ownership, needs_tree, &input)
        {
            return last.output.clone();
        }
        let output = self.new_object(kind, input.clone(), ownership, needs_tree);
        self.last_created = Some(Defaulted {
            kind: kind.clone(),
            ownership,
            needs_tree,
            input,
            output: output.clone(),
        });
        output
    }

    fn new_object(
        &self,
        kind: &Kind,
        mut object: Value,
        ownership: Ownership,
        needs_tree: bool,
    ) -> NewObject {
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.kind().into();
        kind.default(&mut object);
        kind.complete(&mut object);
        let now = self.registry.timestamp();
        let writer = FieldManager::new(kind, self.actor.field_manager(), &now);
        let mut managed_fields = None;
        match ownership {
            Ownership::AllFields if needs_tree => writer.update(None, &mut object),
            Ownership::AllFields => managed_fields = writer.create_detached(&mut object),
            Ownership::Label(label) => {
                let mut owned =
                    json!({"metadata": {"labels": {label: object["metadata"]["labels"][label]}}});
                writer.update(None, &mut owned);
                object["metadata"]["managedFields"] = owned["metadata"]["managedFields"].take();
            }
        }
        NewObject { object, managed_fields }
    }
}

fn equal_without_managed_fields(a: &Value, b: &Value) -> bool {
    fn others<'a>(object: &'a Value, name: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
        let fields = object.as_object().into_iter().flatten();
        fields.filter(move |(other, _)| *other != name)
    }
    others(&a["metadata"], "managedFields").eq(others(&b["metadata"], "managedFields"))
        && others(a, "metadata").eq(others(b, "metadata"))
}

fn attributes<'a>(
    actor: &'a Actor,
    operation: Operation,
    kind: &'a Kind,
    subresource: Option<Subresource>,
    key: &'a Key,
) -> Attributes<'a> {
    Attributes {
        actor,
        operation,
        kind,
        subresource,
        namespace: &key.namespace,
        name: &key.name,
        old: None,
    }
}
