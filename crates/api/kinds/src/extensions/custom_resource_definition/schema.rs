//! Validates the OpenAPI schemas of a definition in upstream's order: structure, defaults,
//! keywords, and CEL rules. Defaults and rules are only checked in a schema that is otherwise
//! valid.

use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::json::lenient::{fields, items, text};
use kontiki_apimachinery::schema::DROPPED_IF_EMPTY;
use kontiki_scheme::custom::structural::Structural;
use kontiki_scheme::custom::{rules, structural_validation};
use serde_json::Value;

use super::costs::{Cardinality, Costs};
use super::defaults::{self, DefaultsBudget};
use super::lists::{validate_list_type, validate_map_type};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// Keywords that are not allowed in structural schemas.
const UNSUPPORTED: [&str; 7] = [
    "id",
    "additionalItems",
    "patternProperties",
    "definitions",
    "dependencies",
    "$ref",
    "$schema",
];
/// The fields of a resource whose schema is implicit.
pub(super) const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];
/// The keywords that the root may have if the status subresource is enabled, by their names in Go.
/// Other keywords would also constrain the status.
const ALLOWED_AT_ROOT: &str = "[Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example XPreserveUnknownFields XValidations]";

/// Validates one version's schema, which must already have passed `bounds`.
pub(super) fn validate(
    path: &str,
    schema: &Value,
    has_status: bool,
    budget: &mut DefaultsBudget,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if has_status {
        errors.extend(validate_root_with_status(path, schema));
    }
    if schema["nullable"] == true {
        let detail = "nullable cannot be true at the root";
        errors.push(FieldError::forbidden(format!("{path}.nullable"), detail));
    }
    let mut is_sound = !any_schema(schema, &mut has_unsupported_keyword);
    if is_sound {
        let mut unsound = structural_validation::validate(path, schema);
        if unsound.is_empty() {
            unsound = defaults::validate(path, schema, budget);
        }
        is_sound = unsound.is_empty();
        errors.extend(unsound);
    }
    let mut walk = Walk::default();
    let position = Position {
        is_root: true,
        compiles_rules: is_sound,
        cardinality: Cardinality::ONE,
        uncorrelatable: None,
        meta_field: None,
    };
    walk.schema(path, schema, position);
    errors.extend(walk.errors);
    errors.extend(walk.rule_errors);
    errors.extend(walk.costs.finish(path));
    errors
}

/// Removes empty keywords from a schema and its nested schemas, because Go's JSON omits them. Those
/// that validation must reject are kept.
pub(super) fn drop_empty_keywords(schema: &mut Value, is_root_with_status: bool) {
    let Some(keywords) = schema.as_object_mut() else {
        return;
    };
    let is_empty = |value: &Value| match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        _ => false,
    };
    if !is_root_with_status {
        keywords
            .retain(|name, value| !(is_empty(value) && DROPPED_IF_EMPTY.contains(&name.as_str())));
    }
    let drop_inside = |child: &mut Value| drop_empty_keywords(child, false);
    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("items" | "additionalProperties" | "not", child) => drop_inside(child),
            ("allOf" | "anyOf" | "oneOf", Value::Array(all)) => {
                all.iter_mut().for_each(drop_inside)
            }
            ("properties", Value::Object(all)) => all.values_mut().for_each(drop_inside),
            _ => {}
        }
    }
}

/// Whether `has` is true for a schema or any schema in it. Parents are visited before their
/// children.
pub(super) fn any_schema<'s>(schema: &'s Value, has: &mut impl FnMut(&'s Value) -> bool) -> bool {
    let alternatives = ["allOf", "anyOf", "oneOf"].map(|keyword| items(&schema[keyword]));
    let mut children = (["items", "additionalProperties", "not"].into_iter())
        .filter_map(|keyword| schema.get(keyword))
        .chain(alternatives.into_iter().flatten())
        .chain(fields(&schema["properties"]).map(|(_, property)| property));
    has(schema) || children.any(|child| any_schema(child, has))
}

