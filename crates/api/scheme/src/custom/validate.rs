//! Validates an object against its schema, with the messages of upstream's validator
//! (`kube-openapi/pkg/validation`), such as
//! `spec.replicas in body should be less than or equal to 10`.
//!
//! On update, unchanged values are not validated (upstream's validation ratcheting). Not here: CEL
//! rules (`rules`), and the uniqueness of list items (`lists`).

use kontiki_apimachinery::field_error::{FieldError, go_quote};
use kontiki_apimachinery::field_path::Path;
use kontiki_apimachinery::size::Size;
use serde_json::{Number, Value};

use super::formats;
use super::lists::{OldItems, is_unchanged};
use super::structural::{Additional, Structural, ValueValidation};

/// The maximum number of errors reported for an object.
pub(super) const MAX_REPORTED: usize = 100;
/// The maximum number of steps of one validation. A step checks one value against one schema.
/// Alternatives (`anyOf` and the like) multiply the steps, because each alternative is tried on
/// each value. The largest object without alternatives needs less than a fifth of this limit.
pub const MAX_STEPS: usize = 10_000_000;
/// Bytes of a string that count as one step.
const BYTES_PER_STEP: usize = 16;

/// Validates a new or updated value, and subtracts the steps taken from `n_steps_left`.
pub fn validate_value(
    schema: &Structural,
    new: &Value,
    old: Option<&Value>,
    n_steps_left: &mut usize,
) -> Vec<FieldError> {
    let mut validator = Validator { errors: Vec::new(), trial: None, n_steps_left: *n_steps_left };
    validator.value(&Path::EMPTY, schema, new, old);
    *n_steps_left = validator.n_steps_left;
    if *n_steps_left == 0 {
        let detail = format!(
            "checking the value against its schema takes more than {MAX_STEPS} steps: use fewer items, or fewer \
             alternatives in the schema"
        );
        let error = FieldError::type_invalid(field(&Path::EMPTY), type_of(new), detail);
        return vec![error];
    }
    validator.errors
}

struct Validator {
    errors: Vec<FieldError>,
    /// While an alternative is being tried: whether the value has matched so far. No errors are
    /// built during a trial.
    trial: Option<bool>,
    n_steps_left: usize,
}

impl Validator {
    fn report(&mut self, error: impl FnOnce() -> FieldError) {
        match &mut self.trial {
            Some(is_valid) => *is_valid = false,
            None if self.errors.len() < MAX_REPORTED => self.errors.push(error()),
            None => {}
        }
    }

    /// Whether further checks cannot change the result.
    fn is_done(&self) -> bool {
        self.n_steps_left == 0 || self.trial == Some(false) || self.errors.len() >= MAX_REPORTED
    }

    fn charge(&mut self, n_steps: usize) {
        self.n_steps_left = self.n_steps_left.saturating_sub(n_steps);
    }

    fn value(&mut self, path: &Path<'_>, schema: &Structural, new: &Value, old: Option<&Value>) {
        self.charge(1);
        if self.is_done() || is_unchanged(schema, new, old) {
            return;
        }
        if let Some(error) = type_error(path, schema, new) {
            self.report(error);
        }
        if let Value::Number(number) = new {
            self.check_range(path, schema, number);
        }
        if let Some(values) = schema.validation.as_deref() {
            self.check_values(path, values, new);
        }
        self.check_children(path, schema, new, old);
    }

    /// Whether a value matches an alternative. Ratcheting is off here, because unchanged parts
    /// would match every alternative.
    fn is_valid(&mut self, path: &Path<'_>, schema: &Structural, new: &Value) -> bool {
        let outer = self.trial.replace(true);
        self.value(path, schema, new, None);
        std::mem::replace(&mut self.trial, outer) == Some(true)
    }

    /// A number must fit the Go type that its format stands for, or the clients of its controller
    /// could not decode it.
    fn check_range(&mut self, path: &Path<'_>, schema: &Structural, number: &Number) {
        let float = number.as_f64().unwrap_or_default();
        let (fits, format) = match (&*schema.kind, schema.format()) {
            ("integer", Some("int32")) => {
                let range = f64::from(i32::MIN)..=f64::from(i32::MAX);
                (range.contains(&float), "with format int32")
            }
            ("integer", format) => (
                fits_i64(number),
                format
                    .filter(|format| *format == "int64")
                    .map_or("(default format)", |_| "with format int64"),
            ),
            ("", _) if schema.is_int_or_string => (fits_i64(number), "(default format)"),
            ("number", Some("float")) => ((float as f32).is_finite(), "with format float"),
            _ => return,
        };
        if !fits {
            self.report(|| {
                let kind = match &*schema.kind {
                    "" => "integer",
                    kind => kind,
                };
                let detail = format!("Checked value must be of type {kind} {format} in {path}");
                FieldError::invalid("<nil>", "", detail)
            });
        }
    }

