//! cel-go's set library, over lists.

use super::overload::{CallContext, Overload, global, no_such_overload};
use crate::error::EvalError;
use crate::value::{List, Value};

pub(super) fn table() -> Vec<Overload> {
    vec![
        global("sets.contains", "list(A), list(A)", "bool", |args, context| {
            let (a, b) = two_lists(args)?;
            Ok(Value::Bool(contains_all(a, b, context)?))
        }),
        global("sets.equivalent", "list(A), list(A)", "bool", |args, context| {
            let (a, b) = two_lists(args)?;
            Ok(Value::Bool(contains_all(a, b, context)? && contains_all(b, a, context)?))
        }),
        global("sets.intersects", "list(A), list(A)", "bool", |args, context| {
            let [Value::List(a), Value::List(b)] = args else {
                return no_such_overload();
            };
            for value in b.iter() {
                if a.contains(&value, context.budget)? {
                    return Ok(Value::Bool(true));
                }
            }
            Ok(Value::Bool(false))
        }),
    ]
}

fn two_lists<'v, 'a>(args: &'v [Value<'a>]) -> Result<(&'v List<'a>, &'v List<'a>), EvalError> {
    match args {
        [Value::List(a), Value::List(b)] => Ok((a, b)),
        _ => Err(EvalError::no_such_overload()),
    }
}

fn contains_all(
    a: &List<'_>,
    b: &List<'_>,
    context: &mut CallContext<'_>,
) -> Result<bool, EvalError> {
    for value in b.iter() {
        if !a.contains(&value, context.budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}
