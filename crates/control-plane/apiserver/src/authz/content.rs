//! Authorization that depends on the content of a write, not only on its URL: nodes may only write
//! certain fields about themselves, and users may only grant rights that they have. It runs after
//! authorization of the request and before validation.

use kontiki_base::status::Status;
use serde_json::Value;

use super::{escalation, node_restriction};
use crate::request::{Context, Target};
use crate::server::ApiServer;

/// The objects of a write that is being authorized.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Operation<'a> {
    Create(&'a Value),
    /// The old and the new object.
    Update(&'a Value, &'a Value),
    Delete(&'a Value),
}

impl ApiServer {
    /// Applies the node restrictions and the check for privilege escalation.
    pub(crate) fn authorize_content(
        &self,
        context: &Context,
        target: &Target,
        operation: Operation<'_>,
    ) -> Result<(), Status> {
        node_restriction::check(self, context, target, operation)?;
        match operation {
            Operation::Create(new) => escalation::check(self, context, target, None, new),
            Operation::Update(old, new) => escalation::check(self, context, target, Some(old), new),
            Operation::Delete(_) => Ok(()),
        }
    }
}
