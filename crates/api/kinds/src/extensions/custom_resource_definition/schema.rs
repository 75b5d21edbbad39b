//! Validates the OpenAPI schemas of a definition: supported keywords, lists and maps, defaults, CEL rules.
//!
//! Whether a schema is structural is checked in `kontiki_scheme::custom::structure`.

use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::size::{Budget, MAX_OBJECTS};
use kontiki_base::limits::REQUEST_BYTES;
use kontiki_scheme::custom::structural::Structural;
use kontiki_scheme::custom::{MAX_STEPS, apply_defaults, prune, rules, validate_value};
use serde_json::Value;

use super::costs::{Cardinality, Costs};
use super::text;

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// Keywords that are not allowed in structural schemas, with their error messages.
const UNSUPPORTED: [(&str, &str); 7] = [
    ("id", "id is not supported"),
    ("additionalItems", "additionalItems is not supported"),
    ("patternProperties", "patternProperties is not supported"),
    ("definitions", "definitions is not supported"),
    ("dependencies", "dependencies is not supported"),
    ("$ref", "$ref is not supported"),
    ("$schema", "$schema is not supported"),
];
/// Keywords that are forbidden at the root if the status subresource is enabled, because they would also constrain the status.
const FORBIDDEN_AT_ROOT_WITH_STATUS: [&str; 9] = [
    "additionalProperties",
    "allOf",
    "anyOf",
    "default",
    "enum",
    "maxProperties",
    "minProperties",
    "not",
    "oneOf",
];
const ALLOWED_AT_ROOT: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations]";
/// The work allowed for checking the defaults of a definition, across all of its versions.
pub(super) struct DefaultsBudget {
    size: Budget,
    steps_left: usize,
}

impl DefaultsBudget {
    pub(super) const fn new() -> Self {
        Self {
            size: Budget::new(
                "the defaults inside of the defaults",
                REQUEST_BYTES,
                MAX_OBJECTS,
            ),
            steps_left: MAX_STEPS,
        }
    }
}

/// Validates one version's schema, which must already have passed `bounds`.
pub(super) fn validate(
    path: &str,
    schema: &Value,
    has_status: bool,
    defaults: &mut DefaultsBudget,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if has_status {
        errors.extend(validate_root_with_status(path, schema));
    }
    let position = Position {
        is_root: true,
        is_nested: false,
        cardinality: Cardinality::ONE,
    };
    let mut costs = Costs::default();
    walk(path, schema, position, &mut costs, defaults, &mut errors);
    errors.extend(costs.finish(path));
    errors
}

fn validate_root_with_status(path: &str, schema: &Value) -> Option<FieldError> {
    let kind = text(schema, "type");
    if !kind.is_empty() && kind != "object" {
        let detail = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        return Some(FieldError::invalid(format!("{path}.type"), kind, detail));
    }
    let specified = FORBIDDEN_AT_ROOT_WITH_STATUS
        .iter()
        .any(|keyword| schema.get(*keyword).is_some_and(|value| !value.is_null()));
    let detail = format!(
        "only {ALLOWED_AT_ROOT} fields are allowed at the root of the schema if the status subresource is enabled"
    );
    specified.then(|| FieldError::invalid(path, schema, detail))
}

#[derive(Clone, Copy)]
struct Position {
    is_root: bool,
    /// Inside `allOf`, `anyOf`, `oneOf` or `not`, where a schema only validates values.
    is_nested: bool,
    cardinality: Cardinality,
}

fn walk(
    path: &str,
    schema: &Value,
    position: Position,
    costs: &mut Costs,
    defaults: &mut DefaultsBudget,
    errors: &mut Vec<FieldError>,
) {
    if errors.len() >= MAX_ERRORS {
        return;
    }
    validate_keywords(path, schema, errors);
    validate_list_type(path, schema, errors);
    validate_map_type(path, schema, errors);
    if !position.is_nested {
        validate_default(path, schema, defaults, errors);
        let is_resource = position.is_root || schema["x-kubernetes-embedded-resource"] == true;
        if schema["x-kubernetes-validations"].is_array() {
            let subschema = Structural::from_json(schema);
            let mut priced = Vec::new();
            errors.extend(rules::validate_rules(
                &subschema,
                is_resource,
                path,
                &mut priced,
            ));
            errors.extend(costs.count(&subschema, is_resource, position.cardinality, priced));
        }
    }
    let child = Position {
        is_root: false,
        ..position
    };
    for (name, subschema) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.properties[{name}]");
        walk(&path, subschema, child, costs, defaults, errors);
    }
    for keyword in ["additionalProperties", "items"] {
        if let Some(subschema @ Value::Object(_)) = schema.get(keyword) {
            let inside = Position {
                cardinality: position
                    .cardinality
                    .inside(&Structural::from_json_shallow(schema)),
                ..child
            };
            walk(
                &format!("{path}.{keyword}"),
                subschema,
                inside,
                costs,
                defaults,
                errors,
            );
        }
    }
    let nested = Position {
        is_nested: true,
        ..child
    };
    for keyword in ["allOf", "anyOf", "oneOf"] {
        for (idx, subschema) in schema[keyword].as_array().into_iter().flatten().enumerate() {
            walk(
                &format!("{path}.{keyword}[{idx}]"),
                subschema,
                nested,
                costs,
                defaults,
                errors,
            );
        }
    }
    if let Some(subschema @ Value::Object(_)) = schema.get("not") {
        walk(
            &format!("{path}.not"),
            subschema,
            nested,
            costs,
            defaults,
            errors,
        );
    }
}

