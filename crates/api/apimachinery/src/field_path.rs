//! The path of a field during validation, and the list of errors.
//!
//! A path is a chain of borrowed steps: valid objects, the usual case, allocate nothing for it.

use std::fmt;

use serde_json::Value;

use crate::field_error::{FieldError, MAX_ERRORS, MAX_PATH_BYTES};

/// The path of a field, such as `spec.containers[0].name`.
#[derive(Debug, Clone, Copy)]
pub struct Path<'a> {
    parent: Option<&'a Path<'a>>,
    step: Step<'a>,
}

#[derive(Debug, Clone, Copy)]
enum Step<'a> {
    Field(&'a str),
    Index(usize),
    Key(&'a str),
}

impl<'a> Path<'a> {
    /// The path of an object itself, which prints as nothing.
    pub const EMPTY: Self = Self::root("");

    pub fn is_empty(&self) -> bool {
        self.parent.is_none() && matches!(self.step, Step::Field(""))
    }

    pub const fn root(field: &'a str) -> Self {
        Self { parent: None, step: Step::Field(field) }
    }

    /// A nested field. `field` may contain dots, which equals passing several arguments to
    /// upstream's `Child`.
    pub const fn child(&'a self, field: &'a str) -> Self {
        Self { parent: Some(self), step: Step::Field(field) }
    }

    pub const fn index(&'a self, index: usize) -> Self {
        Self { parent: Some(self), step: Step::Index(index) }
    }

    /// Pairs each item of the list at this path with its own path.
    pub fn items<'b, T>(&'a self, list: &'b [T]) -> impl Iterator<Item = (Self, &'b T)> {
        (0..).map(|index| self.index(index)).zip(list)
    }

    pub const fn key(&'a self, key: &'a str) -> Self {
        Self { parent: Some(self), step: Step::Key(key) }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.step {
            Step::Field(field) if self.parent.is_none_or(Path::is_empty) => {
                f.write_str(truncate(field))
            }
            Step::Field(field) => write!(f, ".{}", truncate(field)),
            Step::Index(index) => write!(f, "[{index}]"),
            Step::Key(key) => write!(f, "[{}]", truncate(key)),
        }
    }
}

/// Truncates a name to what fits in an error. A long name can appear in the paths of many errors.
fn truncate(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_PATH_BYTES)]
}

/// After this many errors, collection stops at an error whose value is too large to show. Some
/// rules quote a whole list for each of its invalid items.
const MAX_EXPENSIVE_ERRORS: usize = 10;

/// Validation errors in the order in which they were found, which matches upstream's.
#[derive(Debug, Default)]
pub struct Errors(pub Vec<FieldError>);

impl Errors {
    /// Adds an error, unless the list is full.
    pub fn push(&mut self, error: FieldError) {
        if !self.is_full() {
            self.0.push(error);
        }
    }

    /// Whether further errors are dropped, so that a loop can stop looking for them.
    pub fn is_full(&self) -> bool {
        let is_expensive = || self.0.last().is_some_and(FieldError::omits_value);
        self.0.len() >= MAX_ERRORS || (self.0.len() >= MAX_EXPENSIVE_ERRORS && is_expensive())
    }

    pub fn required(&mut self, path: Path<'_>, detail: impl Into<String>) {
        self.push(FieldError::required(path.to_string(), detail));
    }

    pub fn invalid(&mut self, path: Path<'_>, value: impl Into<Value>, detail: impl Into<String>) {
        if self.is_full() {
            return;
        }
        self.push(FieldError::invalid(path.to_string(), value.into(), detail));
    }

    /// Reports an invalid field without showing its value.
    pub fn invalid_without_value(&mut self, path: Path<'_>, detail: impl Into<String>) {
        let mut error = FieldError::invalid(path.to_string(), (), detail);
        error.bad_value = None;
        self.push(error);
    }

    pub fn forbidden(&mut self, path: Path<'_>, detail: impl Into<String>) {
        self.push(FieldError::forbidden(path.to_string(), detail));
    }

    pub fn duplicate(&mut self, path: Path<'_>, value: impl Into<Value>) {
        self.push(FieldError::duplicate(path.to_string(), value.into()));
    }

    pub fn not_found(&mut self, path: Path<'_>, value: impl Into<Value>) {
        self.push(FieldError::not_found(path.to_string(), value.into()));
    }

