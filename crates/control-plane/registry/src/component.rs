//! [`Component`]: the whole write path for controllers, the scheduler and agents.

mod context;
mod extended_resources;
mod pods;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_scheme::deletion::{Propagation, is_finalized};
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_scheme::managed_fields::FieldManager;
use kontiki_state::quota::{Quota, Reservation, Writer};
use kontiki_state::{Key, Object, Op, Snapshot};
use serde_json::{Value, json};

use crate::admission::{Actor, Admission, Attributes, Operation};
use crate::deletion::Deletion;
use crate::lazy_object::LazyObject;
use crate::registry::Registry;
use crate::validation::differs;

/// Which fields of a new object the component's field manager owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    AllFields,
    /// Only this label, so that users can apply their own version of the object without conflicts.
    Label(&'static str),
}

/// Turns the writes of one component into operations, which the caller proposes. The futures only
/// wait if an admission plugin does, for example for a webhook.
pub struct Component {
    pub registry: Registry,
    /// Updates of ResourceQuotas. They must be committed in one transaction with the writes that
    /// caused them.
    pub charges: Vec<Op>,
    /// The room that the writes take in the store's quota.
    pub reservation: Reservation,
    quota: Option<Quota>,
    actor: Actor,
    admission: Arc<dyn Admission>,
    last_created: Option<Defaulted>,
}

/// Caches defaults and managed fields: the replicas of a workload are identical until they are
/// named.
struct Defaulted {
    kind: Kind,
    ownership: Ownership,
    input: Value,
    output: LazyObject,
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

    /// Rejects writes that exceed the store's quota. Status updates are exempt, because the status
    /// of existing objects must stay accurate.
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
        let object = self.defaulted(kind, object, ownership);
        let name = Meta::new(&object).name().to_owned();
        // Before allocation, which would find the addresses of a Service taken by the Service
        // itself.
        if self.snapshot().find(kind.resource(), &namespace, &name).is_some() {
            return Err(Status::already_exists(kind.group(), kind.plural(), &name));
        }
        let attributes = Attributes {
            actor: &self.actor,
            operation: Operation::Create,
            kind,
            subresource: None,
            namespace: &namespace,
            name: &name,
            old: None,
        };
        let mut write = self.begin(attributes, None)?;
        let validated = write.admit(object, &mut Vec::new()).await?;
        let charges = write.context.charges;
        let ops = validated.encode()?.create();
        self.reserve(&ops)?;
        self.keep_charges(charges);
        Ok(ops)
    }

    /// Replaces `stored` with `new`, or removes it if `new` has lost its last finalizer. Without a
    /// subresource, `new` may change both the status and the rest of the object.
    pub async fn update(
        &mut self,
        kind: &Kind,
        stored: &Object,
        mut new: Value,
        subresource: Option<Subresource>,
    ) -> Result<Vec<Op>, Status> {
        let mut old = LazyObject::stored(stored)?;
        if kind.definition().is_none() && differs(&new, &old, &["metadata", "status"]) {
            kind.default(&mut new);
        }
        // Complete the stored object too, because an older version may have written it.
        kind.complete(&mut old);
        kind.complete(&mut new);
        let now = self.registry.timestamp();
        let writer = FieldManager::new(kind, self.actor.field_manager(), &now);
        if !old.track_update(writer, subresource, &mut new)? {
            return Ok(Vec::new());
        }
        let attributes = attributes(&self.actor, Operation::Update, kind, subresource, &stored.key);
        let mut write = self.begin(attributes, Some(&mut old))?;
        let validated = write.admit(new.into(), &mut Vec::new()).await?;
        let charges = write.context.charges;
        let ops = if is_finalized(&validated.object) {
            self.registry.remove(kind, stored, &old)
        } else {
            validated.encode()?.update(stored.revision)
        };
        if subresource != Some(Subresource::Status) {
            self.reserve(&ops)?;
        }
        self.keep_charges(charges);
        Ok(ops)
    }

    /// Deletes `stored`, honouring its grace period and finalizers. `edit` makes changes that
    /// belong to the delete.
    pub async fn delete(
        &mut self,
        kind: &Kind,
        stored: &Object,
        propagation: Option<Propagation>,
        grace_seconds: Option<i64>,
        edit: impl FnOnce(&mut LazyObject) -> Result<(), Status>,
    ) -> Result<Vec<Op>, Status> {
        // An object that does not decode counts as empty, and so is removed at once. Otherwise it
        // would keep its namespace or its owner from being deleted.
        let mut old = LazyObject::stored(stored).unwrap_or_else(|_| stored.value().into());
        let attributes = attributes(&self.actor, Operation::Delete, kind, None, &stored.key);
        let mut write = self.begin(attributes, Some(&mut old))?;
        write.admit_delete().await?;
        let charges = write.context.charges;
        let mut new = old.clone();
        edit(&mut new)?;
        let ops = match self.registry.mark_deleted(kind, new, &old, propagation, grace_seconds) {
            Deletion::Remove => self.registry.remove(kind, stored, &old),
            Deletion::Mark(marked) => marked.encode()?.update(stored.revision),
            Deletion::Unchanged => Vec::new(),
        };
        self.keep_charges(charges);
        Ok(ops)
    }

    fn keep_charges(&mut self, charges: Option<Vec<Op>>) {
        if let Some(charges) = charges {
            self.charges = charges;
        }
    }

    fn reserve(&mut self, ops: &[Op]) -> Result<(), Status> {
        if let Some(quota) = &self.quota {
            let reservation = quota.reserve(self.snapshot(), ops, Writer::System)?;
            self.reservation.merge(reservation);
        }
        Ok(())
    }

    /// Adds the type, defaults and managed fields to a new object.
    fn defaulted(&mut self, kind: &Kind, input: Value, ownership: Ownership) -> LazyObject {
        // An object with a name, such as an Event, is never created twice, so caching it is not
        // worth the copies.
        if !Meta::new(&input).name().is_empty() {
            return self.new_object(kind, input, ownership);
        }
        if let Some(last) = &self.last_created
            && (&last.kind, last.ownership, &last.input) == (kind, ownership, &input)
        {
            return last.output.clone();
        }
        let output = self.new_object(kind, input.clone(), ownership);
        self.last_created =
            Some(Defaulted { kind: kind.clone(), ownership, input, output: output.clone() });
        output
    }

    fn new_object(&self, kind: &Kind, mut object: Value, ownership: Ownership) -> LazyObject {
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.kind().into();
        kind.default(&mut object);
        kind.complete(&mut object);
        let now = self.registry.timestamp();
        let writer = FieldManager::new(kind, self.actor.field_manager(), &now);
        match ownership {
            Ownership::AllFields => LazyObject::created(writer, object),
            Ownership::Label(label) => {
                let mut owned =
                    json!({"metadata": {"labels": {label: object["metadata"]["labels"][label]}}});
                writer.update(None, &mut owned);
                object["metadata"]["managedFields"] = owned["metadata"]["managedFields"].take();
                object.into()
            }
        }
    }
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
