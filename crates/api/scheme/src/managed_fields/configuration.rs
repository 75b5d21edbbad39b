//! Merges the apply configuration of a MutatingAdmissionPolicy into an object: like server-side
//! apply, but without owners, so nothing is removed and nothing conflicts.

use kontiki_apimachinery::field_path::Path;
use serde_json::Value;

use super::duplicates::duplicate_keys;
use super::merge::merge;
use super::shape::Shape;

/// Maximum number of atomic values that an error names.
const MAX_REPORTED: usize = 20;

#[derive(Debug, thiserror::Error)]
pub enum ConfigurationError {
    #[error("failed to convert patch object to typed object: {0}")]
    Malformed(String),
    /// Setting an atomic value would drop whatever the object has there.
    #[error("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}", .0.join(", "))]
    Atomic(Vec<String>),
    #[error("failed to merge patch: {0}")]
    Merge(String),
}

pub fn merge_configuration(
    shape: Shape<'_>,
    object: &Value,
    configuration: &Value,
) -> Result<Value, ConfigurationError> {
    if let Some(duplicate) = duplicate_keys(shape, configuration).into_iter().next() {
        return Err(ConfigurationError::Malformed(duplicate));
    }
    let mut atomics = Vec::new();
    find_atomics(shape, configuration, &Path::EMPTY, &mut atomics);
    if !atomics.is_empty() {
        return Err(ConfigurationError::Atomic(atomics));
    }
    merge(shape, object, configuration).map_err(|error| ConfigurationError::Merge(error.message))
}

/// As upstream, this does not look into the values of maps.
fn find_atomics(shape: Shape<'_>, value: &Value, path: &Path<'_>, atomics: &mut Vec<String>) {
    let is_container = value.is_object() || value.is_array();
    if is_container && shape.is_leaf_for(value) && atomics.len() < MAX_REPORTED {
        atomics.push(format!(".{path}"));
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        if shape.has_field(name) {
            find_atomics(shape.field(name), field, &path.child(name), atomics);
        }
    }
    for (idx, item) in value.as_array().into_iter().flatten().enumerate() {
        find_atomics(shape.item(), item, &path.index(idx), atomics);
    }
}
