//! Processes an object after a webhook or a policy has mutated it. The object is checked and
//! defaulted like the body of a request, so that later mutations see the defaults.

use kontiki_apimachinery::messages::STRICT_DECODING_ERROR;
use kontiki_apimachinery::size::Size;
use kontiki_base::status::{Cause, Details, Status};
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use super::Request;
use super::review::convert;
use crate::request::decode::{check_type, match_namespace, strict_errors};

/// The source of a mutation. Webhooks and policies differ in which results they reject, and with
/// which code.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutator {
    Webhook,
    Policy,
}

/// Checks and defaults a mutated object, and converts it from the version of `kind` to the stored
/// one. `kind` is `None` for the body of a subresource, which has another schema.
pub(super) fn decode_mutated(
    request: &Request<'_>,
    mutator: Mutator,
    kind: Option<&Kind>,
    object: &mut Value,
) -> Result<(), Status> {
    let size = Size::measure(object);
    match mutator {
        Mutator::Webhook => size.check("the object that a webhook patched").map_err(internal)?,
        Mutator::Policy => size.check("the object that a policy mutated")?,
    }
    if mutator == Mutator::Policy && !object.is_object() {
        return Err(internal(
            "a mutating policy replaced the object with a value that is not an object",
        ));
    }
    let Some(kind) = kind else {
        return Ok(());
    };
    let server = request.server;
    let target = request.target;
    check_type(kind, object).map_err(|error| internal(error.message))?;
    server.check_item_count(target, kind, object)?;
    let unknown = strict_errors(kind, object).map_err(internal)?;
    // Unknown fields are pruned from a webhook's result, and from any custom resource.
    if mutator == Mutator::Policy && !unknown.is_empty() && kind.definition().is_none() {
        return Err(internal(format!("{STRICT_DECODING_ERROR}{}", unknown.join(", "))));
    }
    match_namespace(target, object)?;
    server.apply_defaults(target, kind, object)?;
    kind.to_stored(object);
    Ok(())
}

/// Converts a decoded custom resource back to the version of the request, in which it is validated.
pub(super) async fn into_working_copy(
    request: &Request<'_>,
    object: Value,
) -> Result<Value, Status> {
    let kind = &request.target.kind;
    if kind.definition().is_none() || object["apiVersion"] == kind.api_version() {
        return Ok(object);
    }
    Ok(convert(request, kind, &object).await?.into_owned())
}

/// Upstream's `NewInternalError`, which repeats the message as a cause.
pub(super) fn internal(message: impl std::fmt::Display) -> Status {
    let cause = Cause { reason: String::new(), message: message.to_string(), field: String::new() };
    Status::internal(format!("Internal error occurred: {message}"))
        .with_details(Details { causes: vec![cause], ..Details::default() })
}