    fn check_values(&mut self, path: &Path<'_>, values: &ValueValidation, new: &Value) {
        self.check_junctors(path, values, new);
        match new {
            Value::String(text) => self.check_text(path, values, text),
            Value::Number(number) => {
                self.check_number(path, values, number.as_f64().unwrap_or_default(), new);
            }
            Value::Array(items) => {
                let bounds = (values.min_items, values.max_items);
                self.check_count(path, bounds, items.len(), "items");
            }
            Value::Object(fields) => {
                self.charge(values.required.len());
                for name in &values.required {
                    if !fields.contains_key(&**name) {
                        self.report(|| FieldError::required(path.child(name).to_string(), ""));
                    }
                }
                let bounds = (values.min_properties, values.max_properties);
                self.check_count(path, bounds, fields.len(), "properties");
            }
            Value::Null | Value::Bool(_) => {}
        }
        self.check_enum(path, values, new);
    }

    fn check_enum(&mut self, path: &Path<'_>, values: &ValueValidation, new: &Value) {
        if values.enum_values.is_empty() {
            return;
        }
        if new.is_array() || new.is_object() {
            self.charge(Size::measure(new).bytes / BYTES_PER_STEP);
        }
        if values.is_in_enum(new) {
            return;
        }
        self.report(|| {
            let names: Vec<String> = values
                .enum_values
                .iter()
                .map(|value| match value {
                    Value::String(text) => text.clone(),
                    value => value.to_string(),
                })
                .collect();
            let supported: Vec<&str> = names.iter().map(String::as_str).collect();
            FieldError::not_supported(field(path), new, &supported)
        });
    }

    fn check_text(&mut self, path: &Path<'_>, values: &ValueValidation, text: &str) {
        self.charge(text.len() / BYTES_PER_STEP);
        let length = || text.chars().count() as u64;
        // Upstream only reports the first of these three.
        if let Some(max) = values.max_length.filter(|max| length() > *max) {
            self.report(|| FieldError::too_long(field(path), max as usize));
        } else if let Some(min) = values.min_length.filter(|min| length() < *min) {
            self.report(|| {
                let detail = format!("{path} in body should be at least {min} chars long");
                FieldError::invalid(field(path), text, detail)
            });
        } else if let Some(pattern) =
            values.pattern.as_ref().filter(|pattern| !pattern.allows(text))
        {
            self.report(|| {
                let detail = format!("{path} in body should match '{}'", pattern.source);
                FieldError::invalid(field(path), text, detail)
            });
        }
        if let Some(format) = values.format.as_deref()
            && !formats::is_valid(format, text)
        {
            self.report(|| {
                let detail = format!("{path} in body must be of type {format}: {}", go_quote(text));
                FieldError::type_invalid(field(path), text, detail)
            });
        }
    }

    fn check_number(
        &mut self,
        path: &Path<'_>,
        values: &ValueValidation,
        number: f64,
        value: &Value,
    ) {
        let mut report_bound = |rule: &str, bound: f64| {
            self.report(|| {
                let detail = format!("{path} in body should be {rule} {}", format_float(bound));
                FieldError::invalid(field(path), value, detail)
            });
        };
        if let Some(divisor) = values.multiple_of
            && divisor != 0.0
            && !is_multiple(value, divisor)
        {
            report_bound("a multiple of", divisor);
        }
        match values.maximum {
            Some(max) if values.exclusive_maximum && number >= max => {
                report_bound("less than", max)
            }
            Some(max) if !values.exclusive_maximum && number > max => {
                report_bound("less than or equal to", max);
            }
            _ => {}
        }
        match values.minimum {
            Some(min) if values.exclusive_minimum && number <= min => {
                report_bound("greater than", min)
            }
            Some(min) if !values.exclusive_minimum && number < min => {
                report_bound("greater than or equal to", min);
            }
            _ => {}
        }
    }

