//! Function signatures, and the helpers with which the libraries declare and implement them.

use regex::Regex;

use crate::budget::Budget;
use crate::error::EvalError;
use crate::types::Type;
use crate::value::{EvalResult, Value};

pub(super) struct CallContext<'b> {
    pub(super) budget: &'b mut Budget,
    /// The regular expression argument, precompiled if it is a literal.
    pub(super) pattern: Option<&'b Regex>,
}

pub(super) type Implementation = for<'a> fn(&[Value<'a>], &mut CallContext<'_>) -> EvalResult<'a>;

/// One signature of a function, with its implementation. The receiver of a member function is its
/// first parameter.
pub(crate) struct Overload {
    pub(super) name: &'static str,
    pub(crate) is_member: bool,
    pub(crate) parameters: Vec<Type>,
    pub(crate) result: Type,
    /// Whether upstream lacks this overload, so that only stored expressions may use it.
    pub(crate) is_legacy: bool,
    pub(super) run: Implementation,
}

impl Overload {
    pub(super) fn legacy(self) -> Self {
        Self { is_legacy: true, ..self }
    }
}

/// `name(parameters) -> result`
pub(super) fn global(
    name: &'static str,
    parameters: &str,
    result: &str,
    run: Implementation,
) -> Overload {
    Overload {
        name,
        is_member: false,
        parameters: parse_types(parameters),
        result: parse_type(result),
        is_legacy: false,
        run,
    }
}

/// `first.name(others) -> result`
pub(super) fn member(
    name: &'static str,
    parameters: &str,
    result: &str,
    run: Implementation,
) -> Overload {
    Overload { is_member: true, ..global(name, parameters, result, run) }
}

/// Parses a comma-separated list of types, in the notation of the tables.
fn parse_types(text: &str) -> Vec<Type> {
    let mut parts = Vec::new();
    let mut depth = 0;
    let mut start = 0;
    for (i, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(&text[start..i]);
                start = i + 1;
            }
            _ => {}
        }
    }
    if !text.is_empty() {
        parts.push(&text[start..]);
    }
    parts.into_iter().map(|part| parse_type(part.trim())).collect()
}

fn parse_type(text: &str) -> Type {
    if let Some((name, inner)) = text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        let mut inner = parse_types(inner).into_iter();
        let mut next = || inner.next().unwrap_or(Type::Dyn);
        return match name {
            "list" => Type::list(next()),
            "map" => Type::map(next(), next()),
            _ => Type::optional(next()),
        };
    }
    match text {
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "timestamp" => Type::Timestamp,
        "duration" => Type::Duration,
        "null" => Type::Null,
        "type" => Type::Type,
        "A" => Type::Param(0),
        "B" => Type::Param(1),
        "url" => Type::Opaque("kubernetes.URL"),
        "ip" => Type::Opaque("net.IP"),
        "cidr" => Type::Opaque("net.CIDR"),
        "quantity" => Type::Opaque("kubernetes.Quantity"),
        "semver" => Type::Opaque("kubernetes.Semver"),
        "format" => Type::Opaque("kubernetes.NamedFormat"),
        "authorizer" => Type::Opaque("kubernetes.authorization.Authorizer"),
        "path" => Type::Opaque("kubernetes.authorization.PathCheck"),
        "group" => Type::Opaque("kubernetes.authorization.GroupCheck"),
        "resource" => Type::Opaque("kubernetes.authorization.ResourceCheck"),
        "decision" => Type::Opaque("kubernetes.authorization.Decision"),
        _ => Type::Dyn,
    }
}

/// The error for arguments that do not match the signature.
pub(super) fn no_such_overload<'a>() -> EvalResult<'a> {
    Err(EvalError::no_such_overload())
}

pub(super) fn charge_read(context: &mut CallContext<'_>, text: &str) -> Result<(), EvalError> {
    context.budget.charge_tenths(text.len() as u64)
}
