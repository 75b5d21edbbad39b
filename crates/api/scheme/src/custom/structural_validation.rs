//! Checks that a schema is structural (upstream's `apiserver/schema/validation.go`): the type of
//! every value is specified outside of `allOf` and similar keywords, and metadata is not
//! restricted.

use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::json::lenient::{fields, items, text};
use kontiki_apimachinery::pattern::{MAX_PROGRAM_BYTES, compile};
use serde_json::{Value, json};

/// The keywords for which `false` means the same as leaving them out.
const FLAGS: [&str; 4] = [
    "nullable",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-int-or-string",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// The reasons why a schema is not structural, sorted by their messages.
pub fn validate(path: &str, schema: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    validate_invariants(path, schema, Level::Root, &mut errors);
    // Upstream only requires this of the alternatives at the root, and published definitions rely
    // on that.
    require_alternatives_specified(path, path, schema, schema, &mut errors);
    errors.sort_by_cached_key(ToString::to_string);
    errors
}

fn flag(schema: &Value, keyword: &str) -> bool {
    schema[keyword] == true
}

fn validate_invariants(path: &str, schema: &Value, level: Level, errors: &mut Vec<FieldError>) {
    if errors.len() >= MAX_ERRORS {
        return;
    }
    let kind = text(&schema["type"]);
    let is_embedded = flag(schema, "x-kubernetes-embedded-resource");
    let preserves = flag(schema, "x-kubernetes-preserve-unknown-fields");
    let int_or_string = flag(schema, "x-kubernetes-int-or-string");
    let child = |keyword: &str| format!("{path}.{keyword}");
    if kind == "array" && !schema["items"].is_object() {
        errors.push(FieldError::required(child("items"), "must be specified"));
    }
    validate_children(path, schema, level, errors);
    for (keyword, is_set) in [
        ("x-kubernetes-preserve-unknown-fields", preserves),
        ("x-kubernetes-embedded-resource", is_embedded),
    ] {
        if int_or_string && is_set {
            let detail = "must be false if x-kubernetes-int-or-string is true";
            errors.push(FieldError::invalid(child(keyword), true, detail));
        }
    }
    validate_value_rules(path, schema, int_or_string_patterns(schema), errors);
    if is_embedded && kind != "object" {
        let detail = "must be object if x-kubernetes-embedded-resource is true";
        errors.push(match kind {
            "" => FieldError::required(child("type"), detail),
            kind => FieldError::invalid(child("type"), kind, detail),
        });
    } else if kind.is_empty() && !int_or_string && !preserves {
        let detail = match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        };
        errors.push(FieldError::required(child("type"), detail));
    }
    if is_embedded && !schema["additionalProperties"].is_null() {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(FieldError::forbidden(child("additionalProperties"), detail));
    }
    if level == Level::Root && !kind.is_empty() && kind != "object" {
        let detail = "must be object at the root";
        errors.push(FieldError::invalid(child("type"), kind, detail));
    }
    if level == Level::Root || is_embedded {
        metadata(path, schema, level, errors);
    }
    let has_properties = schema["properties"].as_object().is_some_and(|p| !p.is_empty());
    if is_embedded && !preserves && !has_properties {
        let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(child("properties"), detail));
    }
}

fn validate_children(path: &str, schema: &Value, level: Level, errors: &mut Vec<FieldError>) {
    if let Some(child_schema @ Value::Object(_)) = schema.get("items") {
        validate_invariants(&format!("{path}.items"), child_schema, Level::Item, errors);
    }
    for (name, property) in fields(&schema["properties"]) {
        validate_invariants(&format!("{path}.properties[{name}]"), property, Level::Field, errors);
    }
    let additional = &schema["additionalProperties"];
    let child_path = format!("{path}.additionalProperties");
    if !additional.is_null() {
        if level == Level::Root {
            let detail = "must not be used at the root";
            errors.push(FieldError::forbidden(child_path.clone(), detail));
        }
        if additional.is_object() {
            validate_invariants(&child_path, additional, Level::Field, errors);
        }
    }
}