    /// Checks the number of items or properties against its minimum and maximum.
    fn check_count(
        &mut self,
        path: &Path<'_>,
        (min, max): (Option<u64>, Option<u64>),
        count: usize,
        noun: &str,
    ) {
        if let Some(min) = min.filter(|min| (count as u64) < *min) {
            self.report(|| {
                let detail = format!("{path} in body should have at least {min} {noun}");
                FieldError::invalid(field(path), count, detail)
            });
        }
        if let Some(max) = max.filter(|max| count as u64 > *max) {
            self.report(|| FieldError::too_many(field(path), count, max as usize));
        }
    }

    fn check_junctors(&mut self, path: &Path<'_>, values: &ValueValidation, new: &Value) {
        if !values.any_of.is_empty()
            && !values.any_of.iter().any(|child_schema| self.is_valid(path, child_schema, new))
        {
            let rule = "must validate at least one schema (anyOf)";
            self.report_junctor(path, &values.any_of[..1], new, rule);
        }
        let n_valid = self.count_matching(path, &values.one_of, new);
        if !values.one_of.is_empty() && n_valid != 1 {
            let (explained, found) = match n_valid {
                0 => (&values.one_of[..1], "Found none valid".to_owned()),
                _ => (&[][..], format!("Found {n_valid} valid alternatives")),
            };
            let rule = format!("must validate one and only one schema (oneOf). {found}");
            self.report_junctor(path, explained, new, &rule);
        }
        let n_valid = self.count_matching(path, &values.all_of, new);
        if n_valid < values.all_of.len() {
            let none = if n_valid == 0 { ". None validated" } else { "" };
            let rule = format!("must validate all the schemas (allOf){none}");
            self.report_junctor(path, &values.all_of, new, &rule);
        }
        if values.not.as_ref().is_some_and(|child_schema| self.is_valid(path, child_schema, new)) {
            self.report_junctor(path, &[], new, "must not validate the schema (not)");
        }
    }

    fn count_matching(&mut self, path: &Path<'_>, schemas: &[Structural], new: &Value) -> usize {
        schemas.iter().filter(|child_schema| self.is_valid(path, child_schema, new)).count()
    }

    /// Reports why a value does not fit the `explained` alternatives. Then reports the rule, such
    /// as `anyOf`, that the value breaks as a result.
    fn report_junctor(
        &mut self,
        path: &Path<'_>,
        explained: &[Structural],
        new: &Value,
        rule: &str,
    ) {
        if self.trial.is_none() {
            for schema in explained {
                self.value(path, schema, new, None);
            }
        }
        // Upstream reports these without a field path.
        let detail = || format!("{} {rule}", go_quote(&path.to_string()));
        self.report(|| FieldError::invalid("<nil>", "", detail()));
    }

    fn check_children(
        &mut self,
        path: &Path<'_>,
        schema: &Structural,
        new: &Value,
        old: Option<&Value>,
    ) {
        match new {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if self.is_done() {
                        return;
                    }
                    // `apiVersion` and `kind` are always validated. The old object has been
                    // converted to the version of the new one, so they would always count as
                    // unchanged.
                    let is_type = path.is_empty() && matches!(&**name, "apiVersion" | "kind");
                    let old = if is_type { None } else { old.and_then(|old| old.get(name)) };
                    let child = path.child(name);
                    match (schema.field(name), &schema.additional) {
                        (Some(child_schema), _) => self.value(&child, child_schema, value, old),
                        (None, Some(Additional::Any(false))) => self.report(|| {
                            let detail = format!("{child} in body is a forbidden property");
                            FieldError::invalid(field(path), "", detail)
                        }),
                        _ => self.charge(1),
                    }
                }
            }
            Value::Array(items) => {
                let Some(child_schema) = &schema.items else {
                    return;
                };
                let old_items = OldItems::new(schema, old);
                for (idx, item) in items.iter().enumerate() {
                    if self.is_done() {
                        return;
                    }
                    self.value(&path.index(idx), child_schema, item, old_items.find(item));
                }
            }
            _ => {}
        }
    }
}

/// If a value has the wrong type, returns a function that builds the error.
pub(super) fn type_error(
    path: &Path<'_>,
    schema: &Structural,
    value: &Value,
) -> Option<impl FnOnce() -> FieldError> {
    let expected = match &*schema.kind {
        "" if schema.is_int_or_string => "integer,string",
        "" => return None,
        expected => expected,
    };
    let actual = type_of(value);
    let is_valid = match expected {
        _ if value.is_null() => schema.nullable,
        "integer,string" => matches!(actual, "integer" | "string"),
        "number" => matches!(actual, "integer" | "number"),
        expected => actual == expected,
    };
    (!is_valid).then_some(move || {
        let detail = format!("{path} in body must be of type {expected}: \"{actual}\"");
        FieldError::type_invalid(field(path), actual, detail)
    })
}

