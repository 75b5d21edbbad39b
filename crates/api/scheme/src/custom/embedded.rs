//! Handles metadata within custom objects: the metadata of the object itself, and of embedded
//! resources (`x-kubernetes-embedded-resource`). This is upstream's `schema/objectmeta`.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Path;
use kontiki_apimachinery::meta::{self, Meta};
use kontiki_apimachinery::names;
use kontiki_apimachinery::schema::{self, Error, Object, Schema};
use serde_json::{Value, json};

use super::merge_schema;
use super::structural::Structural;
use super::validate::MAX_REPORTED;

/// Checks and prunes `metadata`, and returns the paths of its unknown fields.
pub(crate) fn check_metadata(kind: &str, object: &mut Value) -> Result<Vec<String>, Error> {
    let schema = Schema::Object(Arc::new(Object {
        name: kind.into(),
        definition: kind.into(),
        fields: BTreeMap::from([(
            "metadata".into(),
            merge_schema::field(merge_schema::metadata(), false),
        )]),
        atomic: false,
        additional: None,
        times: Vec::new(),
        completions: Vec::new(),
    }));
    let Some(metadata) = object.get_mut("metadata") else {
        return Ok(Vec::new());
    };
    let mut wrapper = json!({"metadata": metadata.take()});
    let checked = schema::check(&schema, &mut wrapper);
    *metadata = wrapper["metadata"].take();
    if metadata.is_null() {
        *metadata = json!({});
    }
    Ok(checked?.unknown)
}

/// Checks and prunes the metadata of embedded resources, and returns the paths of unknown fields.
pub(crate) fn check(schema: &Structural, object: &mut Value) -> Result<Vec<String>, Error> {
    if !schema.has_embedded {
        return Ok(Vec::new());
    }
    let mut unknown = Vec::new();
    walk(schema, object, &Path::EMPTY, &mut |value, path| {
        for field in ["apiVersion", "kind"] {
            if let Some(other) = value.get(field).filter(|value| !value.is_string()) {
                let error =
                    FieldError::invalid(format!("{path}.{field}"), other, "must be a string");
                return Err(Error(error.to_string()));
            }
        }
        let found = check_metadata("ObjectMeta", value)?;
        let room = MAX_REPORTED - unknown.len();
        unknown.extend(found.into_iter().take(room).map(|field| format!("{path}.{field}")));
        Ok(())
    })?;
    Ok(unknown)
}

fn walk(
    schema: &Structural,
    value: &mut Value,
    path: &Path<'_>,
    visit: &mut impl FnMut(&mut Value, &Path<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    if !schema.has_embedded {
        return Ok(());
    }
    if schema.is_embedded && value.is_object() {
        visit(value, path)?;
    }
    match value {
        Value::Object(fields) => {
            for (name, value) in fields.iter_mut() {
                if let Some(child) = schema.field(name) {
                    walk(child, value, &path.child(name), visit)?;
                }
            }
        }
        Value::Array(items) => {
            let Some(child) = &schema.items else {
                return Ok(());
            };
            for (idx, item) in items.iter_mut().enumerate() {
                walk(child, item, &path.index(idx), visit)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Validates `apiVersion`, `kind` and the metadata of embedded resources.
pub fn validate(schema: &Structural, object: &Value) -> Vec<FieldError> {
    if !schema.has_embedded {
        return Vec::new();
    }
    let mut errors = Vec::new();
    let mut object = object.clone();
    let walked = walk(schema, &mut object, &Path::EMPTY, &mut |value, path| {
        if errors.len() < MAX_REPORTED {
            errors.extend(resource_errors(value, &path.to_string()));
        }
        Ok(())
    });
    debug_assert!(walked.is_ok(), "the visitor never fails");
    errors
}

fn resource_errors(resource: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let api_version = format!("{path}.apiVersion");
    let kind = format!("{path}.kind");
    match resource["apiVersion"].as_str() {
        None => errors.push(FieldError::required(api_version, "")),
        Some("") => errors.push(FieldError::invalid(api_version, "", "must not be empty")),
        Some(version) if version.matches('/').count() > 1 => {
            let detail = format!("unexpected GroupVersion string: {version}");
            errors.push(FieldError::invalid(api_version, version, detail));
        }
        _ => {}
    }
    match resource["kind"].as_str() {
        None => errors.push(FieldError::required(kind, "")),
        Some("") => errors.push(FieldError::invalid(kind, "", "must not be empty")),
        Some(name) => {
            let messages = names::dns1035_label(&name.to_lowercase());
            if !messages.is_empty() {
                let detail = format!(
                    "may have mixed case, but should otherwise match: {}",
                    messages.join(",")
                );
                errors.push(FieldError::invalid(kind, name, detail));
            }
        }
    }
    let mut named = json!({"metadata": resource["metadata"]});
    if Meta::new(resource).name().is_empty() {
        // An embedded resource needs no name.
        meta::metadata_mut(&mut named).insert("name".to_owned(), "unnamed".into());
    }
    let has_namespace = !Meta::new(resource).namespace().is_empty();
    for mut error in meta::validate(&named, has_namespace, names::path_segment) {
        error.field = format!("{path}.{}", error.field);
        errors.push(error);
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_of_an_embedded_resource_is_validated() {
        for (metadata, fields) in [
            (Value::Null, &[][..]),
            (json!({"name": "Any Name"}), &[]),
            (json!({"name": "a/b"}), &["spec.metadata.name"]),
            (json!({"namespace": "A"}), &["spec.metadata.namespace"]),
        ] {
            let resource = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata});
            let errors = resource_errors(&resource, "spec");
            let found: Vec<&str> = errors.iter().map(|error| &*error.field).collect();
            assert_eq!(found, fields);
        }
    }
}
