//! Arithmetic, comparisons, `in`, `size`.

use std::cmp::Ordering;

use super::overload::{CallContext, Overload, charge_read, global, member, no_such_overload};
use crate::error::EvalError;
use crate::types::ListSemantics;
use crate::value::{EvalResult, List, Value};

pub(super) fn table() -> Vec<Overload> {
    let mut table = vec![
        global("_==_", "A, A", "bool", |args, context| {
            Ok(Value::Bool(args[0].equals(&args[1], context.budget)?))
        }),
        global("_!=_", "A, A", "bool", |args, context| {
            Ok(Value::Bool(!args[0].equals(&args[1], context.budget)?))
        }),
        global("!_", "bool", "bool", |args, _| match args {
            [Value::Bool(value)] => Ok(Value::Bool(!value)),
            _ => no_such_overload(),
        }),
        global("-_", "int", "int", |args, _| match args {
            [Value::Int(value)] => value.checked_neg().map(Value::Int).ok_or_else(overflow),
            _ => no_such_overload(),
        }),
        global("-_", "double", "double", |args, _| match args {
            [Value::Double(value)] => Ok(Value::Double(-value)),
            _ => no_such_overload(),
        }),
        global("@in", "A, list(A)", "bool", is_in),
        global("@in", "A, map(A, B)", "bool", is_in),
        global("_+_", "timestamp, duration", "timestamp", add),
        global("_+_", "duration, timestamp", "timestamp", add),
        global("_-_", "timestamp, timestamp", "duration", subtract),
        global("_-_", "timestamp, duration", "timestamp", subtract),
        global("_-_", "duration, duration", "duration", subtract),
        global("_%_", "int, int", "int", modulo),
        global("_%_", "uint, uint", "uint", modulo),
    ];
    for ty in ["int", "uint", "double"] {
        let pair = format!("{ty}, {ty}");
        table.push(global("_-_", &pair, ty, subtract));
        table.push(global("_*_", &pair, ty, multiply));
        table.push(global("_/_", &pair, ty, divide));
    }
    for ty in ["int", "uint", "double", "string", "bytes", "duration", "list(A)"] {
        table.push(global("_+_", &format!("{ty}, {ty}"), ty, add));
    }
    comparisons(&mut table);
    for ty in ["string", "bytes", "list(A)", "map(A, B)"] {
        table.push(global("size", ty, "int", size));
        table.push(member("size", ty, "int", size));
    }
    table
}

fn comparisons(table: &mut Vec<Overload>) {
    let numbers = ["int", "uint", "double"];
    let mut pairs: Vec<String> = ["bool", "string", "bytes", "timestamp", "duration"]
        .iter()
        .map(|ty| format!("{ty}, {ty}"))
        .collect();
    for a in numbers {
        pairs.extend(numbers.iter().map(|b| format!("{a}, {b}")));
    }
    for pair in pairs {
        table.push(global("_<_", &pair, "bool", |args, context| {
            compare(args, context, |order| order == Ordering::Less)
        }));
        table.push(global("_<=_", &pair, "bool", |args, context| {
            compare(args, context, |order| order != Ordering::Greater)
        }));
        table.push(global("_>_", &pair, "bool", |args, context| {
            compare(args, context, |order| order == Ordering::Greater)
        }));
        table.push(global("_>=_", &pair, "bool", |args, context| {
            compare(args, context, |order| order != Ordering::Less)
        }));
    }
}

fn compare<'a>(
    args: &[Value<'a>],
    context: &mut CallContext<'_>,
    predicate: fn(Ordering) -> bool,
) -> EvalResult<'a> {
    let [a, b] = args else {
        return no_such_overload();
    };
    context.budget.charge_tenths(a.weight().min(b.weight()))?;
    // Every comparison with NaN is false.
    Ok(Value::Bool(a.compare(b).is_some_and(predicate)))
}

fn is_in<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [value, Value::List(list)] => Ok(Value::Bool(list.contains(value, context.budget)?)),
        [key, Value::Map(map)] => Ok(Value::Bool(map.get(key, context.budget)?.is_some())),
        _ => no_such_overload(),
    }
}

fn size<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let n = match args {
        [Value::String(text)] => {
            charge_read(context, text)?;
            text.chars().count()
        }
        [Value::Bytes(bytes)] => bytes.len(),
        [Value::List(list)] => list.len(),
        [Value::Map(map)] => map.len(),
        _ => return no_such_overload(),
    };
    Ok(Value::Int(n as i64))
}

fn overflow() -> EvalError {
    EvalError::failed("integer overflow")
}

fn duration_overflow() -> EvalError {
    EvalError::failed("duration overflow")
}