    pub fn not_supported(&mut self, path: Path<'_>, value: impl Into<Value>, supported: &[&str]) {
        self.push(FieldError::not_supported(path.to_string(), value.into(), supported));
    }

    pub fn too_long(&mut self, path: Path<'_>, max: usize) {
        self.push(FieldError::too_long(path.to_string(), max));
    }

    pub fn too_many(&mut self, path: Path<'_>, actual: usize, max: usize) {
        self.push(FieldError::too_many(path.to_string(), actual, max));
    }

    pub fn invalid_each(&mut self, path: Path<'_>, value: &str, messages: Vec<String>) {
        for message in messages {
            self.push(FieldError::invalid(path.to_string(), value, message));
        }
    }

    /// Reports each message that `rule` returns for `value`.
    pub fn check(&mut self, path: Path<'_>, value: &str, rule: fn(&str) -> Vec<String>) {
        self.invalid_each(path, value, rule(value));
    }

    /// Like [`Errors::check`], but accepts an empty value.
    pub fn check_if_set(&mut self, path: Path<'_>, value: &str, rule: fn(&str) -> Vec<String>) {
        if !value.is_empty() {
            self.check(path, value, rule);
        }
    }

    /// Like [`Errors::check`], but reports an empty value as missing.
    pub fn check_required(&mut self, path: Path<'_>, value: &str, rule: fn(&str) -> Vec<String>) {
        match value {
            "" => self.required(path, ""),
            value => self.check(path, value, rule),
        }
    }

    pub fn port_number(&mut self, path: Path<'_>, port: i32) {
        for message in crate::names::port_number(port) {
            self.invalid(path, port, message);
        }
    }

    pub fn nonnegative(&mut self, path: Path<'_>, value: impl Into<i64>) {
        let value = value.into();
        if value < 0 {
            self.invalid(path, value, "must be greater than or equal to 0");
        }
    }

    pub fn nonnegative_if_set<N: Into<i64>>(&mut self, path: Path<'_>, value: Option<N>) {
        if let Some(value) = value {
            self.nonnegative(path, value);
        }
    }

    /// Checks that a value is one of `supported`. An empty value counts as missing.
    pub fn one_of(&mut self, path: Path<'_>, value: &str, supported: &[&str]) {
        if value.is_empty() {
            self.required(path, "");
        } else if !supported.contains(&value) {
            self.not_supported(path, value, supported);
        }
    }

    /// Like [`Errors::one_of`], but accepts an absent value.
    pub fn one_of_if_set(&mut self, path: Path<'_>, value: Option<&str>, supported: &[&str]) {
        if let Some(value) = value
            && !supported.contains(&value)
        {
            self.not_supported(path, value, supported);
        }
    }

    /// Reports an error if `new` differs from `old`.
    pub fn immutable<T: PartialEq + serde::Serialize>(&mut self, path: Path<'_>, new: &T, old: &T) {
        if new != old {
            self.invalid(path, to_value(new), "field is immutable");
        }
    }
}

/// The JSON form of a typed value, for messages.
pub fn to_value<T: serde::Serialize>(value: &T) -> Value {
    serde_json::to_value(value).unwrap_or_default()
}

/// Reads an optional field the way Go does: an absent value is an empty one.
pub trait OrEmpty {
    type Target: ?Sized;

    fn or_empty(&self) -> &Self::Target;
}

impl OrEmpty for Option<String> {
    type Target = str;
    fn or_empty(&self) -> &str {
        self.as_deref().unwrap_or_default()
    }
}

impl<T> OrEmpty for Option<Vec<T>> {
    type Target = [T];
    fn or_empty(&self) -> &[T] {
        self.as_deref().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_formatted_like_upstream() {
        let spec = Path::root("spec");
        let list = spec.child("containers");
        let item = list.index(2);
        let resources = item.child("resources.limits");
        assert_eq!(resources.key("cpu").to_string(), "spec.containers[2].resources.limits[cpu]");
    }

    #[test]
    fn number_of_errors_is_limited() {
        let mut errors = Errors::default();
        for i in 0..=MAX_ERRORS {
            errors.required(Path::root("containers").index(i), "");
        }
        assert_eq!(errors.0.len(), MAX_ERRORS);
    }
}
