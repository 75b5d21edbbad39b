//! Regular expressions with RE2's syntax. Matching takes linear time, and the size of compiled
//! expressions is limited.

use ::regex::Regex;
use kontiki_apimachinery::pattern::compile;

use super::overload::{CallContext, Overload, member, no_such_overload};
use crate::error::EvalError;
use crate::value::{EvalResult, Value};

/// Largest pattern that is compiled during an evaluation.
const MAX_PROGRAM_BYTES: usize = 1024 * 1024;

/// A pattern that is compiled during an evaluation costs one unit for this many bytes of its
/// program, if it has more than `FREE_PROGRAM_BYTES`.
const PROGRAM_BYTES_PER_UNIT: usize = 64;
const FREE_PROGRAM_BYTES: usize = 16 * 1024;

pub(super) fn table() -> Vec<Overload> {
    vec![
        member("find", "string, string", "string", find),
        member("findAll", "string, string", "list(string)", find_all),
        member("findAll", "string, string, int", "list(string)", find_all),
    ]
}

/// Runs `work` with the compiled pattern, and charges upstream's cost: the length of the text times
/// that of the pattern.
pub(super) fn with_regex<T>(
    context: &mut CallContext<'_>,
    text: &str,
    pattern: &str,
    work: impl FnOnce(&Regex) -> T,
) -> Result<T, EvalError> {
    let text_units = (text.len() as u64 + 1).div_ceil(10);
    let pattern_units = (pattern.len() as u64).div_ceil(4);
    context.budget.charge(text_units.saturating_mul(pattern_units))?;
    if let Some(pattern) = context.pattern {
        return Ok(work(pattern));
    }
    // Compiling a pattern is much more expensive than reading it.
    context.budget.charge(pattern.len() as u64 * 10)?;
    let (compiled, n_bytes) = compile(pattern, MAX_PROGRAM_BYTES);
    let units = n_bytes.saturating_sub(FREE_PROGRAM_BYTES) / PROGRAM_BYTES_PER_UNIT;
    context.budget.charge(units as u64)?;
    let compiled = compiled.map_err(|error| EvalError::failed(error.to_string()))?;
    Ok(work(&compiled))
}

fn find<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::String(text), Value::String(pattern)] = args else {
        return no_such_overload();
    };
    let found = with_regex(context, text, pattern, |pattern| {
        pattern.find(text).map_or_else(String::new, |found| found.as_str().to_owned())
    })?;
    Ok(Value::string(found))
}

fn find_all<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let (text, pattern, limit) = match args {
        [Value::String(text), Value::String(pattern)] => (text, pattern, -1),
        [Value::String(text), Value::String(pattern), Value::Int(limit)] => (text, pattern, *limit),
        _ => return no_such_overload(),
    };
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    context.budget.charge(text.len() as u64 / 8)?;
    let found: Vec<Value<'a>> = with_regex(context, text, pattern, |pattern| {
        pattern
            .find_iter(text)
            .take(limit)
            .map(|found| Value::string(found.as_str().to_owned()))
            .collect()
    })?;
    Ok(Value::list(found))
}
