//! Optional values.

use super::overload::{CallContext, Overload, global, member, no_such_overload};
use crate::error::EvalError;
use crate::value::{EvalResult, Value};

pub(super) fn table() -> Vec<Overload> {
    vec![
        global("optional.of", "A", "optional(A)", |args, _| Ok(Value::some(args[0].clone()))),
        global("optional.none", "", "optional(A)", |_, _| Ok(Value::Optional(None))),
        global("optional.ofNonZeroValue", "A", "optional(A)", |args, _| {
            Ok(Value::optional((!is_zero(&args[0])).then(|| args[0].clone())))
        }),
        member("hasValue", "optional(A)", "bool", |args, _| match args {
            [Value::Optional(value)] => Ok(Value::Bool(value.is_some())),
            _ => no_such_overload(),
        }),
        member("value", "optional(A)", "A", |args, _| match args {
            [Value::Optional(Some(value))] => Ok((**value).clone()),
            _ => Err(EvalError::failed("optional.none() dereference")),
        }),
        member("or", "optional(A), optional(A)", "optional(A)", |args, _| match args {
            [Value::Optional(None), other] => Ok(other.clone()),
            [found, _] => Ok(found.clone()),
            _ => no_such_overload(),
        }),
        member("orValue", "optional(A), A", "A", |args, _| match args {
            [Value::Optional(Some(value)), _] => Ok((**value).clone()),
            [_, other] => Ok(other.clone()),
            _ => no_such_overload(),
        }),
        member("first", "list(A)", "optional(A)", |args, _| match args {
            [Value::List(list)] => Ok(Value::optional(list.get(0))),
            _ => no_such_overload(),
        }),
        member("last", "list(A)", "optional(A)", |args, _| match args {
            [Value::List(list)] => Ok(Value::optional(list.get(list.len().saturating_sub(1)))),
            _ => no_such_overload(),
        }),
        global("optional.unwrap", "list(optional(A))", "list(A)", unwrap),
        member("unwrapOpt", "list(optional(A))", "list(A)", unwrap),
    ]
}

/// The values of those optionals that have one.
fn unwrap<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::List(list)] = args else {
        return no_such_overload();
    };
    context.budget.charge(list.len() as u64)?;
    let mut values = Vec::new();
    for element in list.iter() {
        let Value::Optional(value) = element else {
            return no_such_overload();
        };
        values.extend(value.as_deref().cloned());
    }
    Ok(Value::list(values))
}

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Optional(None) => true,
        Value::Bool(value) => !value,
        Value::Int(value) => *value == 0,
        Value::Uint(value) => *value == 0,
        Value::Double(value) => *value == 0.0,
        Value::String(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        Value::List(list) => list.is_empty(),
        Value::Map(map) => map.is_empty(),
        Value::Duration(span) => span.is_zero(),
        _ => false,
    }
}
