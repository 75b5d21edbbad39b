//! Validates the versions of a definition: names and flags, columns, subresources, selectable
//! fields, schemas.

use std::collections::HashSet;

use kontiki_apimachinery::field_error::{FieldError, MAX_ERRORS};
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::names::dns1035_label;
use kontiki_scheme::custom::field_path;
use kontiki_scheme::custom::structural::Structural;
use kontiki_scheme::custom::structural_validation::{distinct_versions, schemas};
use serde_json::Value;

use super::defaults::DefaultsBudget;
use super::{bounds, joined_error, schema, versions_of};

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
const MAX_WARNING_CHARS: usize = 256;
const MAX_SELECTABLE: usize = 8;
/// Bounds the work of a write, which may convert its object to every version.
const MAX_VERSIONS: usize = 256;

pub(super) fn validate(definition: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let version_count = versions_of(definition).len();
    if version_count > MAX_VERSIONS.max(old.map_or(0, |old| versions_of(old).len())) {
        return vec![FieldError::too_many("spec.versions", version_count, MAX_VERSIONS)];
    }
    let mut errors = validate_names_and_storage(definition);
    for (idx, version) in versions_of(definition).iter().enumerate() {
        if !version["schema"]["openAPIV3Schema"].is_object() {
            let path = format!("spec.versions[{idx}].schema.openAPIV3Schema");
            errors.push(FieldError::required(path, ""));
        }
    }
    for (base_path, version) in distinct_versions(definition, "subresources", "subresources") {
        errors.extend(validate_scale(&base_path, &version["subresources"]["scale"]));
    }
    for (base_path, version) in
        distinct_versions(definition, "additionalPrinterColumns", "additionalPrinterColumns")
    {
        for (idx, column) in items(&version["additionalPrinterColumns"]).iter().enumerate() {
            errors.extend(validate_printer_column(&format!("{base_path}[{idx}]"), column));
        }
    }
    for (base_path, version) in
        distinct_versions(definition, "selectableFields", "selectableFields")
    {
        errors.extend(validate_selectable_fields(&base_path, version));
    }
    let stored: HashSet<&Value> =
        old.into_iter().flat_map(schemas).map(|(_, open_api_schema)| open_api_schema).collect();
    let mut defaults = DefaultsBudget::new();
    let distinct: Vec<_> = distinct_versions(definition, "schema", "validation").collect();
    let is_shared = distinct.len() == 1;
    for (base_path, version) in distinct {
        let Some(open_api_schema) = version["schema"].get("openAPIV3Schema") else {
            continue;
        };
        let base_path = format!("{base_path}.openAPIV3Schema");
        // A schema that is already stored is not validated again, since the rules may have become
        // stricter.
        if stored.contains(open_api_schema) || errors.len() >= MAX_ERRORS {
            continue;
        }
        if let Some(error) = bounds::validate(&base_path, open_api_schema) {
            errors.push(error);
            continue;
        }
        let has_status = |version: &Value| version["subresources"]["status"].is_object();
        let has_status = if is_shared {
            versions_of(definition).iter().any(has_status)
        } else {
            has_status(version)
        };
        errors.extend(schema::validate(&base_path, open_api_schema, has_status, &mut defaults));
    }
    errors
}

fn validate_names_and_storage(definition: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let versions = versions_of(definition);
    let names: Vec<&str> = versions.iter().map(|version| text(&version["name"])).collect();
    for (idx, version) in versions.iter().enumerate() {
        let name = text(&version["name"]);
        let path = format!("spec.versions[{idx}]");
        errors.extend(joined_error(format!("{path}.name"), name, &dns1035_label(name), ""));
        errors.extend(validate_deprecation_warning(&path, version));
    }
    // Upstream's internal version repeats the first name in a field of its own.
    if let Some(first) = names.first().filter(|name| !name.is_empty()) {
        errors.extend(joined_error("spec.version".to_owned(), first, &dns1035_label(first), ""));
    }
    let versions_value = &definition["spec"]["versions"];
    if names.iter().collect::<HashSet<_>>().len() < names.len() {
        let detail = "must contain unique version names";
        errors.push(FieldError::invalid("spec.versions", versions_value, detail));
    }
    let storage_versions = versions.iter().filter(|version| version["storage"] == true);
    if storage_versions.count() != 1 {
        let detail = "must have exactly one version marked as storage version";
        errors.push(FieldError::invalid("spec.versions", versions_value, detail));
    }
    errors
}

