//! Applies the patch of a webhook in the version that was sent to it, and converts the result back.

use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use super::super::Request;
use super::super::mutation::{Mutator, decode_mutated, internal, into_working_copy};
use super::super::review::convert;
use super::call::WebhookResponse;
use super::configuration::Webhook;
use crate::patch::json;

/// Patches the working copy. Returns whether it changed.
pub(super) async fn apply(
    request: &Request<'_>,
    hook: &Webhook,
    kind: &Kind,
    object: &mut Option<Value>,
    reply: &WebhookResponse,
) -> Result<bool, Status> {
    let Some(patch) = &reply.patch else {
        return Ok(false);
    };
    let Some(stored) = object else {
        return Err(internal(format!(
            "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
            hook.name
        )));
    };
    let mut new = convert(request, kind, stored).await?.into_owned();
    json::apply(&mut new, patch).map_err(|error| internal(error.message))?;
    let kind = Some(kind).filter(|kind| stored["kind"] == kind.stored().kind());
    decode_mutated(request, Mutator::Webhook, kind, &mut new)?;
    let new = into_working_copy(request, new).await?;
    let changed = *stored != new;
    *stored = new;
    Ok(changed)
}
