//! Validates the defaults in a schema: each must be valid against its own schema and its CEL rules.

use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::size::{Budget, MAX_OBJECTS};
use kontiki_base::limits::REQUEST_BYTES;
use kontiki_scheme::custom::structural::Structural;
use kontiki_scheme::custom::{MAX_STEPS, apply_defaults, prune, rules, validate_value};
use serde_json::Value;

use super::schema::META_FIELDS;

/// The work allowed for checking the defaults of a definition, across all of its versions.
pub(super) struct DefaultsBudget {
    size: Budget,
    steps_left: usize,
    rules: kontiki_cel::Budget,
}

impl DefaultsBudget {
    pub(super) const fn new() -> Self {
        Self {
            size: Budget::new("the defaults inside of the defaults", REQUEST_BYTES, MAX_OBJECTS),
            steps_left: MAX_STEPS,
            rules: kontiki_cel::Budget::new(kontiki_cel::TOTAL_UNITS),
        }
    }
}

pub(super) fn validate(path: &str, schema: &Value, budget: &mut DefaultsBudget) -> Vec<FieldError> {
    let mut walk = Walk { budget, errors: Vec::new() };
    walk.schema(path, schema, Place::Root);
    walk.errors
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Root,
    Field,
    /// In the metadata of a resource, whose unknown fields are allowed, because this schema does
    /// not prune it.
    Metadata,
    /// In the values of a map. Upstream does not check these defaults, so only their size is
    /// limited.
    MapValue,
}

struct Walk<'b> {
    budget: &'b mut DefaultsBudget,
    errors: Vec<FieldError>,
}

impl Walk<'_> {
    fn schema(&mut self, path: &str, schema: &Value, place: Place) {
        if self.errors.len() >= MAX_ERRORS {
            return;
        }
        if let Some(default) = schema.get("default").filter(|value| !value.is_null()) {
            self.default(
                &format!("{path}.default"),
                &Structural::from_json(schema),
                default,
                place,
            );
        }
        let is_resource = place == Place::Root || schema["x-kubernetes-embedded-resource"] == true;
        let place = if place == Place::Root { Place::Field } else { place };
        for (keyword, place) in [("items", place), ("additionalProperties", Place::MapValue)] {
            if let Some(inner) = schema.get(keyword) {
                self.schema(&format!("{path}.{keyword}"), inner, place);
            }
        }
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            let is_meta =
                is_resource && place == Place::Field && META_FIELDS.contains(&name.as_str());
            let place = if is_meta { Place::Metadata } else { place };
            self.schema(&format!("{path}.properties[{name}]"), property, place);
        }
    }

    fn default(&mut self, path: &str, schema: &Structural, default: &Value, place: Place) {
        let mut filled = default.clone();
        let has_unknown_fields = !prune(schema, &mut filled).is_empty();
        if let Err(error) = apply_defaults(schema, &mut filled, &mut self.budget.size) {
            self.errors.push(FieldError::forbidden(path, error.0));
            return;
        }
        if place == Place::MapValue {
            return;
        }
        if has_unknown_fields && place != Place::Metadata {
            let detail = "must not have unknown fields";
            self.errors.push(FieldError::invalid(path, default, detail));
        }
        // Upstream checks the default as it is written, without the defaults of its fields.
        let mut errors = validate_value(schema, default, None, &mut self.budget.steps_left);
        if errors.is_empty() {
            errors = rules::validate_default(schema, default, &mut self.budget.rules);
        }
        for mut error in errors {
            error.field = match error.field.as_str() {
                "<nil>" => path.to_owned(),
                field => format!("{path}.{field}"),
            };
            self.errors.push(error);
        }
    }
}