/// `kind` and `apiVersion` must be strings. The root's metadata may only restrict `name` and
/// `generateName`.
fn metadata(path: &str, schema: &Value, level: Level, errors: &mut Vec<FieldError>) {
    for keyword in ["kind", "apiVersion"] {
        if let Some(property) = schema["properties"].get(keyword)
            && property["type"] != "string"
        {
            let child_path = format!("{path}.properties[{keyword}].type");
            errors.push(FieldError::invalid(child_path, text(&property["type"]), "must be string"));
        }
    }
    let Some(child_schema) = schema["properties"].get("metadata") else {
        return;
    };
    let child_path = format!("{path}.properties[metadata]");
    if text(&child_schema["type"]) != "object" {
        let child_path = format!("{child_path}.type");
        errors.push(FieldError::invalid(child_path, text(&child_schema["type"]), "must be object"));
    }
    if level != Level::Root {
        return;
    }
    let is_bare = fields(child_schema).all(|(keyword, value)| match keyword.as_str() {
        "type" | "default" | "example" | "externalDocs" => true,
        "properties" => fields(value).all(|(name, _)| name == "name" || name == "generateName"),
        _ => value.is_null(),
    });
    if !is_bare {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(FieldError::forbidden(child_path, detail));
    }
}

/// Whether `anyOf`, and whether the `anyOf` of the first `allOf`, is the integer-or-string pair
/// that upstream allows.
pub(crate) fn int_or_string_patterns(schema: &Value) -> (bool, bool) {
    let pair = json!([{"type": "integer"}, {"type": "string"}]);
    (schema["anyOf"] == pair, schema["allOf"][0]["anyOf"] == pair)
}

/// Validates `anyOf`, `allOf`, `oneOf`, `not` and `pattern`. Their schemas may constrain values but
/// not structure.
fn validate_value_rules(
    path: &str,
    schema: &Value,
    (skips_any_of, skips_all_of): (bool, bool),
    errors: &mut Vec<FieldError>,
) {
    for keyword in ["anyOf", "allOf", "oneOf"] {
        if keyword == "anyOf" && skips_any_of {
            continue;
        }
        for (idx, child_schema) in items(&schema[keyword]).iter().enumerate() {
            let skips = keyword == "allOf" && idx == 0 && skips_all_of;
            validate_nested(&format!("{path}.{keyword}[{idx}]"), child_schema, skips, errors);
        }
    }
    if let Some(child_schema @ Value::Object(_)) = schema.get("not") {
        validate_nested(&format!("{path}.not"), child_schema, false, errors);
    }
    let pattern = text(&schema["pattern"]);
    if !pattern.is_empty()
        && let (Err(why), _) = compile(pattern, MAX_PROGRAM_BYTES)
    {
        let detail = format!("must be a valid regular expression, but isn't: {why}");
        let field = format!("{path}.pattern");
        errors.push(FieldError::invalid(field, pattern, detail));
    }
}

fn validate_nested(path: &str, schema: &Value, skips_any_of: bool, errors: &mut Vec<FieldError>) {
    if errors.len() >= MAX_ERRORS {
        return;
    }
    validate_value_rules(path, schema, (skips_any_of, false), errors);
    if let Some(child_schema @ Value::Object(_)) = schema.get("items") {
        validate_nested(&format!("{path}.items"), child_schema, false, errors);
    }
    for (name, child_schema) in fields(&schema["properties"]) {
        let child_path = format!("{path}.properties[{name}]");
        validate_nested(&child_path, child_schema, false, errors);
        if name == "metadata" {
            let detail = "must not be specified in a nested context";
            errors.push(FieldError::forbidden(child_path, detail));
        }
    }
    for (keyword, detail) in [
        ("type", "must be empty to be structural"),
        ("additionalProperties", "must be undefined to be structural"),
        ("default", "must be undefined to be structural"),
        ("title", "must be empty to be structural"),
        ("description", "must be empty to be structural"),
        ("nullable", "must be false to be structural"),
        ("x-kubernetes-preserve-unknown-fields", "must be false to be structural"),
        ("x-kubernetes-embedded-resource", "must be false to be structural"),
        ("x-kubernetes-int-or-string", "must be false to be structural"),
        ("x-kubernetes-list-map-keys", "must be empty to be structural"),
        ("x-kubernetes-list-type", "must be undefined to be structural"),
        ("x-kubernetes-map-type", "must be undefined to be structural"),
        ("x-kubernetes-validations", "must be empty to be structural"),
    ] {
        let is_set = match &schema[keyword] {
            Value::Null => false,
            Value::Bool(false) => !FLAGS.contains(&keyword),
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            _ => true,
        };
        if is_set {
            errors.push(FieldError::forbidden(format!("{path}.{keyword}"), detail));
        }
    }
}

