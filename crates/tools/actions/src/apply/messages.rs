//! Rewrites the server's errors about a wrong kind, field or type in plain words. The original
//! messages mention Go structs, and may quote the whole object.

use kontiki_apimachinery::messages::{
    CANNOT_BE_HANDLED_AS, CANNOT_UNMARSHAL, INTO_STRUCT_FIELD, INVALID_VALUE, OF_TYPE,
    STRICT_DECODING_ERROR, UNKNOWN_FIELD,
};
use kontiki_apimachinery::schema::Schema;
use kontiki_base::status::Details;
use kontiki_client::objects::Resource;
use serde::Deserialize as _;
use serde_json::Value;

use super::request::schema_of;

/// How alike two names must be for one to be suggested, from 0 to 1.
const MIN_SIMILARITY: f32 = 0.75;

/// Why the server has not accepted an object.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Rejection {
    pub code: u16,
    pub message: String,
    /// Whether a field is unknown or has the wrong type.
    pub is_malformed: bool,
    /// Never shown, because its causes may quote the values of a Secret.
    pub details: Details,
}

impl Rejection {
    pub(super) fn new(code: u16, message: &str, manifest: &Value) -> Self {
        let message = without_quoted_patch(message);
        let cause = message.strip_suffix(&format!(" ({code})")).unwrap_or(&message);
        let plain = unknown_fields(cause, schema_of(manifest)).or_else(|| undecodable(cause));
        let is_malformed = plain.is_some();
        Self { code, message: plain.unwrap_or(message), is_malformed, details: Details::default() }
    }

    /// Adds the details of the `Status` in a response's body.
    pub(super) fn with_details(self, body: &[u8]) -> Self {
        // A webhook or a proxy may respond with anything.
        let status: Value = serde_json::from_slice(body).unwrap_or_default();
        Self { details: Details::deserialize(&status["details"]).unwrap_or_default(), ..self }
    }

    /// Whether the object has failed the validation of its kind. An admission policy responds with
    /// the same code, but its cause has no reason.
    pub fn is_invalid(&self) -> bool {
        self.code == 422 && self.details.causes.iter().any(|cause| !cause.reason.is_empty())
    }

    /// Whether the server has not found an object with this name.
    pub fn is_not_found(&self, name: &str) -> bool {
        self.code == 404 && self.details.name == name
    }
}

/// Removes the object from a message of the form `patch: Invalid value: "…": cause`. The server
/// quotes the whole patched object there, including the values of a Secret.
fn without_quoted_patch(message: &str) -> String {
    let Some((_, quoted)) = message.split_once(&format!("patch: {INVALID_VALUE}: \"")) else {
        return message.to_owned();
    };
    let mut chars = quoted.chars();
    while let Some(c) = chars.next().filter(|c| *c != '"') {
        if c == '\\' {
            chars.next();
        }
    }
    format!("{CANNOT_BE_HANDLED_AS}patch{}", chars.as_str())
}

fn unknown_fields(message: &str, schema: Option<&Schema>) -> Option<String> {
    let (_, causes) = message.split_once(STRICT_DECODING_ERROR)?;
    let causes = causes.split(", ").map(|cause| {
        let path = cause
            .strip_prefix(UNKNOWN_FIELD)
            .and_then(|it| it.strip_prefix('"')?.strip_suffix('"'));
        match path.and_then(|path| similar_field(schema?, path)) {
            Some(name) => format!("{cause} (did you mean {name:?}?)"),
            None => cause.to_owned(),
        }
    });
    Some(causes.collect::<Vec<_>>().join(", "))
}

/// A field with a name like the last one of a path such as `spec.containers[0].imag`.
fn similar_field<'a>(mut schema: &'a Schema, path: &str) -> Option<&'a str> {
    let mut steps = path.split('.');
    let name = steps.next_back()?;
    for step in steps {
        schema = match step.split_once('[') {
            Some((list, _)) => &schema.field(list)?.list()?.item,
            None => schema.field(step)?,
        };
    }
    let Schema::Object(object) = schema.resolved() else {
        return None;
    };
    closest(name, object.fields.keys().map(|name| &**name).collect())
}

fn closest<'a>(word: &str, names: Vec<&'a str>) -> Option<&'a str> {
    let same = names.iter().find(|it| it.eq_ignore_ascii_case(word)).copied();
    same.or_else(|| similar::get_close_matches(word, &names, 1, MIN_SIMILARITY).pop())
}

