//! Applies the patch of a webhook in the version that was sent to it, and converts the result back.

use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use super::super::Request;
use super::super::mutation::{Mutator, decode_mutated, internal};
use super::super::review::Versioned;
use super::call::WebhookResponse;
use super::configuration::Webhook;
use crate::patch::json;

/// Patches the object, which is in the storage version. Returns whether it changed.
pub(super) fn apply(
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
    let converted = Versioned::new(request, kind, Some(stored)).new;
    let mut new = converted.map(std::borrow::Cow::into_owned).unwrap_or_default();
    json::apply(&mut new, patch).map_err(|error| internal(error.message))?;
    let kind = Some(kind).filter(|kind| stored["kind"] == kind.stored().kind());
    decode_mutated(request, Mutator::Webhook, kind, &mut new)?;
    let changed = *stored != new;
    *stored = new;
    Ok(changed)
}
