//! Declares the requests that a plugin checks: operations on a resource or subresource.

use kontiki_scheme::kind::Subresource;

use super::{Operation, Request};

/// One line of the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct On {
    operations: &'static [Operation],
    resource: &'static str,
    part: Option<Subresource>,
}

impl On {
    /// New objects, by their resource id.
    pub(super) const fn create(resource: &'static str) -> Self {
        Self::operations(&[Operation::Create], resource)
    }

    /// Changed objects.
    pub(super) const fn update(resource: &'static str) -> Self {
        Self::operations(&[Operation::Update], resource)
    }

    /// Both.
    pub(super) const fn write(resource: &'static str) -> Self {
        Self::operations(&[Operation::Create, Operation::Update], resource)
    }

    const fn operations(operations: &'static [Operation], resource: &'static str) -> Self {
        Self {
            operations,
            resource,
            part: None,
        }
    }

    /// The same by way of a subresource.
    pub(super) const fn by(self, part: Subresource) -> Self {
        Self {
            part: Some(part),
            ..self
        }
    }
}

impl Request<'_> {
    /// Whether a line of the table matches the request.
    pub(super) fn is_on(&self, table: &[On]) -> bool {
        let resource = &**self.target.kind.resource();
        table.iter().any(|on| {
            on.operations.contains(&self.operation)
                && on.part == self.target.subresource
                && on.resource == resource
        })
    }
}