fn validate_deprecation_warning(path: &str, version: &Value) -> Option<FieldError> {
    let warning = version["deprecationWarning"].as_str()?;
    let invalid = |detail: String| {
        Some(FieldError::invalid(format!("{path}.deprecationWarning"), warning, detail))
    };
    if version["deprecated"] != true {
        return invalid("can only be set for deprecated versions".to_owned());
    }
    if warning.is_empty() {
        return invalid("must not be an empty string".to_owned());
    }
    if warning.chars().count() > MAX_WARNING_CHARS {
        return invalid(format!("must be <= {MAX_WARNING_CHARS} characters long"));
    }
    let (index, c) = warning.char_indices().find(|(_, c)| c.is_control())?;
    invalid(format!(
        "must only contain printable UTF-8 characters; non-printable character U+{:04X} found at index {index}",
        c as u32
    ))
}

/// Upstream only checks the first character. A column whose path does not parse gets a warning.
fn validate_simple_path(path: String, value: &str) -> Option<FieldError> {
    let detail = "must be a simple json path starting with .";
    (!value.starts_with('.')).then(|| FieldError::invalid(path, value, detail))
}

fn validate_scale(base_path: &str, scale: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if !scale.is_object() {
        return errors;
    }
    for (field, prefixes, description, is_required) in [
        ("specReplicasPath", &[".spec."][..], ".spec", true),
        ("statusReplicasPath", &[".status."][..], ".status", true),
        ("labelSelectorPath", &[".spec.", ".status."][..], "either .spec or .status", false),
    ] {
        let path = format!("{base_path}.scale.{field}");
        match text(&scale[field]) {
            "" if is_required => errors.push(FieldError::required(path, "")),
            "" => {}
            value if prefixes.iter().any(|prefix| value.starts_with(*prefix)) => {}
            value => {
                let detail = format!("should be a json path under {description}");
                let error = validate_simple_path(path.clone(), value);
                errors.push(error.unwrap_or_else(|| FieldError::invalid(path, value, detail)));
            }
        }
    }
    errors
}

fn validate_printer_column(path: &str, column: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if text(&column["name"]).is_empty() {
        errors.push(FieldError::required(format!("{path}.name"), ""));
    }
    let detail = format!("must be one of {}", COLUMN_TYPES.join(","));
    match text(&column["type"]) {
        "" => errors.push(FieldError::required(format!("{path}.type"), detail)),
        kind if COLUMN_TYPES.contains(&kind) => {}
        kind => errors.push(FieldError::invalid(format!("{path}.type"), kind, detail)),
    }
    let format = text(&column["format"]);
    if !format.is_empty() && !COLUMN_FORMATS.contains(&format) {
        let detail = format!("must be one of {}", COLUMN_FORMATS.join(","));
        let field = format!("{path}.format");
        errors.push(FieldError::invalid(field, format, detail));
    }
    // This is the name of the field in upstream's internal version.
    let field_path = format!("{path}.JSONPath");
    match text(&column["jsonPath"]) {
        "" => errors.push(FieldError::required(field_path, "")),
        value => errors.extend(validate_simple_path(field_path, value)),
    }
    errors
}

fn validate_selectable_fields(base_path: &str, version: &Value) -> Vec<FieldError> {
    let fields = items(&version["selectableFields"]);
    let mut errors = Vec::new();
    if fields.len() > MAX_SELECTABLE {
        errors.push(FieldError::too_many(base_path, fields.len(), MAX_SELECTABLE));
    }
    let schema = &version["schema"]["openAPIV3Schema"];
    if fields.is_empty() {
        return errors;
    }
    if !schema.is_object() {
        let detail = "may only be set when validations.schema is included";
        return vec![FieldError::invalid(base_path, "", detail)];
    }
    let schema = &Structural::from_json(schema);
    let mut seen: Vec<&str> = Vec::new();
    for (idx, field) in fields.iter().enumerate().take(MAX_SELECTABLE + 1) {
        let path = format!("{base_path}[{idx}].jsonPath");
        let value = text(&field["jsonPath"]);
        if value.is_empty() {
            errors.push(FieldError::required(path, ""));
            continue;
        }
        let field = match field_path::resolve(schema, value, false) {
            Ok(field) => field,
            Err(error) => {
                let detail = format!("is an invalid path: {error}");
                errors.push(FieldError::invalid(path, value, detail));
                continue;
            }
        };
        if field.path.split('.').next() == Some("metadata") {
            let detail = "must not point to fields in metadata";
            errors.push(FieldError::invalid(&path, value, detail));
        }
        if !matches!(field.kind, "string" | "integer" | "boolean") {
            let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
            errors.push(FieldError::invalid(&path, value, detail));
        }
        if seen.contains(&value) {
            errors.push(FieldError::duplicate(path, value));
        }
        seen.push(value);
    }
    errors
}