fn is_set(schema: &Value, keyword: &str) -> bool {
    match (&schema[keyword], keyword) {
        (Value::Null, _) => false,
        (
            _,
            "default"
            | "additionalItems"
            | "additionalProperties"
            | "dependencies"
            | "$ref"
            | "x-kubernetes-list-type"
            | "x-kubernetes-map-type"
            | "not",
        ) => true,
        (Value::Bool(is_set), _) => *is_set,
        (Value::String(text), _) => !text.is_empty(),
        (Value::Array(items), _) => !items.is_empty(),
        (Value::Object(fields), _) => !fields.is_empty(),
        (Value::Number(_), _) => true,
    }
}

fn has_unsupported_keyword(schema: &Value) -> bool {
    !items(&schema["items"]).is_empty() || UNSUPPORTED.iter().any(|keyword| is_set(schema, keyword))
}

fn validate_root_with_status(path: &str, schema: &Value) -> Option<FieldError> {
    let kind = text(&schema["type"]);
    if !kind.is_empty() && kind != "object" {
        let detail = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
        return Some(FieldError::invalid(format!("{path}.type"), kind, detail));
    }
    let is_allowed = |keyword: &str| {
        let name = keyword.replace("x-kubernetes-", "x").replace('-', "");
        let mut allowed = ALLOWED_AT_ROOT.split(['[', ' ', ']']);
        allowed.any(|allowed| allowed.eq_ignore_ascii_case(&name))
    };
    let mut keywords = schema.as_object()?.keys();
    let is_present = |keyword: &str| is_set(schema, keyword) || DROPPED_IF_EMPTY.contains(&keyword);
    let keyword = keywords.find(|keyword| is_present(keyword) && !is_allowed(keyword))?;
    let detail = format!(
        "only {ALLOWED_AT_ROOT} fields are allowed at the root of the schema if the status subresource is enabled"
    );
    Some(FieldError::invalid(path, keyword, detail))
}

#[derive(Clone, Copy)]
struct Position<'a> {
    is_root: bool,
    /// Whether CEL rules are compiled. False if the schema's structure or defaults are invalid, and
    /// inside `allOf`, `anyOf`, `oneOf` or `not`.
    compiles_rules: bool,
    cardinality: Cardinality,
    /// The path of the outermost enclosing list whose items have no keys.
    uncorrelatable: Option<&'a str>,
    /// The enclosing `apiVersion`, `kind` or `metadata`, and whether that field belongs to the
    /// root.
    meta_field: Option<(&'a str, bool)>,
}

#[derive(Default)]
struct Walk {
    errors: Vec<FieldError>,
    /// The errors from compiling rules. Unlike `errors`, they do not prevent the compilation of the
    /// enclosing schemas' rules.
    rule_errors: Vec<FieldError>,
    costs: Costs,
}

impl Walk {
    fn schema(&mut self, path: &str, schema: &Value, position: Position<'_>) {
        let n_errors = self.errors.len();
        if !schema.is_object() || n_errors + self.rule_errors.len() >= MAX_ERRORS {
            return;
        }
        validate_keywords(path, schema, &mut self.errors);
        if let Some(meta_field) = position.meta_field {
            validate_in_metadata(path, schema, meta_field, &mut self.errors);
        }
        self.children(path, schema, position);
        validate_map_type(path, schema, &mut self.errors);
        validate_list_type(path, schema, &mut self.errors);
        if !is_set(schema, "x-kubernetes-validations") {
            return;
        }
        let structural = Structural::from_json(schema);
        self.errors.extend(rules::validate_rule_fields(&structural, path));
        if position.compiles_rules && self.errors.len() == n_errors {
            let is_resource = position.is_root || schema["x-kubernetes-embedded-resource"] == true;
            let mut costs = Vec::new();
            let errors = rules::compile_rules(
                &structural,
                is_resource,
                path,
                position.uncorrelatable,
                &mut costs,
            );
            self.rule_errors.extend(errors);
            let errors = self.costs.count(&structural, is_resource, position.cardinality, costs);
            self.rule_errors.extend(errors);
        }
    }