fn validate_keywords(path: &str, schema: &Value, errors: &mut Vec<FieldError>) {
    for (keyword, detail) in UNSUPPORTED {
        let specified = match &schema[keyword] {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        };
        if specified {
            errors.push(FieldError::forbidden(format!("{path}.{keyword}"), detail));
        }
    }
    if schema["uniqueItems"] == true {
        let detail =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.push(FieldError::forbidden(format!("{path}.uniqueItems"), detail));
    }
    let additional = &schema["additionalProperties"];
    let field_path = || format!("{path}.additionalProperties");
    let has_properties = schema["properties"]
        .as_object()
        .is_some_and(|p| !p.is_empty());
    if *additional == false {
        let detail = "additionalProperties cannot be set to false";
        errors.push(FieldError::forbidden(field_path(), detail));
    } else if has_properties && additional.is_object() {
        let detail = "additionalProperties and properties are mutual exclusive";
        errors.push(FieldError::forbidden(field_path(), detail));
    }
    match text(schema, "type") {
        "" => {}
        "null" => {
            let detail = "type cannot be set to null, use nullable as an alternative";
            errors.push(FieldError::forbidden(format!("{path}.type"), detail));
        }
        kind if !TYPES.contains(&kind) => {
            let field_path = format!("{path}.type");
            errors.push(FieldError::not_supported(field_path, kind, &TYPES));
        }
        _ => {}
    }
    if schema["items"].is_array() {
        let detail = "items must be a schema object and not an array";
        errors.push(FieldError::forbidden(format!("{path}.items"), detail));
    }
    if schema["x-kubernetes-preserve-unknown-fields"] == false {
        let field_path = format!("{path}.x-kubernetes-preserve-unknown-fields");
        let detail = "must be true or undefined";
        errors.push(FieldError::invalid(field_path, false, detail));
    }
}

/// Requires the schema's type to be `expected` because it uses `keyword`.
fn require_type(path: &str, schema: &Value, expected: &str, keyword: &str) -> Option<FieldError> {
    let field_path = format!("{path}.type");
    let detail = format!("must be {expected} if {keyword} is specified");
    match text(schema, "type") {
        "" => Some(FieldError::required(field_path, detail)),
        kind if kind != expected => Some(FieldError::invalid(field_path, kind, detail)),
        _ => None,
    }
}

fn validate_map_type(path: &str, schema: &Value, errors: &mut Vec<FieldError>) {
    const KEYWORD: &str = "x-kubernetes-map-type";
    let Some(specified) = schema[KEYWORD].as_str() else {
        return;
    };
    errors.extend(require_type(path, schema, "object", KEYWORD));
    if !matches!(specified, "atomic" | "granular") {
        let field_path = format!("{path}.{KEYWORD}");
        let supported = &["atomic", "granular"];
        errors.push(FieldError::not_supported(field_path, specified, supported));
    }
}

fn validate_list_type(path: &str, schema: &Value, errors: &mut Vec<FieldError>) {
    const KEYWORD: &str = "x-kubernetes-list-type";
    const KEYS: &str = "x-kubernetes-list-map-keys";
    let specified = schema[KEYWORD].as_str();
    let field_path = format!("{path}.{KEYWORD}");
    let keys = schema[KEYS].as_array().map_or(&[][..], Vec::as_slice);
    if let Some(specified) = specified {
        errors.extend(require_type(path, schema, "array", KEYWORD));
        if !matches!(specified, "atomic" | "set" | "map") {
            let supported = ["atomic", "set", "map"];
            errors.push(FieldError::not_supported(
                field_path.clone(),
                specified,
                &supported,
            ));
        }
    }
    if !keys.is_empty() {
        let detail = format!("must be map if {KEYS} is non-empty");
        match specified {
            None => errors.push(FieldError::required(field_path, detail)),
            Some("map") => {}
            Some(specified) => errors.push(FieldError::invalid(field_path, specified, detail)),
        }
    }
    match specified {
        Some("map") => validate_map_list_items(path, schema, keys, errors),
        Some("set") => validate_set_items(path, &schema["items"], errors),
        _ => {}
    }
}

