//! Equality and order. Numbers of different types are compared by value, everything else only with
//! its own type. Every compared element is charged.

use std::cmp::Ordering;

use kontiki_apimachinery::json::Fields;

use super::{List, Map, Value};
use crate::Budget;
use crate::error::EvalError;
use crate::types::{ListSemantics, ObjectType, Type, escape_property};

type Equal = Result<bool, EvalError>;

impl Value<'_> {
    /// CEL's `==`. Values of different types are unequal, except for numbers.
    pub fn equals(&self, other: &Value<'_>, budget: &mut Budget) -> Equal {
        budget.charge_tenths(1)?;
        Ok(match (self, other) {
            (Value::Null, Value::Null) => true,
            (Value::Bool(a), Value::Bool(b)) => a == b,
            (Value::String(a), Value::String(b)) => {
                budget.charge_tenths(a.len().min(b.len()) as u64)?;
                a.as_str() == b.as_str()
            }
            (Value::Bytes(a), Value::Bytes(b)) => {
                budget.charge_tenths(a.len().min(b.len()) as u64)?;
                a == b
            }
            (Value::Timestamp(a), Value::Timestamp(b)) => a == b,
            (Value::Duration(a), Value::Duration(b)) => a == b,
            (Value::List(a), Value::List(b)) => return lists_equal(a, b, budget),
            (Value::Map(a), Value::Map(b)) => return maps_equal(a, b, budget),
            (Value::Optional(a), Value::Optional(b)) => match (a, b) {
                (Some(a), Some(b)) => return a.equals(b, budget),
                (None, None) => true,
                _ => false,
            },
            (Value::Type(a), Value::Type(b)) => a == b,
            (Value::Url(a), Value::Url(b)) => a == b,
            (Value::Ip(a), Value::Ip(b)) => a == b,
            (Value::Cidr(a), Value::Cidr(b)) => a == b,
            (Value::Quantity(a), Value::Quantity(b)) => a.saturating_sub(*b).sign() == 0,
            (Value::Semver(a), Value::Semver(b)) => a == b,
            (Value::Format(a), Value::Format(b)) => a.name == b.name,
            (a, b) => a.compare_numbers(b) == Some(Ordering::Equal),
        })
    }

    /// Compares two values. Returns `None` if they are not comparable.
    pub fn compare(&self, other: &Value<'_>) -> Option<Ordering> {
        match (self, other) {
            (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
            (Value::String(a), Value::String(b)) => Some(a.as_str().cmp(b.as_str())),
            (Value::Bytes(a), Value::Bytes(b)) => Some(a.cmp(b)),
            (Value::Timestamp(a), Value::Timestamp(b)) => Some(a.cmp(b)),
            (Value::Duration(a), Value::Duration(b)) => Some(a.cmp(b)),
            (a, b) => a.compare_numbers(b),
        }
    }

    fn compare_numbers(&self, other: &Value<'_>) -> Option<Ordering> {
        let whole = |value: &Value<'_>| match value {
            Value::Int(value) => Some(i128::from(*value)),
            Value::Uint(value) => Some(i128::from(*value)),
            _ => None,
        };
        match (self, other) {
            (Value::Double(a), Value::Double(b)) => a.partial_cmp(b),
            (Value::Double(a), b) => double_order(*a, whole(b)?),
            (a, Value::Double(b)) => double_order(*b, whole(a)?).map(Ordering::reverse),
            (a, b) => Some(whole(a)?.cmp(&whole(b)?)),
        }
    }
}

/// Compares exactly, even if the integer is not representable as a double.
fn double_order(double: f64, number: i128) -> Option<Ordering> {
    if double.is_nan() {
        return None;
    }
    // Outside the range of 64-bit integers, the sign decides.
    if double.abs() >= 2f64.powi(65) {
        return Some(if double > 0.0 { Ordering::Greater } else { Ordering::Less });
    }
    let whole = double.trunc();
    let order = (whole as i128).cmp(&number);
    let fraction = (double - whole).partial_cmp(&0.0);
    Some(order.then(fraction.unwrap_or(Ordering::Equal)))
}

fn lists_equal(a: &List<'_>, b: &List<'_>, budget: &mut Budget) -> Equal {
    if a.len() != b.len() {
        return Ok(false);
    }
    // As upstream, only the left list decides whether order matters.
    let semantics = a.schema().map(|ty| &ty.semantics);
    match semantics {
        None | Some(ListSemantics::Atomic) => {
            for (a, b) in a.iter().zip(b.iter()) {
                if !a.equals(&b, budget)? {
                    return Ok(false);
                }
            }
        }
        Some(ListSemantics::Set | ListSemantics::Map(_)) => {
            for a in a.iter() {
                if !b.contains(&a, budget)? {
                    return Ok(false);
                }
            }
        }
    }
    Ok(true)
}

impl List<'_> {
    pub fn contains(&self, value: &Value<'_>, budget: &mut Budget) -> Equal {
        for element in self.iter() {
            if element.equals(value, budget)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn maps_equal(a: &Map<'_>, b: &Map<'_>, budget: &mut Budget) -> Equal {
    match (a, b) {
        (Map::Object(a, ty), Map::Object(b, _)) => return objects_equal(a, b, ty, budget),
        (Map::Struct(a, _), Map::Struct(b, _)) if a != b => return Ok(false),
        _ => {}
    }
    if a.len() != b.len() {
        return Ok(false);
    }
    budget.charge_tenths(a.len() as u64)?;
    for (key, value) in a.entries() {
        match b.get(&key, budget)? {
            Some(other) if value.equals(&other, budget)? => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Also compares the fields that an expression cannot select, such as preserved unknown ones.
/// Otherwise `self == oldSelf` would let them change.
fn objects_equal(a: &Fields, b: &Fields, ty: &ObjectType, budget: &mut Budget) -> Equal {
    if a.len() != b.len() {
        return Ok(false);
    }
    for (name, a) in a {
        budget.charge_tenths(1 + name.len() as u64 / 8)?;
        let Some(b) = b.get(name) else {
            return Ok(false);
        };
        let field = escape_property(name).and_then(|name| ty.fields.get(&name));
        let ty = field.map_or(&Type::Dyn, |field| &field.value);
        if !Value::from_typed_json(a, ty).equals(&Value::from_typed_json(b, ty), budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}
