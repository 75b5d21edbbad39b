//! Validation failures with upstream's wording (`k8s.io/apimachinery/pkg/util/validation/field`).
//!
//! Not here: the rules. They live with the kinds and in `meta`.

use std::collections::HashSet;
use std::{fmt, io};

use kontiki_base::status::{Cause, Details, Reason, Status, qualified};
use serde::Serialize;
use serde_json::Value;

use crate::messages::INVALID_VALUE;

/// Maximum number of errors collected for one object. It is rejected anyway, and a malicious one
/// could have millions.
pub const MAX_ERRORS: usize = 1_000;
/// Maximum length of a path in an error; longer paths are truncated.
pub const MAX_PATH_BYTES: usize = 1024;
/// Maximum size of an error's detail and of the value that it shows. Many errors can quote the same
/// large value.
const MAX_PART_BYTES: usize = 16 * 1024;
/// Placeholder for a value that exceeds `MAX_PART_BYTES`.
const OMITTED: &str = "(too large to show)";
/// Once the errors in a response reach this size, the remaining ones are omitted.
const MAX_REPORT_BYTES: usize = 256 * 1024;

/// The category of a validation error (upstream's `field.ErrorType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    Required,
    Invalid,
    TypeInvalid,
    Duplicate,
    Forbidden,
    NotSupported,
    TooLong,
    TooMany,
    NotFound,
}

impl ErrorKind {
    /// `Status.details.causes[].reason`.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::Duplicate => "FieldValueDuplicate",
            Self::Forbidden => "FieldValueForbidden",
            Self::NotSupported => "FieldValueNotSupported",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::NotFound => "FieldValueNotFound",
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Required => "Required value",
            Self::Invalid | Self::TypeInvalid => INVALID_VALUE,
            Self::Duplicate => "Duplicate value",
            Self::Forbidden => "Forbidden",
            Self::NotSupported => "Unsupported value",
            Self::TooLong => "Too long",
            Self::TooMany => "Too many",
            Self::NotFound => "Not found",
        }
    }
}

/// A validation error of one field.
#[derive(Debug, Clone, PartialEq)]
pub struct FieldError {
    pub kind: ErrorKind,
    /// Path, such as `spec.containers[0].name`.
    pub field: String,
    /// The offending value; `None` when the message shows none.
    pub bad_value: Option<Value>,
    /// Explains the rule that the value violates.
    pub detail: String,
}

impl FieldError {
    fn new(
        kind: ErrorKind,
        field: impl Into<String>,
        bad_value: Option<Value>,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            field: truncated(field.into(), MAX_PATH_BYTES),
            bad_value,
            detail: truncated(detail.into(), MAX_PART_BYTES),
        }
    }

    pub fn required(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(ErrorKind::Required, field, None, detail)
    }

    pub fn invalid(
        field: impl Into<String>,
        value: impl Serialize,
        detail: impl Into<String>,
    ) -> Self {
        Self::new(ErrorKind::Invalid, field, Some(to_value(value)), detail)
    }

    pub fn type_invalid(
        field: impl Into<String>,
        value: impl Serialize,
        detail: impl Into<String>,
    ) -> Self {
        Self::new(ErrorKind::TypeInvalid, field, Some(to_value(value)), detail)
    }

    pub fn duplicate(field: impl Into<String>, value: impl Serialize) -> Self {
        Self::new(ErrorKind::Duplicate, field, Some(to_value(value)), "")
    }

    pub fn forbidden(field: impl Into<String>, detail: impl Into<String>) -> Self {
        Self::new(ErrorKind::Forbidden, field, None, detail)
    }

    /// A value outside an enumeration; `supported` is listed in the given order.
    pub fn not_supported(
        field: impl Into<String>,
        value: impl Serialize,
        supported: &[&str],
    ) -> Self {
        let quoted: Vec<String> = supported.iter().map(|value| go_quote(value)).collect();
        let detail = if quoted.is_empty() {
            String::new()
        } else {
            format!("supported values: {}", quoted.join(", "))
        };
        Self::new(ErrorKind::NotSupported, field, Some(to_value(value)), detail)
    }

    /// A string of more than `max_bytes`.
    pub fn too_long(field: impl Into<String>, max_bytes: usize) -> Self {
        let unit = if max_bytes == 1 { "byte" } else { "bytes" };
        let detail = format!("may not be more than {max_bytes} {unit}");
        Self::new(ErrorKind::TooLong, field, None, detail)
    }

    /// A list with `actual` items where at most `max` are allowed.
    pub fn too_many(field: impl Into<String>, actual: usize, max: usize) -> Self {
        let items = if max == 1 { "item" } else { "items" };
        let detail = format!("must have at most {max} {items}");
        Self::new(ErrorKind::TooMany, field, Some(actual.into()), detail)
    }

    pub fn not_found(field: impl Into<String>, value: impl Serialize) -> Self {
        Self::new(ErrorKind::NotFound, field, Some(to_value(value)), "")
    }

    /// One `Invalid` for each message of a name rule.
    pub fn invalid_each(field: &str, value: &str, messages: Vec<String>) -> Vec<Self> {
        messages.into_iter().map(|message| Self::invalid(field, value, message)).collect()
    }

    /// One `Invalid` for each message that `rule` returns for `value`.
    pub fn check(field: &str, value: &str, rule: fn(&str) -> Vec<String>) -> Vec<Self> {
        Self::invalid_each(field, value, rule(value))
    }

    /// Whether the offending value was too large to be shown.
    pub(crate) fn omits_value(&self) -> bool {
        self.bad_value.as_ref().is_some_and(|value| value == OMITTED)
    }

    /// The message without the path: upstream's `ErrorBody`.
    pub fn body(&self) -> String {
        let description = self.kind.description();
        let mut body = match &self.bad_value {
            None => description.to_owned(),
            Some(Value::String(text)) => format!("{description}: {}", go_quote(text)),
            Some(value) => format!("{description}: {value}"),
        };
        if !self.detail.is_empty() {
            body.push_str(": ");
            body.push_str(&self.detail);
        }
        body
    }

    pub fn cause(&self) -> Cause {
        Cause { reason: self.kind.reason().into(), message: self.body(), field: self.field.clone() }
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.body())
    }
}