fn validate_map_list_items(
    path: &str,
    schema: &Value,
    keys: &[Value],
    errors: &mut Vec<FieldError>,
) {
    const KEYS: &str = "x-kubernetes-list-map-keys";
    let field_path = format!("{path}.{KEYS}");
    if keys.is_empty() {
        let detail = "must not be empty if x-kubernetes-list-type is map";
        errors.push(FieldError::required(field_path.clone(), detail));
    }
    let items = &schema["items"];
    if !items.is_object() {
        let detail = "must have a schema if x-kubernetes-list-type is map";
        errors.push(FieldError::required(format!("{path}.items"), detail));
        return;
    }
    if text(items, "type") != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        let kind = text(items, "type");
        let field = format!("{path}.items.type");
        errors.push(FieldError::invalid(field, kind, detail));
    }
    let mut seen: Vec<&str> = Vec::new();
    for key in keys.iter().filter_map(Value::as_str) {
        if seen.contains(&key) {
            let detail = "must not contain duplicate entries";
            errors.push(FieldError::invalid(field_path.clone(), keys, detail));
        }
        seen.push(key);
        let Some(subschema) = items["properties"].get(key) else {
            let detail = "entries must all be names of item properties";
            errors.push(FieldError::invalid(field_path.clone(), keys, detail));
            continue;
        };
        let child = format!("{path}.items.properties[{key}]");
        if matches!(text(subschema, "type"), "array" | "object") {
            let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            let kind = text(subschema, "type");
            errors.push(FieldError::invalid(format!("{child}.type"), kind, detail));
        }
        if subschema["nullable"] == true {
            let detail = "list map keys cannot be nullable";
            errors.push(FieldError::forbidden(format!("{child}.nullable"), detail));
        }
        let required = items["required"].as_array().into_iter().flatten();
        if subschema.get("default").is_none() && !required.into_iter().any(|name| name == key) {
            let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(FieldError::required(format!("{child}.default"), detail));
        }
    }
}

fn validate_set_items(path: &str, items: &Value, errors: &mut Vec<FieldError>) {
    if items["nullable"] == true {
        let detail = "set items cannot be nullable";
        let field = format!("{path}.items.nullable");
        errors.push(FieldError::forbidden(field, detail));
    }
    let (keyword, detail) = match text(items, "type") {
        "array" => (
            "x-kubernetes-list-type",
            "must be atomic as item of a list with x-kubernetes-list-type=set",
        ),
        "object" => (
            "x-kubernetes-map-type",
            "must be atomic as item of a list with x-kubernetes-list-type=set",
        ),
        _ => return,
    };
    let field_path = format!("{path}.items.{keyword}");
    match items[keyword].as_str() {
        Some("atomic") => {}
        None if keyword == "x-kubernetes-list-type" => {}
        None => errors.push(FieldError::required(field_path, detail)),
        Some(specified) => errors.push(FieldError::invalid(field_path, specified, detail)),
    }
}

/// A default must be valid against its own schema.
fn validate_default(
    path: &str,
    schema: &Value,
    budget: &mut DefaultsBudget,
    errors: &mut Vec<FieldError>,
) {
    let Some(value) = schema.get("default").filter(|value| !value.is_null()) else {
        return;
    };
    let field_path = format!("{path}.default");
    let subschema = Structural::from_json(schema);
    let mut pruned = value.clone();
    if !prune(&subschema, &mut pruned).is_empty() {
        let detail = "must not have unknown fields";
        errors.push(FieldError::invalid(field_path.clone(), value, detail));
    }
    if let Err(error) = apply_defaults(&subschema, &mut pruned, &mut budget.size) {
        return errors.push(FieldError::forbidden(field_path, error.0));
    }
    for mut error in validate_value(&subschema, &pruned, None, &mut budget.steps_left) {
        error.field = match error.field.as_str() {
            "<nil>" => field_path.clone(),
            field => format!("{field_path}.{field}"),
        };
        errors.push(error);
    }
}
