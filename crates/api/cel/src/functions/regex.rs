//! Regular expressions with RE2's syntax. Matching takes linear time, and the size of compiled expressions is limited.

use ::regex::Regex;

use super::{Overload, Scope, member, unfit};
use crate::error::EvalError;
use crate::eval::Evaluated;
use crate::value::Value;

/// A compiled pattern's largest size.
const MAX_PROGRAM_BYTES: usize = 1024 * 1024;

/// A pattern that is compiled during an evaluation costs one unit for this many bytes of its program, if it has more than
/// `FREE_PROGRAM_BYTES`.
const PROGRAM_BYTES_PER_UNIT: usize = 64;
const FREE_PROGRAM_BYTES: usize = 16 * 1024;

pub(super) fn table() -> Vec<Overload> {
    vec![
        member("find", "string, string", "string", find),
        member("findAll", "string, string", "list(string)", find_all),
        member("findAll", "string, string, int", "list(string)", find_all),
    ]
}

/// Compiles a pattern.
pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
    compile_measured(pattern).0
}

fn compile_measured(pattern: &str) -> (Result<Regex, String>, usize) {
    let (compiled, n_bytes) = kontiki_apimachinery::pattern::compile(pattern, MAX_PROGRAM_BYTES);
    let compiled = compiled.map_err(|why| format!("error parsing regexp: {why}: `{pattern}`"));
    (compiled, n_bytes)
}

/// Works with a pattern on a text, at upstream's price: the one's length times the other's.
pub(super) fn with<T>(
    scope: &mut Scope<'_>,
    text: &str,
    pattern: &str,
    work: impl FnOnce(&Regex) -> T,
) -> Result<T, EvalError> {
    let text_units = (text.len() as u64 + 1).div_ceil(10);
    let pattern_units = (pattern.len() as u64).div_ceil(4);
    scope
        .budget
        .charge(text_units.saturating_mul(pattern_units))?;
    if let Some(pattern) = scope.pattern {
        return Ok(work(pattern));
    }
    // Compiling takes far longer than reading.
    scope.budget.charge(pattern.len() as u64 * 10)?;
    let (compiled, n_bytes) = compile_measured(pattern);
    let units = n_bytes.saturating_sub(FREE_PROGRAM_BYTES) / PROGRAM_BYTES_PER_UNIT;
    scope.budget.charge(units as u64)?;
    Ok(work(&compiled.map_err(EvalError::Failed)?))
}

fn find<'a>(args: &[Value<'a>], scope: &mut Scope<'_>) -> Evaluated<'a> {
    let [Value::String(text), Value::String(pattern)] = args else {
        return unfit();
    };
    let found = with(scope, text, pattern, |pattern| {
        let found = pattern.find(text);
        found.map_or_else(String::new, |found| found.as_str().to_owned())
    })?;
    Ok(Value::text(found))
}

fn find_all<'a>(args: &[Value<'a>], scope: &mut Scope<'_>) -> Evaluated<'a> {
    let (text, pattern, limit) = match args {
        [Value::String(text), Value::String(pattern)] => (text, pattern, -1),
        [
            Value::String(text),
            Value::String(pattern),
            Value::Int(limit),
        ] => (text, pattern, *limit),
        _ => return unfit(),
    };
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    scope.budget.charge(text.len() as u64 / 8)?;
    let found: Vec<Value<'a>> = with(scope, text, pattern, |pattern| {
        let found = pattern.find_iter(text).take(limit);
        found
            .map(|found| Value::text(found.as_str().to_owned()))
            .collect()
    })?;
    Ok(Value::list(found))
}