/// Everything that is validated within `allOf` and similar keywords must also be specified outside
/// of them.
fn require_specified(
    child_path: &str,
    shape_path: &str,
    child_schema: &Value,
    shape: &Value,
    errors: &mut Vec<FieldError>,
) {
    require_alternatives_specified(child_path, shape_path, child_schema, shape, errors);
    for (name, property) in fields(&child_schema["properties"]) {
        if errors.len() >= MAX_ERRORS {
            return;
        }
        let child_path = format!("{child_path}.properties[{name}]");
        let shape_path = format!("{shape_path}.properties[{name}]");
        match shape["properties"].get(name) {
            Some(shape) => require_specified(&child_path, &shape_path, property, shape, errors),
            None => errors.push(unspecified(&child_path, &shape_path)),
        }
    }
    if let Some(item @ Value::Object(_)) = child_schema.get("items") {
        let child_path = format!("{child_path}.items");
        let shape_path = format!("{shape_path}.items");
        match shape.get("items").filter(|shape| shape.is_object()) {
            Some(shape) => require_specified(&child_path, &shape_path, item, shape, errors),
            None => errors.push(unspecified(&child_path, &shape_path)),
        }
    }
}

fn unspecified(child_path: &str, shape_path: &str) -> FieldError {
    FieldError::required(shape_path, format!("because it is defined in {child_path}"))
}

fn require_alternatives_specified(
    child_path: &str,
    shape_path: &str,
    child_schema: &Value,
    shape: &Value,
    errors: &mut Vec<FieldError>,
) {
    for keyword in ["anyOf", "allOf", "oneOf"] {
        for (idx, alternative) in items(&child_schema[keyword]).iter().enumerate() {
            let child_path = format!("{child_path}.{keyword}[{idx}]");
            require_specified(&child_path, shape_path, alternative, shape, errors);
        }
    }
    if let Some(child_schema @ Value::Object(_)) = child_schema.get("not") {
        require_specified(&format!("{child_path}.not"), shape_path, child_schema, shape, errors);
    }
}

/// The messages for the `NonStructuralSchema` condition of a stored CRD.
pub(crate) fn violations(definition: &Value) -> Vec<String> {
    schemas(definition)
        .flat_map(|(path, schema)| validate(&path, schema))
        .map(|error| error.to_string())
        .collect()
}

pub fn versions_of(definition: &Value) -> &[Value] {
    items(&definition["spec"]["versions"])
}

/// The versions with distinct values of a field, and the field's path. If it is the same in all
/// versions, upstream reports it once, at the top level.
pub fn distinct_versions<'a>(
    definition: &'a Value,
    field: &'static str,
    top_level_field: &str,
) -> impl Iterator<Item = (String, &'a Value)> {
    let entries: Vec<(String, &Value)> = match versions_of(definition) {
        [first, others @ ..] if others.iter().all(|other| other[field] == first[field]) => {
            vec![(format!("spec.{top_level_field}"), first)]
        }
        versions => (versions.iter().enumerate())
            .map(|(idx, version)| (format!("spec.versions[{idx}].{field}"), version))
            .collect(),
    };
    entries.into_iter()
}

/// The schemas of a CRD, with their field paths.
pub fn schemas(definition: &Value) -> impl Iterator<Item = (String, &Value)> {
    distinct_versions(definition, "schema", "validation").filter_map(|(path, version)| {
        let schema = version["schema"].get("openAPIV3Schema")?;
        Some((format!("{path}.openAPIV3Schema"), schema))
    })
}