/// Formats a path for a field error; the root is `<nil>`.
pub(super) fn field(path: &Path<'_>) -> String {
    if path.is_empty() { "<nil>".to_owned() } else { path.to_string() }
}

/// The name of a value's JSON type in error messages.
pub(crate) fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if is_integer(number) => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn is_integer(number: &serde_json::Number) -> bool {
    !number.is_f64() || number.as_f64().is_some_and(|number| number.fract() == 0.0)
}

fn fits_i64(number: &Number) -> bool {
    number.is_i64() || (number.as_f64()).is_some_and(|float| float.abs() < i64::MAX as f64)
}

/// Tolerates rounding errors, so that 0.3 counts as a multiple of 0.1.
fn is_multiple(number: &Value, divisor: f64) -> bool {
    const RELATIVE_ERROR: f64 = 1e-9;
    if let (Some(number), true) = (number.as_i64(), divisor.fract() == 0.0) {
        return number.wrapping_rem(divisor as i64) == 0;
    }
    let quotient = number.as_f64().unwrap_or_default() / divisor;
    (quotient - quotient.round()).abs() <= RELATIVE_ERROR * quotient.abs()
}

/// A number as Go's `%v` prints a float.
fn format_float(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e21 {
        format!("{number:.0}")
    } else {
        number.to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn validate(schema: &Structural, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        validate_value(schema, new, old, &mut { MAX_STEPS })
    }

    #[test]
    fn alternatives_times_items_are_limited() {
        let item = json!({"type": "integer", "allOf": vec![json!({"minimum": 0}); 100]});
        let schema = Structural::from_json(&json!({"type": "array", "items": item}));
        let list = json!(vec![1; 100]);
        let mut n_steps_left = 20_000;
        assert_eq!(validate_value(&schema, &list, None, &mut n_steps_left), []);
        let errors = validate_value(&schema, &list, None, &mut n_steps_left);
        assert!(errors[0].detail.contains("steps"), "{errors:?}");
        // An unchanged value takes one step, so an expensive object can still lose its finalizers.
        assert_eq!(validate_value(&schema, &list, Some(&list), &mut 2), []);
    }

    #[test]
    fn numbers_are_checked_like_upstream() {
        for (schema, good, bad) in [
            (json!({"type": "number", "multipleOf": 0.1}), json!(0.3), json!(0.35)),
            (json!({"type": "integer", "multipleOf": 2}), json!(i64::MAX - 1), json!(i64::MAX)),
            (json!({"type": "integer", "format": "int32"}), json!(i32::MAX), json!(1_i64 << 31)),
            (json!({"type": "integer"}), json!(i64::MAX), json!(1e19)),
            (json!({"x-kubernetes-int-or-string": true}), json!(i64::MAX), json!(1e19)),
        ] {
            let schema = Structural::from_json(&schema);
            assert_eq!(validate(&schema, &good, None), [], "{good}");
            assert_eq!(validate(&schema, &bad, None).len(), 1, "{bad}");
        }
    }

    #[test]
    fn enums_compare_numbers_by_value() {
        let schema = Structural::from_json(&json!({"enum": [1, 2.0, "a", {"b": 1}]}));
        for value in [json!(1.0), json!(2), json!("a"), json!({"b": 1})] {
            assert_eq!(validate(&schema, &value, None), [], "{value}");
        }
        assert_eq!(validate(&schema, &json!("1"), None).len(), 1);
    }

    #[test]
    fn ratcheting_does_not_affect_one_of() {
        let mode = |name: &str| json!({"properties": {"mode": {"enum": [name]}}});
        let schema = Structural::from_json(&json!({
            "type": "object", "oneOf": [mode("a"), mode("b")],
            "properties": {"mode": {"type": "string"}, "n": {"type": "integer"}},
        }));
        let old = json!({"mode": "a", "n": 1});
        for new in [json!({"mode": "a", "n": 2}), json!({"mode": "b", "n": 1})] {
            assert!(validate(&schema, &new, Some(&old)).is_empty(), "{new}");
        }
        assert!(!validate(&schema, &json!({"mode": "c", "n": 1}), Some(&old)).is_empty());
    }
}
