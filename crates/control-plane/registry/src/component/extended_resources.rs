//! The binding of a pod whose extended resources come from a DRA driver. Its claim is created with
//! the allocation, and its status names the claim, in the same transaction as the binding: no claim
//! is left over if the binding fails.

use kontiki_base::status::Status;
use kontiki_kinds::core::pod;
use kontiki_kinds::resource::resource_claim;
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Object, Op, Revision};
use serde_json::Value;

use super::{Component, Ownership};

impl Component {
    /// Creates `claim` including its status, sets the pod's `extendedResourceClaimStatus`, and
    /// binds the pod. Each step passes admission and validation on its own, and starts from the
    /// result of the one before.
    pub async fn bind_with_claim(
        &mut self,
        stored: &Object,
        node: &str,
        claim: Value,
        pod_status: Value,
    ) -> Result<Vec<Op>, Status> {
        let claim_status = claim["status"].clone();
        let created =
            written(self.create(&resource_claim::KIND, claim, Ownership::AllFields).await?, 0)?;
        let mut new = created.try_value()?;
        new["status"] = claim_status;
        let allocated =
            self.update(&resource_claim::KIND, &created, new, Some(Subresource::Status)).await?;
        let Some(Op::Update { key, header, bytes, .. }) = allocated.into_iter().next() else {
            return Err(not_written());
        };
        let mut new = stored.try_value()?;
        new["status"]["extendedResourceClaimStatus"] = pod_status;
        let named = self.update(&pod::KIND, stored, new, Some(Subresource::Status)).await?;
        let mut ops = if named.is_empty() {
            self.bind(stored, node).await?
        } else {
            self.bind(&written(named, stored.revision)?, node).await?
        };
        ops.push(Op::Create { key, header, bytes });
        Ok(ops)
    }
}

/// The object that these operations would store, at the revision that the next write has to expect.
fn written(ops: Vec<Op>, revision: Revision) -> Result<Object, Status> {
    match ops.into_iter().next() {
        Some(Op::Create { key, header, bytes } | Op::Update { key, header, bytes, .. }) => {
            Ok(Object::new(key, revision, revision, header, bytes))
        }
        _ => Err(not_written()),
    }
}

fn not_written() -> Status {
    Status::bad_request(
        "the ResourceClaim cannot be created, because its namespace is being deleted",
    )
}
