//! Prepares and validates new and changed objects.

use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::meta;
use kontiki_base::status::Status;
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_state::Op;
use serde_json::Value;

use crate::lazy_object::LazyObject;
use crate::registry::Registry;
use crate::services;

/// An object that may be stored.
#[derive(Debug)]
pub struct Validated {
    /// Callers may still convert it to its storage version, and fill in what the server generates.
    pub object: LazyObject,
    pub(crate) kind: Kind,
    /// Claims and releases the addresses of a Service, in the same transaction as the object.
    pub(crate) claims: Vec<Op>,
}

impl Registry {
    /// Names, prepares and validates a new object. Warnings are only computed if the caller wants
    /// them.
    pub(crate) fn validate_create(
        &self,
        kind: &Kind,
        mut object: LazyObject,
        mut warnings: Option<&mut Vec<String>>,
    ) -> Result<Validated, Status> {
        self.assign_name(&mut object);
        if let Some(warnings) = &mut warnings {
            warnings.extend(kind.warnings(&object, None));
            warnings.extend(kind.dropped_warnings(&object));
        }
        // After naming, because the labels of a Job contain its name and uid.
        kind.prepare_create(&mut object);
        let claims = services::allocate(self, kind, None, &mut object)?;
        let mut errors = match warnings {
            Some(warnings) => {
                let (errors, more) = kind.validate_create(&object);
                warnings.extend(more);
                errors
            }
            None => kind.validate(&object, None),
        };
        errors.extend(kind.validate_in_cluster(&object, None, self));
        self.accept(kind, object, claims, &errors)
    }

    /// Resets the fields that a client cannot change through `subresource`, and validates the
    /// result.
    pub fn validate_update(
        &self,
        kind: &Kind,
        subresource: Option<Subresource>,
        mut new: Value,
        old: &Value,
    ) -> Result<Validated, Status> {
        let mut claims = Vec::new();
        match subresource {
            Some(Subresource::Status) => kind.prepare_status(&mut new, old),
            Some(Subresource::Approval) => kind.prepare_approval(&mut new, old),
            Some(part @ (Subresource::EphemeralContainers | Subresource::Resize)) => {
                kind.prepare_subresource(part, &mut new, old)
            }
            Some(Subresource::Finalize) => new = with_finalizers_of(old, &new),
            _ => {
                kind.prepare_update(&mut new, old);
                claims = services::allocate(self, kind, Some(old), &mut new)?;
            }
        }
        let mut errors = update_errors(kind, subresource, &new, old);
        errors.extend(kind.validate_in_cluster(&new, Some(old), self));
        self.accept(kind, new.into(), claims, &errors)
    }

    /// Validates an update by a component. Unlike a client, a component may change the status
    /// together with the rest of an object, so no field is reset, and each part that changed is
    /// validated by its own rules.
    pub fn validate_component_update(
        &self,
        kind: &Kind,
        subresource: Option<Subresource>,
        mut new: Value,
        old: &Value,
    ) -> Result<Validated, Status> {
        let mut claims = Vec::new();
        // A custom object may be stored in an earlier version than the schema of `kind` describes.
        let has_schema = kind.definition().is_none()
            || (new["apiVersion"] == kind.api_version() && differs(&new, old, &["metadata"]));
        if subresource.is_none() && differs(&new, old, &["metadata", "status"]) {
            claims = services::allocate(self, kind, Some(old), &mut new)?;
            kind.update_generation(&mut new, old);
        }
        let mut errors = if has_schema {
            update_errors(kind, subresource, &new, old)
        } else {
            meta::validate_update(&new, old)
        };
        if errors.is_empty()
            && has_schema
            && subresource.is_none()
            && kind.has_status()
            && new["status"] != old["status"]
        {
            errors = update_errors(kind, Some(Subresource::Status), &new, old);
        }
        errors.extend(kind.validate_in_cluster(&new, Some(old), self));
        self.accept(kind, new.into(), claims, &errors)
    }

    fn accept(
        &self,
        kind: &Kind,
        mut object: LazyObject,
        claims: Vec<Op>,
        errors: &[FieldError],
    ) -> Result<Validated, Status> {
        if self.validates && !errors.is_empty() {
            return Err(kind.invalid(&object, errors));
        }
        // Admission, allocation and the kind's hooks may have added structs since the object was
        // defaulted.
        kind.stored().complete(&mut object);
        Ok(Validated { object, kind: kind.clone(), claims })
    }
}

/// Whether two objects differ in a top-level field other than `ignored`.
pub(crate) fn differs(new: &Value, old: &Value, ignored: &[&str]) -> bool {
    [new, old]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|fields| fields.keys())
        .any(|field| !ignored.contains(&field.as_str()) && new[field] != old[field])
}

/// The errors that an update introduces. Errors that the stored object already has are ignored, as
/// in upstream's validation ratcheting. The store can hold invalid objects, and it must stay
/// possible to update their status and remove their finalizers.
pub(crate) fn update_errors(
    kind: &Kind,
    subresource: Option<Subresource>,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let validate = |new: &Value| match subresource {
        Some(Subresource::Status) => kind.validate_status(new, old),
        Some(Subresource::Approval) => kind.validate_approval(new, old),
        Some(part @ (Subresource::EphemeralContainers | Subresource::Resize)) => {
            kind.validate_subresource(part, new, old)
        }
        _ => kind.validate(new, Some(old)),
    };
    let mut errors = match subresource {
        None => kind.validate_changes(new, old),
        Some(_) => validate(new),
    };
    // Custom kinds ratchet in their own validation. A truncated list could hide new errors behind
    // the old ones.
    if kind.definition().is_none() && (1..MAX_ERRORS).contains(&errors.len()) {
        let existing = validate(old);
        errors.retain(|error| !existing.contains(error));
    }
    errors
}

/// `old` with the `spec.finalizers` of `new`: the finalize subresource changes nothing else.
fn with_finalizers_of(old: &Value, new: &Value) -> Value {
    let mut merged = old.clone();
    if let Some(spec) = merged.get_mut("spec").and_then(Value::as_object_mut) {
        match new.pointer("/spec/finalizers") {
            Some(finalizers) => spec.insert("finalizers".into(), finalizers.clone()),
            None => spec.remove("finalizers"),
        };
    }
    if let Some(entries) = new.pointer("/metadata/managedFields") {
        merged["metadata"]["managedFields"] = entries.clone();
    }
    merged
}
