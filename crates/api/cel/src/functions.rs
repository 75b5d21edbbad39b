//! The function table, which the checker and the evaluator share. Each library lists its overloads
//! in a file of its own.

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(super) use self::extended_lists::sorted_by_keys;
pub(super) use self::format::check_template;
use self::overload::CallContext;
pub(super) use self::overload::Overload;
use super::ast::Call;
use super::budget::Budget;
use super::error::EvalError;
use super::types::Type;
use super::value::{EvalResult, Value};

mod authz;
mod conversions;
mod extended_lists;
mod extended_strings;
mod format;
mod lists;
mod named_formats;
mod net;
mod operators;
mod optional;
mod overload;
mod quantity;
mod regex;
mod semver;
mod sets;
mod strings;
mod time;
mod url;

/// The types whose values can be sorted, with their names in signatures.
pub(super) static ORDERED_TYPES: [(&str, Type); 8] = [
    ("int", Type::Int),
    ("uint", Type::Uint),
    ("double", Type::Double),
    ("bool", Type::Bool),
    ("duration", Type::Duration),
    ("timestamp", Type::Timestamp),
    ("string", Type::String),
    ("bytes", Type::Bytes),
];

static TABLE: LazyLock<BTreeMap<&'static str, Vec<Overload>>> = LazyLock::new(|| {
    let libraries = [
        operators::table(),
        conversions::table(),
        strings::table(),
        extended_strings::table(),
        lists::table(),
        extended_lists::table(),
        regex::table(),
        url::table(),
        net::table(),
        quantity::table(),
        named_formats::table(),
        semver::table(),
        sets::table(),
        optional::table(),
        time::table(),
        authz::table(),
    ];
    let mut table: BTreeMap<&'static str, Vec<Overload>> = BTreeMap::new();
    for overload in libraries.into_iter().flatten() {
        table.entry(overload.name).or_default().push(overload);
    }
    table
});

pub(super) fn overloads(name: &str) -> &'static [Overload] {
    TABLE.get(name).map_or(&[], Vec::as_slice)
}

/// Calls the overload that matches the runtime types of the arguments.
pub(super) fn run<'a>(call: &Call, arguments: &[Value<'a>], budget: &mut Budget) -> EvalResult<'a> {
    let is_member = call.target.is_some();
    let fits = |overload: &&Overload| {
        overload.is_member == is_member
            && overload.parameters.len() == arguments.len()
            && arguments
                .iter()
                .zip(&overload.parameters)
                .all(|(value, expected)| value.matches_type(expected))
    };
    let Some(overload) = overloads(&call.function).iter().find(fits) else {
        return Err(EvalError::no_such_overload());
    };
    let mut context = CallContext { budget, pattern: call.pattern.as_deref() };
    (overload.run)(arguments, &mut context)
}