    fn children(&mut self, path: &str, schema: &Value, position: Position<'_>) {
        let child = Position { is_root: false, ..position };
        let is_resource = position.is_root || schema["x-kubernetes-embedded-resource"] == true;
        for (name, property) in fields(&schema["properties"]) {
            let is_meta = is_resource && META_FIELDS.contains(&name.as_str());
            let meta_field =
                position.meta_field.or(is_meta.then_some((name.as_str(), position.is_root)));
            let path = format!("{path}.properties[{name}]");
            self.schema(&path, property, Position { meta_field, ..child });
        }
        for keyword in ["additionalProperties", "items"] {
            let Some(inner) = schema.get(keyword) else {
                continue;
            };
            let has_no_keys = keyword == "items" && schema["x-kubernetes-list-type"] != "map";
            let inside = Position {
                cardinality: (position.cardinality).inside(&Structural::from_json_shallow(schema)),
                uncorrelatable: position.uncorrelatable.or(has_no_keys.then_some(path)),
                ..child
            };
            self.schema(&format!("{path}.{keyword}"), inner, inside);
        }
        let nested = Position { compiles_rules: false, ..child };
        for keyword in ["allOf", "anyOf", "oneOf"] {
            for (idx, alternative) in items(&schema[keyword]).iter().enumerate() {
                self.schema(&format!("{path}.{keyword}[{idx}]"), alternative, nested);
            }
        }
        if let Some(negated) = schema.get("not") {
            self.schema(&format!("{path}.not"), negated, nested);
        }
    }
}

fn validate_in_metadata(
    path: &str,
    schema: &Value,
    (field, is_top_level): (&str, bool),
    errors: &mut Vec<FieldError>,
) {
    if is_top_level && is_set(schema, "default") {
        let detail = format!("must not be set in top-level {field}");
        errors.push(FieldError::forbidden(format!("{path}.default"), detail));
    } else if is_set(&schema["additionalProperties"], "default") {
        let detail = "must not be set inside additionalProperties applying to object metadata";
        errors.push(FieldError::forbidden(format!("{path}.additionalProperties.default"), detail));
    }
    if schema["x-kubernetes-embedded-resource"] == true {
        let path = format!("{path}.x-kubernetes-embedded-resource");
        errors.push(FieldError::forbidden(path, "must not be used inside of resource meta"));
    }
}

fn validate_keywords(path: &str, schema: &Value, errors: &mut Vec<FieldError>) {
    for keyword in UNSUPPORTED.iter().filter(|keyword| is_set(schema, keyword)) {
        let detail = format!("{keyword} is not supported");
        errors.push(FieldError::forbidden(format!("{path}.{keyword}"), detail));
    }
    if schema["uniqueItems"] == true {
        let detail =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.push(FieldError::forbidden(format!("{path}.uniqueItems"), detail));
    }
    let additional = &schema["additionalProperties"];
    if is_set(schema, "properties") && (*additional == false || additional.is_object()) {
        let detail = "additionalProperties and properties are mutual exclusive";
        errors.push(FieldError::forbidden(format!("{path}.additionalProperties"), detail));
    }
    let kind = text(&schema["type"]);
    if !kind.is_empty() && !TYPES.contains(&kind) {
        errors.push(FieldError::not_supported(format!("{path}.type"), kind, &TYPES));
    }
    if kind == "null" {
        let detail = "type cannot be set to null, use nullable as an alternative";
        errors.push(FieldError::forbidden(format!("{path}.type"), detail));
    }
    if schema["items"].is_array() && is_set(schema, "items") {
        let detail = "items must be a schema object and not an array";
        errors.push(FieldError::forbidden(format!("{path}.items"), detail));
    }
    if schema["x-kubernetes-preserve-unknown-fields"] == false {
        let field_path = format!("{path}.x-kubernetes-preserve-unknown-fields");
        let detail = "must be true or undefined";
        errors.push(FieldError::invalid(field_path, false, detail));
    }
}
