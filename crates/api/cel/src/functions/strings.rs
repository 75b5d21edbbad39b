//! The string functions of CEL's standard library.

use super::overload::{CallContext, Overload, charge_read, global, member, no_such_overload};
use crate::value::{EvalResult, Value};

pub(super) fn table() -> Vec<Overload> {
    vec![
        member("contains", "string, string", "bool", |args, context| {
            test_strings(args, context, |text, part| text.contains(part))
        }),
        member("startsWith", "string, string", "bool", |args, context| {
            test_strings(args, context, |text, part| text.starts_with(part))
        }),
        member("endsWith", "string, string", "bool", |args, context| {
            test_strings(args, context, |text, part| text.ends_with(part))
        }),
        member("matches", "string, string", "bool", matches),
        global("matches", "string, string", "bool", matches),
    ]
}

fn test_strings<'a>(
    args: &[Value<'a>],
    context: &mut CallContext<'_>,
    predicate: fn(&str, &str) -> bool,
) -> EvalResult<'a> {
    match args {
        [Value::String(text), Value::String(part)] => {
            charge_read(context, text)?;
            Ok(Value::Bool(predicate(text, part)))
        }
        _ => no_such_overload(),
    }
}

fn matches<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::String(text), Value::String(pattern)] => {
            let is_match =
                super::regex::with_regex(context, text, pattern, |pattern| pattern.is_match(text))?;
            Ok(Value::Bool(is_match))
        }
        _ => no_such_overload(),
    }
}
