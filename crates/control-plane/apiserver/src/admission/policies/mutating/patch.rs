//! Evaluates one mutation, and applies its result: an apply configuration or a JSON patch.

use kontiki_apimachinery::schema::Schema;
use kontiki_apimachinery::size::Size;
use kontiki_base::status::Status;
use kontiki_cel::mutation::PatchType;
use kontiki_cel::{Budget, EvalError, Variables};
use kontiki_scheme::kind::Kind;
use kontiki_scheme::managed_fields::{ConfigurationError, Shape, merge_configuration};
use serde_json::Value;

use super::super::super::Request;
use super::super::policy::Mutation;
use crate::patch::json;
use crate::request::decode::{check_type, match_namespace, strict_errors};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("expression '{0}' resulted in error: {1}")]
    Evaluation(String, EvalError),
    #[error(transparent)]
    Result(#[from] EvalError),
    #[error("error applying patch: {0}")]
    Configuration(#[from] ConfigurationError),
    #[error("JSON Patch: {0}")]
    JsonPatch(String),
    /// Fails the request whatever the failure policy says.
    #[error(transparent)]
    Request(#[from] Status),
}

/// Returns the mutated object in the storage version. `object` is in the version of `kind`.
pub(super) fn apply<'v>(
    request: &Request<'_>,
    kind: &Kind,
    mutation: &'v Mutation,
    variables: &Variables<'v>,
    object: &Value,
) -> Result<Value, Error> {
    let result = mutation.program.evaluate(variables, &mut Budget::default());
    let result = result.map_err(|error| Error::Evaluation(mutation.expression.clone(), error))?;
    let patch = mutation.patch_type.to_json(&result)?;
    // The body of a subresource, such as a Binding, does not have the schema of `kind`.
    let kind = Some(kind).filter(|kind| object["kind"] == kind.kind());
    let mut patched = match mutation.patch_type {
        PatchType::ApplyConfiguration => merge(kind, object, patch)?,
        PatchType::JsonPatch => apply_json_patch(object, &patch)?,
    };
    let size = Size::measure(&patched).check("the object that a policy mutated");
    size.map_err(Status::from)?;
    if !patched.is_object() {
        return Err(internal("a policy has replaced the object by another value").into());
    }
    if let Some(kind) = kind {
        decode(request, kind, &mut patched)?;
    }
    Ok(patched)
}

fn merge(
    kind: Option<&Kind>,
    object: &Value,
    mut configuration: Value,
) -> Result<Value, ConfigurationError> {
    for field in ["apiVersion", "kind"] {
        configuration[field] = object[field].clone();
    }
    if let Some(kind) = kind {
        let unknown = kind.prune_applied(&mut configuration);
        if let Some(path) = unknown.map_err(ConfigurationError::Malformed)?.first() {
            let message = format!(".{path}: field not declared in schema");
            return Err(ConfigurationError::Malformed(message));
        }
    }
    let schema = kind.map_or(&Schema::Deduced, Kind::schema);
    merge_configuration(Shape::new(schema), object, &configuration)
}

/// A failed `test` is not an error: it is how a policy makes its patch conditional.
fn apply_json_patch(object: &Value, patch: &Value) -> Result<Value, Error> {
    match json::apply_if_tests_hold(object, patch) {
        Ok(patched) => Ok(patched.unwrap_or_else(|| object.clone())),
        Err(error) => Err(Error::JsonPatch(error.message)),
    }
}

fn internal(message: impl std::fmt::Display) -> Status {
    Status::internal(format!("Internal error occurred: {message}"))
}

/// Treats the mutated object like a request's body, so that later mutations see its defaults.
fn decode(request: &Request<'_>, kind: &Kind, object: &mut Value) -> Result<(), Status> {
    let (server, target) = (request.server, request.target);
    check_type(kind, object).map_err(|error| internal(error.message))?;
    server.check_item_count(target, kind, object)?;
    let unknown = strict_errors(kind, object).map_err(internal)?;
    // The unknown fields of a custom resource are pruned.
    if !unknown.is_empty() && kind.definition().is_none() {
        return Err(internal(format!("strict decoding error: {}", unknown.join(", "))));
    }
    match_namespace(target, object)?;
    server.apply_defaults(target, kind, object)?;
    kind.to_stored(object);
    Ok(())
}
