//! Kubernetes' quantity library.

use std::cmp::Ordering;

use kontiki_apimachinery::quantity::{Format, Quantity};

use super::overload::{Overload, global, member, no_such_overload};
use crate::error::EvalError;
use crate::value::{EvalResult, Value};

pub(super) fn table() -> Vec<Overload> {
    let mut table = vec![
        global("quantity", "string", "quantity", |args, _| match args {
            [Value::String(text)] => text
                .parse::<Quantity>()
                .map(Value::Quantity)
                .map_err(|error| EvalError::failed(error.to_string())),
            _ => no_such_overload(),
        }),
        global("isQuantity", "string", "bool", |args, _| match args {
            [Value::String(text)] => Ok(Value::Bool(text.parse::<Quantity>().is_ok())),
            _ => no_such_overload(),
        }),
        global("sign", "quantity", "int", |args, _| sign(args)),
        member("sign", "quantity", "int", |args, _| sign(args)).legacy(),
        member("isInteger", "quantity", "bool", |args, _| match args {
            [Value::Quantity(value)] => Ok(Value::Bool(integer(*value).is_some())),
            _ => no_such_overload(),
        }),
        member("asInteger", "quantity", "int", |args, _| match args {
            [Value::Quantity(value)] => integer(*value)
                .map(Value::Int)
                .ok_or_else(|| EvalError::failed("cannot convert value to integer")),
            _ => no_such_overload(),
        }),
        member("asApproximateFloat", "quantity", "double", |args, _| match args {
            [Value::Quantity(value)] => Ok(Value::Double(value.to_f64())),
            _ => no_such_overload(),
        }),
        member("compareTo", "quantity, quantity", "int", |args, _| {
            let order = order(args)?;
            Ok(Value::Int(order as i64))
        }),
        member("isLessThan", "quantity, quantity", "bool", |args, _| {
            Ok(Value::Bool(order(args)? == Ordering::Less))
        }),
        member("isGreaterThan", "quantity, quantity", "bool", |args, _| {
            Ok(Value::Bool(order(args)? == Ordering::Greater))
        }),
    ];
    for ty in ["quantity", "int"] {
        let pair = format!("quantity, {ty}");
        table.push(member("add", &pair, "quantity", |args, _| {
            combine(args, Quantity::saturating_add)
        }));
        table.push(member("sub", &pair, "quantity", |args, _| {
            combine(args, Quantity::saturating_sub)
        }));
    }
    table
}

fn sign<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match args {
        [Value::Quantity(value)] => Ok(Value::Int(i64::from(value.sign()))),
        _ => no_such_overload(),
    }
}

fn integer(value: Quantity) -> Option<i64> {
    if !value.is_integer() {
        return None;
    }
    i64::try_from(value.value()).ok()
}

fn order(args: &[Value<'_>]) -> Result<Ordering, EvalError> {
    match args {
        [Value::Quantity(a), Value::Quantity(b)] => Ok(a.cmp(b)),
        _ => Err(EvalError::no_such_overload()),
    }
}

fn combine<'a>(
    args: &[Value<'a>],
    operation: fn(Quantity, Quantity) -> Quantity,
) -> EvalResult<'a> {
    match args {
        [Value::Quantity(a), Value::Quantity(b)] => Ok(Value::Quantity(operation(*a, *b))),
        [Value::Quantity(a), Value::Int(b)] => {
            Ok(Value::Quantity(operation(*a, Quantity::from_units(*b, Format::DecimalSi))))
        }
        _ => no_such_overload(),
    }
}