pub(super) fn add<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [a, b] = args else {
        return no_such_overload();
    };
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => a.checked_add(*b).map(Value::Int).ok_or_else(overflow),
        (Value::Uint(a), Value::Uint(b)) => a.checked_add(*b).map(Value::Uint).ok_or_else(overflow),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a + b)),
        (Value::String(a), Value::String(b)) => {
            context.budget.charge_tenths((a.len() + b.len()) as u64)?;
            Ok(Value::string(format!("{}{}", a.as_str(), b.as_str())))
        }
        (Value::Bytes(a), Value::Bytes(b)) => {
            context.budget.charge_tenths((a.len() + b.len()) as u64)?;
            Ok(Value::Bytes([&**a, &**b].concat().into()))
        }
        (Value::List(a), Value::List(b)) => join_lists(a, b, context),
        (Value::Duration(a), Value::Duration(b)) => {
            a.checked_add(b).map(Value::Duration).ok_or_else(duration_overflow)
        }
        (Value::Timestamp(time), Value::Duration(duration))
        | (Value::Duration(duration), Value::Timestamp(time)) => time
            .checked_add_signed(*duration)
            .map(Value::Timestamp)
            .ok_or_else(|| EvalError::failed("timestamp overflow")),
        _ => no_such_overload(),
    }
}

/// Concatenates lists. A set only gains new elements; in a keyed list, a new element replaces the
/// one with the same key.
fn join_lists<'a>(a: &List<'a>, b: &List<'a>, context: &mut CallContext<'_>) -> EvalResult<'a> {
    context.budget.charge((a.len() + b.len()) as u64)?;
    let mut joined: Vec<Value<'a>> = a.iter().collect();
    match a.schema().map(|ty| &ty.semantics) {
        None | Some(ListSemantics::Atomic) => joined.extend(b.iter()),
        Some(ListSemantics::Set) => {
            for value in b.iter() {
                let mut is_new = true;
                for existing in &joined {
                    if existing.equals(&value, context.budget)? {
                        is_new = false;
                        break;
                    }
                }
                if is_new {
                    joined.push(value);
                }
            }
        }
        Some(ListSemantics::Map(keys)) => {
            for value in b.iter() {
                let mut index = None;
                for (i, existing) in joined.iter().enumerate() {
                    if same_keys(keys, existing, &value, context)? {
                        index = Some(i);
                        break;
                    }
                }
                match index {
                    Some(i) => joined[i] = value,
                    None => joined.push(value),
                }
            }
        }
    }
    Ok(Value::typed_list(joined, a.schema()))
}

fn same_keys(
    keys: &[String],
    a: &Value<'_>,
    b: &Value<'_>,
    context: &mut CallContext<'_>,
) -> Result<bool, EvalError> {
    let (Value::Map(a), Value::Map(b)) = (a, b) else {
        return Ok(false);
    };
    for key in keys {
        let key = Value::string(key.as_str());
        let a = a.get(&key, context.budget)?;
        let b = b.get(&key, context.budget)?;
        let same = match (a, b) {
            (Some(a), Some(b)) => a.equals(&b, context.budget)?,
            (None, None) => true,
            _ => false,
        };
        if !same {
            return Ok(false);
        }
    }
    Ok(true)
}

fn subtract<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Int(a), Value::Int(b)] => a.checked_sub(*b).map(Value::Int).ok_or_else(overflow),
        [Value::Uint(a), Value::Uint(b)] => a.checked_sub(*b).map(Value::Uint).ok_or_else(overflow),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a - b)),
        [Value::Duration(a), Value::Duration(b)] => {
            a.checked_sub(b).map(Value::Duration).ok_or_else(duration_overflow)
        }
        [Value::Timestamp(a), Value::Timestamp(b)] => Ok(Value::Duration(*a - *b)),
        [Value::Timestamp(time), Value::Duration(duration)] => time
            .checked_sub_signed(*duration)
            .map(Value::Timestamp)
            .ok_or_else(|| EvalError::failed("timestamp overflow")),
        _ => no_such_overload(),
    }
}

fn multiply<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Int(a), Value::Int(b)] => a.checked_mul(*b).map(Value::Int).ok_or_else(overflow),
        [Value::Uint(a), Value::Uint(b)] => a.checked_mul(*b).map(Value::Uint).ok_or_else(overflow),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a * b)),
        _ => no_such_overload(),
    }
}

fn divide<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(EvalError::failed("division by zero"))
        }
        [Value::Int(a), Value::Int(b)] => a.checked_div(*b).map(Value::Int).ok_or_else(overflow),
        [Value::Uint(a), Value::Uint(b)] => Ok(Value::Uint(a / b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a / b)),
        _ => no_such_overload(),
    }
}

fn modulo<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => {
            Err(EvalError::failed("modulus by zero"))
        }
        [Value::Int(a), Value::Int(b)] => a.checked_rem(*b).map(Value::Int).ok_or_else(overflow),
        [Value::Uint(a), Value::Uint(b)] => Ok(Value::Uint(a % b)),
        _ => no_such_overload(),
    }
}
