//! Turns a request body into an object of the target's kind: checks its type, handles unknown
//! fields, and compares name and namespace with the URL.

use std::collections::HashSet;

use kontiki_apimachinery::messages::{CANNOT_BE_HANDLED_AS, STRICT_DECODING_ERROR, UNKNOWN_FIELD};
use kontiki_apimachinery::meta::{Meta, metadata_mut};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use serde_json::{Value, json};

use crate::request::body::{Body, YAML_ERRORS};
use crate::request::{FieldValidation, Target};

/// Decodes an object, without setting defaults.
pub(crate) fn decode(
    kind: &Kind,
    body: Body,
    validation: FieldValidation,
    warnings: &mut Vec<String>,
) -> Result<Value, Status> {
    let duplicate_errors = body.duplicate_errors();
    let mut object = body.value;
    check_type(kind, &mut object)?;
    let unknown =
        strict_errors(kind, &mut object).map_err(|error| cannot_be_handled(kind, &error))?;
    let strict = match kind.definition() {
        None if body.repeated_keys.is_empty() => [unknown, duplicate_errors].concat(),
        _ => [duplicate_errors, unknown].concat(),
    };
    report(strict, validation, warnings)
        .map_err(|error| cannot_be_handled(kind, &format!("{STRICT_DECODING_ERROR}{error}")))?;
    warnings.extend(dedup_owners(&mut object, ""));
    Ok(object)
}

/// Removes duplicate owner references, which come from clients that append without checking. `when`
/// is a part of the warning.
pub(crate) fn dedup_owners(object: &mut Value, when: &str) -> Option<String> {
    let owners = object
        .get_mut("metadata")?
        .get_mut("ownerReferences")?
        .as_array_mut()
        .filter(|owners| owners.len() > 1)?;
    let mut seen = HashSet::new();
    let mut dropped = Vec::new();
    owners.retain(|owner| {
        let is_new = seen.insert(owner.to_string());
        if !is_new {
            dropped.push(owner["uid"].as_str().unwrap_or_default().to_owned());
        }
        is_new
    });
    (!dropped.is_empty()).then(|| {
        format!(
            ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and \
             may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            dropped.join(", ")
        )
    })
}

/// Drops unknown fields and nulls. Returns the errors that a strict decoder would report.
pub(crate) fn strict_errors(kind: &Kind, object: &mut Value) -> Result<Vec<String>, String> {
    let unknown = kind.prune(object)?;
    if object["metadata"].is_null() {
        object["metadata"] = json!({});
    }
    drop_zero_revision(object);
    Ok(unknown.iter().map(|path| format!("{UNKNOWN_FIELD}\"{path}\"")).collect())
}

/// Removes the `resourceVersion` "0". In a write, it means the same as none.
pub(crate) fn drop_zero_revision(object: &mut Value) {
    if Meta::new(object).resource_version() == "0" {
        metadata_mut(object).remove("resourceVersion");
    }
}

/// Prunes and defaults a custom object again after admission has changed it.
pub(crate) fn recheck(kind: &Kind, object: &mut Value) -> Result<(), Status> {
    if kind.definition().is_some() {
        kind.prune(object).map_err(|error| cannot_be_handled(kind, &error))?;
        kind.finish_conversion(object);
        kind.default(object);
    }
    Ok(())
}

/// Handles strict decoding errors as `fieldValidation` says: warn, reject or ignore.
pub(crate) fn report(
    strict: Vec<String>,
    validation: FieldValidation,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    match validation {
        FieldValidation::Strict if !strict.is_empty() => {
            return Err(strict.join(", "));
        }
        FieldValidation::Warn | FieldValidation::Unspecified => {
            for message in strict {
                match message.strip_prefix(YAML_ERRORS) {
                    Some(lines) => {
                        let lines = lines.trim().lines();
                        warnings.extend(lines.map(|line| line.trim().to_owned()));
                    }
                    None => warnings.push(message),
                }
            }
        }
        _ => {}
    }
    Ok(())
}

fn cannot_be_handled(kind: &Kind, detail: &str) -> Status {
    let name = kind.kind();
    let version = kind.version();
    let message = format!("{name} in version \"{version}\" {CANNOT_BE_HANDLED_AS}{name}: {detail}");
    Status::bad_request(message)
}

/// Checks that this is an object of the right type, since a patch may have produced anything. Sets
/// `apiVersion` and `kind` if they are missing.
pub(crate) fn check_type(kind: &Kind, object: &mut Value) -> Result<(), Status> {
    if !object.is_object() {
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): not a JSON object",
            kind.kind()
        )));
    }
    let text = |field: &str| object[field].as_str().unwrap_or_default();
    let api_version = text("apiVersion");
    let name = text("kind");
    if !name.is_empty() && name != kind.kind() {
        let version = api_version.rsplit('/').next().unwrap_or_default();
        return Err(Status::bad_request(format!(
            "{name} in version \"{version}\" {CANNOT_BE_HANDLED_AS}{}: converting ({name}) to ({}): unknown conversion",
            kind.kind(),
            kind.kind()
        )));
    }
    if !api_version.is_empty() && api_version != kind.api_version() {
        return Err(Status::bad_request(format!(
            "the API version in the data ({api_version}) does not match the expected API version ({})",
            kind.api_version()
        )));
    }
    if api_version.is_empty() || name.is_empty() {
        object["apiVersion"] = json!(kind.api_version());
        object["kind"] = json!(kind.kind());
    }
    Ok(())
}

/// The body's namespace must be absent or match the URL. For cluster-scoped kinds it is ignored,
/// because Helm charts set it on all objects.
pub(crate) fn match_namespace(target: &Target, object: &mut Value) -> Result<(), Status> {
    let metadata = metadata_mut(object);
    if target.namespace.is_empty() {
        metadata.remove("namespace");
        return Ok(());
    }
    let sent = metadata.get("namespace").and_then(Value::as_str).unwrap_or_default();
    if !sent.is_empty() && sent != target.namespace {
        let message =
            "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(message));
    }
    metadata.insert("namespace".into(), json!(target.namespace));
    Ok(())
}

/// The body's name must be absent or match the URL.
pub(crate) fn match_name(target: &Target, object: &mut Value) -> Result<(), Status> {
    let metadata = metadata_mut(object);
    let sent = metadata.get("name").and_then(Value::as_str).unwrap_or_default();
    if !sent.is_empty() && sent != target.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({sent}) does not match the name on the URL ({})",
            target.name
        )));
    }
    metadata.insert("name".into(), json!(target.name));
    Ok(())
}

/// The result of a patch must have the name in the URL.
pub(crate) fn require_name(target: &Target, object: &mut Value) -> Result<(), Status> {
    if Meta::new(object).name().is_empty() {
        return Err(missing_name(target));
    }
    match_name(target, object)
}

/// The error for a body without a name, when the URL names an object.
pub fn missing_name(target: &Target) -> Status {
    Status::bad_request(format!(
        "the name of the object ({} based on URL) was undeterminable: name must be provided",
        target.name
    ))
}
