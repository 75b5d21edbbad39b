//! Kubernetes' list library.

use std::cmp::Ordering;

use super::ORDERED_TYPES;
use super::operators::add;
use super::overload::{CallContext, Overload, member, no_such_overload};
use crate::error::EvalError;
use crate::value::{EvalResult, List, Value};

pub(super) fn table() -> Vec<Overload> {
    let mut table = vec![
        member("indexOf", "list(A), A", "int", |args, context| index_of(args, context, false)),
        member("lastIndexOf", "list(A), A", "int", |args, context| index_of(args, context, true)),
    ];
    for (ty, _) in &ORDERED_TYPES {
        let list = format!("list({ty})");
        table.push(member("isSorted", &list, "bool", is_sorted));
        table.push(member("min", &list, ty, |args, context| {
            extreme(args, context, "min", Ordering::Less)
        }));
        table.push(member("max", &list, ty, |args, context| {
            extreme(args, context, "max", Ordering::Greater)
        }));
    }
    for ty in ["int", "uint", "double", "duration"] {
        table.push(member("sum", &format!("list({ty})"), ty, sum));
    }
    table
}

fn charge_list<'v, 'a>(
    args: &'v [Value<'a>],
    context: &mut CallContext<'_>,
) -> Result<&'v List<'a>, EvalError> {
    match args.first() {
        Some(Value::List(list)) => {
            let weight: u64 = list.iter().map(|value| value.weight()).sum();
            context.budget.charge(list.len() as u64)?;
            context.budget.charge_tenths(weight)?;
            Ok(list)
        }
        _ => Err(EvalError::no_such_overload()),
    }
}

fn is_sorted<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let list = charge_list(args, context)?;
    let mut previous: Option<Value<'a>> = None;
    for value in list.iter() {
        if let Some(previous) = &previous {
            let order = previous.compare(&value).ok_or_else(EvalError::no_such_overload)?;
            if order == Ordering::Greater {
                return Ok(Value::Bool(false));
            }
        }
        previous = Some(value);
    }
    Ok(Value::Bool(true))
}

fn extreme<'a>(
    args: &[Value<'a>],
    context: &mut CallContext<'_>,
    name: &str,
    target: Ordering,
) -> EvalResult<'a> {
    let list = charge_list(args, context)?;
    let mut best: Option<Value<'a>> = None;
    for value in list.iter() {
        let is_better = match &best {
            None => true,
            Some(best) => value.compare(best).ok_or_else(EvalError::no_such_overload)? == target,
        };
        if is_better {
            best = Some(value);
        }
    }
    best.ok_or_else(|| EvalError::failed(format!("{name} called on empty list")))
}

/// The sum of an empty list is the integer 0, because its element type is unknown.
fn sum<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let list = charge_list(args, context)?;
    let mut total: Option<Value<'a>> = None;
    for value in list.iter() {
        total = Some(match total {
            None => value,
            Some(total) => add(&[total, value], context)?,
        });
    }
    Ok(total.unwrap_or(Value::Int(0)))
}

fn index_of<'a>(
    args: &[Value<'a>],
    context: &mut CallContext<'_>,
    from_end: bool,
) -> EvalResult<'a> {
    let [Value::List(list), target] = args else {
        return no_such_overload();
    };
    for i in 0..list.len() {
        let i = if from_end { list.len() - 1 - i } else { i };
        if let Some(value) = list.get(i)
            && value.equals(target, context.budget)?
        {
            return Ok(Value::Int(i as i64));
        }
    }
    Ok(Value::Int(-1))
}
