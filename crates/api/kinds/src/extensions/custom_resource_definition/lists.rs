//! Validates the keywords that say how lists and maps are merged: `x-kubernetes-list-type`,
//! `x-kubernetes-list-map-keys` and `x-kubernetes-map-type`.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::lenient::{self, text};
use serde_json::Value;

const KEYS: &str = "x-kubernetes-list-map-keys";

/// Requires the schema's type to be `expected` because it uses `keyword`.
fn require_type(path: &str, schema: &Value, expected: &str, keyword: &str) -> Option<FieldError> {
    let field_path = format!("{path}.type");
    let detail = format!("must be {expected} if {keyword} is specified");
    match text(&schema["type"]) {
        "" => Some(FieldError::required(field_path, detail)),
        kind if kind != expected => Some(FieldError::invalid(field_path, kind, detail)),
        _ => None,
    }
}

pub(super) fn validate_map_type(path: &str, schema: &Value, errors: &mut Vec<FieldError>) {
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

pub(super) fn validate_list_type(path: &str, schema: &Value, errors: &mut Vec<FieldError>) {
    const KEYWORD: &str = "x-kubernetes-list-type";
    let specified = schema[KEYWORD].as_str();
    let field_path = format!("{path}.{KEYWORD}");
    let keys = lenient::items(&schema[KEYS]);
    if let Some(specified) = specified {
        errors.extend(require_type(path, schema, "array", KEYWORD));
        if !matches!(specified, "atomic" | "set" | "map") {
            let supported = ["atomic", "set", "map"];
            errors.push(FieldError::not_supported(field_path.clone(), specified, &supported));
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
    if schema["items"]["nullable"] == true
        && let Some(kind @ ("map" | "set")) = specified
    {
        let detail = format!("cannot be nullable when {KEYWORD} is {kind}");
        errors.push(FieldError::forbidden(format!("{path}.items.nullable"), detail));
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
    if text(&items["type"]) != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        let kind = text(&items["type"]);
        let field = format!("{path}.items.type");
        errors.push(FieldError::invalid(field, kind, detail));
        return;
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
        if matches!(text(&subschema["type"]), "array" | "object") {
            let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            let kind = text(&subschema["type"]);
            errors.push(FieldError::invalid(format!("{child}.type"), kind, detail));
        }
        if subschema["nullable"] == true {
            let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.push(FieldError::forbidden(format!("{child}.nullable"), detail));
        }
        let required = lenient::items(&items["required"]);
        if subschema.get("default").is_none() && !required.iter().any(|name| name == key) {
            let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(FieldError::required(format!("{child}.default"), detail));
        }
    }
}

fn validate_set_items(path: &str, items: &Value, errors: &mut Vec<FieldError>) {
    let keyword = match text(&items["type"]) {
        "array" => "x-kubernetes-list-type",
        "object" => "x-kubernetes-map-type",
        _ => return,
    };
    let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
    let field_path = format!("{path}.items.{keyword}");
    match items[keyword].as_str() {
        Some("atomic") => {}
        None if keyword == "x-kubernetes-list-type" => {}
        specified => errors.push(FieldError::invalid(field_path, specified, detail)),
    }
}