/// Truncates a string to `max_bytes`, and appends `...` if it was longer.
pub fn truncated(text: String, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text;
    }
    format!("{}...", &text[..text.floor_char_boundary(max_bytes)])
}

/// The value that an error shows. A large one is left out entirely, because a part of it could be a
/// part of a Secret, which `Hooks::redact_errors` would not recognize.
fn to_value(value: impl Serialize) -> Value {
    let mut capped = CappedSink(MAX_PART_BYTES);
    if serde_json::to_writer(&mut capped, &value).is_err_and(|error| error.is_io()) {
        return OMITTED.into();
    }
    serde_json::to_value(value).unwrap_or_default()
}

/// Discards this many bytes, and fails when it gets more.
struct CappedSink(usize);

impl io::Write for CappedSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.0.checked_sub(bytes.len());
        self.0 = left.ok_or(io::ErrorKind::WriteZero)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A string as Go's `%q` prints it.
pub fn go_quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\x07' => quoted.push_str("\\a"),
            '\x08' => quoted.push_str("\\b"),
            '\x0c' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\x0b' => quoted.push_str("\\v"),
            c if (c as u32) < 0x20 || c as u32 == 0x7f => {
                quoted.push_str(&format!("\\x{:02x}", c as u32));
            }
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

/// Invalid options are reported like objects of the group `meta.k8s.io`.
pub fn reject_invalid_options(kind: &str, errors: &[FieldError]) -> Result<(), Status> {
    match errors {
        [] => Ok(()),
        errors => Err(invalid_status("meta.k8s.io", kind, "", errors)),
    }
}

/// The `Invalid` response (422) for one object (upstream's `errors.NewInvalid`).
pub fn invalid_status(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Status {
    let mut total_bytes = 0;
    let mut messages: Vec<String> = (errors.iter().take(MAX_ERRORS))
        .map(ToString::to_string)
        .take_while(|message| {
            let fits = total_bytes < MAX_REPORT_BYTES;
            total_bytes += message.len();
            fits
        })
        .collect();
    let (errors, omitted) = errors.split_at(messages.len());
    if !omitted.is_empty() {
        messages.push("and more errors".to_owned());
    }
    let mut seen = HashSet::new();
    let messages: Vec<&str> =
        messages.iter().map(String::as_str).filter(|message| seen.insert(*message)).collect();
    let list = match messages.as_slice() {
        [one] => (*one).to_owned(),
        many => format!("[{}]", many.join(", ")),
    };
    let message = format!("{} {} is invalid: {list}", qualified(group, kind), go_quote(name));
    Status::new(Reason::Invalid, message).with_details(Details {
        name: name.into(),
        group: group.into(),
        kind: kind.into(),
        causes: errors.iter().map(FieldError::cause).collect(),
        ..Details::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_upstream() {
        for (error, text) in [
            (
                FieldError::required("metadata.name", "name or generateName is required"),
                "metadata.name: Required value: name or generateName is required",
            ),
            (
                FieldError::invalid("spec.replicas", -1, "must be greater than or equal to 0"),
                "spec.replicas: Invalid value: -1: must be greater than or equal to 0",
            ),
            (
                FieldError::duplicate("spec.ports[1].name", "a\"b"),
                "spec.ports[1].name: Duplicate value: \"a\\\"b\"",
            ),
            (
                FieldError::not_supported("spec.type", "X", &["A", "B"]),
                "spec.type: Unsupported value: \"X\": supported values: \"A\", \"B\"",
            ),
            (
                FieldError::forbidden("data", "field is immutable when `immutable` is set"),
                "data: Forbidden: field is immutable when `immutable` is set",
            ),
            (
                FieldError::too_long("metadata.annotations", 262_144),
                "metadata.annotations: Too long: may not be more than 262144 bytes",
            ),
            (FieldError::too_many("a", 4, 3), "a: Too many: 4: must have at most 3 items"),
        ] {
            assert_eq!(error.to_string(), text);
        }
    }

    #[test]
    fn invalid_status_deduplicates_messages() {
        let one = FieldError::required("a", "");
        let two = FieldError::required("b", "");
        let status = invalid_status("apps", "Deployment", "web", &[one.clone(), two, one]);
        assert_eq!(
            status.message,
            "Deployment.apps \"web\" is invalid: [a: Required value, b: Required value]"
        );
        assert_eq!(status.details.unwrap().causes.len(), 3);
    }
}