fn undecodable(message: &str) -> Option<String> {
    let (_, cause) = message.split_once(CANNOT_BE_HANDLED_AS)?.1.split_once(": ")?;
    Some(wrong_type(cause).unwrap_or_else(|| format!("a value is invalid: {cause}")))
}

/// Rewords `cannot unmarshal number into Go struct field EnvVar.spec.containers.env.value of type
/// string`.
fn wrong_type(cause: &str) -> Option<String> {
    let (_, cause) = cause.split_once(CANNOT_UNMARSHAL)?;
    let (found, rest) = cause.split_once(INTO_STRUCT_FIELD)?;
    let (path, go_type) = rest.split_once('.')?.1.split_once(OF_TYPE)?;
    let expected = match go_type {
        "string" => "a string",
        "bool" => "true or false",
        "int32" | "int64" => "an integer",
        "float64" => "a number",
        "[]uint8" => "base64 text",
        _ if go_type.starts_with("[]") => "a list",
        _ => "a mapping",
    };
    let found = match found {
        "array" => "a list",
        "object" => "a mapping",
        "string" => "a string",
        "bool" if expected == "a string" => "a boolean. Put words like true, yes and on in quotes.",
        "bool" => "a boolean",
        "number" if expected == "a string" => "a number. Put the value in quotes.",
        "number" => "a number",
        other => other,
    };
    Some(format!("{path}: expected {expected}, found {found}"))
}

pub(super) fn unknown_kind(resources: &[Resource], version: &str, kind: &str) -> String {
    let known = closest(kind, resources.iter().map(|it| &*it.kind).collect());
    let candidates = || resources.iter().filter(|it| Some(&*it.kind) == known);
    let found = candidates().find(|it| it.api_version == version);
    // The kind of an operator that is not installed often resembles a built-in one.
    let found = found.or_else(|| candidates().find(|it| it.kind.eq_ignore_ascii_case(kind)));
    let advice = match found {
        Some(it) => format!("Did you mean {} in {}?", it.kind, it.api_version),
        None => "Check the spelling, or apply the CustomResourceDefinition of the kind first."
            .to_owned(),
    };
    format!("the cluster has no kind {kind} in {version}. {advice}")
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::field_error::{FieldError, invalid_status};
    use kontiki_base::status::Status;
    use serde_json::json;

    use super::*;

    #[test]
    fn details_tell_validation_from_a_policy_and_name_the_missing_object() {
        let rejection = |code: u16, status: Value| {
            Rejection::new(code, "", &Value::Null).with_details(status.to_string().as_bytes())
        };
        let errors = [FieldError::forbidden("spec", "no")];
        assert!(rejection(422, invalid_status("", "Pod", "a", &errors).to_json()).is_invalid());
        let denial = json!({"details": {"name": "a", "causes": [{"message": "denied"}]}});
        assert!(!rejection(422, denial).is_invalid());
        let missing = rejection(404, Status::not_found("", "roles", "a").to_json());
        assert!(missing.is_not_found("a") && !missing.is_not_found("b"));
        assert!(!rejection(404, json!("no Status")).is_not_found("a"));
    }

    #[test]
    fn decoding_errors_become_plain() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod"});
        let created = "Pod in version \"v1\" cannot be handled as a Pod";
        let patched = r#" "" is invalid: patch: Invalid value: "{\"a\":\"canary\\\": \"}""#;
        for (cause, expected) in [
            (
                r#"strict decoding error: unknown field "spec.containers[0].imag", unknown field "x""#,
                r#"unknown field "spec.containers[0].imag" (did you mean "image"?), unknown field "x""#,
            ),
            (
                "json: cannot unmarshal number into Go struct field EnvVar.spec.containers.env.value of type string",
                "spec.containers.env.value: expected a string, found a number. Put the value in \
                 quotes.",
            ),
            (
                "illegal base64 data at input byte 4",
                "a value is invalid: illegal base64 data at input byte 4",
            ),
        ] {
            for start in [created, patched] {
                let rejection = Rejection::new(400, &format!("{start}: {cause} (400)"), &pod);
                assert_eq!((&*rejection.message, rejection.is_malformed), (expected, true));
            }
        }
        let other = Rejection::new(403, "pods is forbidden (403)", &pod);
        assert_eq!((&*other.message, other.is_malformed), ("pods is forbidden (403)", false));
    }
}
