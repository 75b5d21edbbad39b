//! [`Write`]: the order of admission and validation, for clients and components alike.

use std::borrow::Cow;

use kontiki_base::status::Status;
use kontiki_scheme::admission::Requester;
use kontiki_scheme::kind::{Kind, Subresource};
use serde_json::Value;

use crate::lazy_object::LazyObject;
use crate::registry::Registry;
use crate::services::ShareCheck;
use crate::validation::Validated;

/// The steps of a write that depend on who makes it.
pub trait WriteContext {
    /// The registry for the next step. A plugin may have waited since the previous one.
    fn registry(&self) -> Cow<'_, Registry>;

    /// Runs the mutating admission plugins.
    fn mutate(&mut self, new: &mut LazyObject) -> impl Future<Output = Result<(), Status>> + Send;

    /// Checks that the writer may store this content.
    fn authorize(&self, new: &Value) -> Result<(), Status>;

    /// Runs the validating admission plugins. `new` is `None` for a delete.
    fn validate(
        &mut self,
        new: Option<&mut LazyObject>,
    ) -> impl Future<Output = Result<(), Status>> + Send;
}

/// One create, update or delete.
pub struct Write<'a, C> {
    pub kind: &'a Kind,
    pub subresource: Option<Subresource>,
    /// The stored object; `None` for a create.
    pub old: Option<&'a Value>,
    /// The client that writes; `None` for a component.
    pub client: Option<Requester<'a>>,
    pub context: C,
}

impl<C: WriteContext> Write<'_, C> {
    /// Admits and validates an object that has its defaults and its managed fields. If a client
    /// writes, the kind's warnings are appended to `warnings`.
    pub async fn admit(
        &mut self,
        mut new: LazyObject,
        warnings: &mut Vec<String>,
    ) -> Result<Validated, Status> {
        self.mutate(&mut new).await?;
        self.validate(new, warnings).await
    }

    /// The first half of [`Self::admit`].
    pub async fn mutate(&mut self, new: &mut LazyObject) -> Result<(), Status> {
        let requester = self.client.unwrap_or_default();
        self.context.registry().admit(self.kind, self.subresource, requester, new, self.old)?;
        self.context.mutate(new).await?;
        if self.old.is_none() {
            self.context.registry().identify(new);
        }
        self.context.authorize(new)
    }

    /// The second half of [`Self::admit`]. A create repeats it if its generated name, its address
    /// or its share of a quota has been taken meanwhile.
    pub async fn validate(
        &mut self,
        new: LazyObject,
        warnings: &mut Vec<String>,
    ) -> Result<Validated, Status> {
        let shares = ShareCheck::new(self.kind, self.client, &new);
        let mut validated = self.apply_rules_of_kind(new, warnings)?;
        if let Some(shares) = shares {
            shares.check(&self.context.registry(), &validated)?;
        }
        self.context.validate(Some(&mut validated.object)).await?;
        Ok(validated)
    }

    /// Admits the deletion of the stored object.
    pub async fn admit_delete(&mut self) -> Result<(), Status> {
        if let Some(old) = self.old {
            self.context.registry().admit_delete(self.kind, old)?;
        }
        self.context.validate(None).await
    }

    fn apply_rules_of_kind(
        &self,
        new: LazyObject,
        warnings: &mut Vec<String>,
    ) -> Result<Validated, Status> {
        let kind = self.kind;
        let subresource = self.subresource;
        let registry = self.context.registry();
        let Some(old) = self.old else {
            return registry.validate_create(kind, new, self.client.is_some().then_some(warnings));
        };
        let new = new.into_whole()?;
        if self.client.is_none() {
            return registry.validate_component_update(kind, subresource, new, old);
        }
        if subresource.is_some() {
            return registry.validate_update(kind, subresource, new, old);
        }
        warnings.extend(kind.dropped_warnings(&new));
        let validated = registry.validate_update(kind, None, new, old)?;
        warnings.extend(kind.warnings(&validated.object, Some(old)));
        Ok(validated)
    }
}
