//! Finds the nulls that a schema neither allows nor replaces with a default.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::Path;
use serde_json::Value;

use super::structural::Structural;
use super::validate::{MAX_REPORTED, type_error};

pub(super) fn report(
    path: &Path<'_>,
    schema: &Structural,
    value: &Value,
    errors: &mut Vec<FieldError>,
) {
    match value {
        Value::Null if schema.default.is_none() && errors.len() < MAX_REPORTED => {
            errors.extend(type_error(path, schema, value).map(|error| error()));
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                if matches!(value, Value::Null | Value::Object(_) | Value::Array(_))
                    && let Some(child) = schema.field(name)
                {
                    report(&path.child(name), child, value, errors);
                }
            }
        }
        Value::Array(items) => {
            let Some(child) = &schema.items else { return };
            // Null items of a list are skipped here. They are never dropped, so ordinary validation
            // reports them.
            for (idx, item) in items.iter().enumerate().filter(|(_, item)| !item.is_null()) {
                report(&path.index(idx), child, item, errors);
            }
        }
        _ => {}
    }
}
