//! Applies the patch of a webhook in the version that was sent to it, and converts the result back.

use kontiki_apimachinery::size::Size;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use super::super::Request;
use super::super::review::Versioned;
use super::call::WebhookResponse;
use super::configuration::Webhook;
use crate::patch::json;
use crate::request::decode::{check_type, match_namespace, strict_errors};

fn internal(message: impl std::fmt::Display) -> Status {
    Status::internal(format!("Internal error occurred: {message}"))
}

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
    let patched = Size::measure(&new).check("the object that a webhook patched");
    patched.map_err(internal)?;
    // The body of a subresource, such as a Binding, does not have the schema of `kind`.
    if stored["kind"] == kind.stored().kind() {
        check_type(kind, &mut new).map_err(|error| internal(error.message))?;
        let (server, target) = (request.server, request.target);
        server.check_item_count(target, kind, &new)?;
        strict_errors(kind, &mut new).map_err(internal)?;
        match_namespace(target, &mut new).map_err(|error| internal(error.message))?;
        server.apply_defaults(target, kind, &mut new)?;
        kind.to_stored(&mut new);
    }
    let changed = *stored != new;
    *stored = new;
    Ok(changed)
}
