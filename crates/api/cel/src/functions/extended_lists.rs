//! cel-go's list library, version 3. Its macro `sortBy` is in the evaluator.

use std::cmp::Ordering;

use super::ORDERED_TYPES;
use super::overload::{CallContext, Overload, global, member, no_such_overload};
use crate::budget::Budget;
use crate::error::EvalError;
use crate::value::{EvalResult, List, Value};

pub(super) fn table() -> Vec<Overload> {
    let mut table = vec![
        member("slice", "list(A), int, int", "list(A)", slice),
        member("flatten", "list(list(A))", "list(A)", flatten),
        member("flatten", "list(dyn), int", "list(dyn)", flatten),
        member("reverse", "list(A)", "list(A)", reverse),
        member("distinct", "list(A)", "list(A)", distinct),
        global("lists.range", "int", "list(int)", range),
    ];
    for (ty, _) in &ORDERED_TYPES {
        let list = format!("list({ty})");
        table.push(member("sort", &list, &list, sort));
    }
    table
}

fn slice<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = args else {
        return no_such_overload();
    };
    let reason = match (usize::try_from(*start), usize::try_from(*end)) {
        (Ok(start), Ok(end)) if start > end => {
            "start index must be less than or equal to end index".to_owned()
        }
        (Ok(_), Ok(end)) if end > list.len() => format!("list is length {}", list.len()),
        (Ok(start), Ok(end)) => {
            context.budget.charge((end - start) as u64)?;
            let elements = (start..end).filter_map(|i| list.get(i));
            return Ok(Value::list(elements.collect()));
        }
        _ => "negative indexes not supported".to_owned(),
    };
    Err(EvalError::failed(format!("cannot slice({start}, {end}), {reason}")))
}

fn flatten<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let (list, depth) = match args {
        [Value::List(list)] => (list, 1),
        [Value::List(list), Value::Int(depth)] => (list, *depth),
        _ => return no_such_overload(),
    };
    if depth < 0 {
        return Err(EvalError::failed("level must be non-negative"));
    }
    let mut flat = Vec::new();
    flatten_into(&mut flat, list, depth, context.budget)?;
    Ok(Value::list(flat))
}

/// The recursion is bounded by the nesting depth of values.
fn flatten_into<'a>(
    flat: &mut Vec<Value<'a>>,
    list: &List<'a>,
    depth: i64,
    budget: &mut Budget,
) -> Result<(), EvalError> {
    budget.charge(list.len() as u64)?;
    for element in list.iter() {
        match element {
            Value::List(inner) if depth > 0 => flatten_into(flat, &inner, depth - 1, budget)?,
            element => flat.push(element),
        }
    }
    Ok(())
}

fn reverse<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::List(list)] = args else {
        return no_such_overload();
    };
    context.budget.charge(list.len() as u64)?;
    let elements = (0..list.len()).rev().filter_map(|i| list.get(i));
    Ok(Value::list(elements.collect()))
}

fn distinct<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::List(list)] = args else {
        return no_such_overload();
    };
    context.budget.charge(list.len() as u64)?;
    let mut unique: Vec<Value<'a>> = Vec::new();
    'elements: for element in list.iter() {
        for earlier in &unique {
            if earlier.equals(&element, context.budget)? {
                continue 'elements;
            }
        }
        unique.push(element);
    }
    Ok(Value::list(unique))
}

fn range<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::Int(end)] = args else {
        return no_such_overload();
    };
    context.budget.charge(u64::try_from(*end).unwrap_or(0))?;
    Ok(Value::list((0..*end).map(Value::Int).collect()))
}

fn sort<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::List(list)] = args else {
        return no_such_overload();
    };
    let keyed = list.iter().map(|element| (element.clone(), element));
    sorted_by_keys(keyed.collect(), context.budget)
}

/// Sorts (key, element) pairs by their keys, and returns the list of the elements.
pub(crate) fn sorted_by_keys<'a>(
    mut keyed: Vec<(Value<'a>, Value<'a>)>,
    budget: &mut Budget,
) -> EvalResult<'a> {
    let rounds = u64::from(keyed.len().max(2).ilog2());
    let weight: u64 = keyed.iter().map(|(key, _)| 10 + key.weight()).sum();
    budget.charge_tenths(weight.saturating_mul(rounds))?;
    for (key, _) in &keyed {
        if key.compare(key).is_none() {
            return Err(EvalError::failed("list elements must be comparable"));
        }
        if key.type_name() != keyed[0].0.type_name() {
            return Err(EvalError::failed("list elements must have the same type"));
        }
    }
    keyed.sort_by(|(a, _), (b, _)| a.compare(b).unwrap_or(Ordering::Equal));
    let elements = keyed.into_iter().map(|(_, element)| element);
    Ok(Value::list(elements.collect()))
}
