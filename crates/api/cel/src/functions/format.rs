//! `'%s is %d'.format([a, b])`, as version 2 of cel-go's string library formats it.

use std::fmt::Write as _;

use kontiki_apimachinery::field_error::go_quote;

use super::conversions::{format_double, scientific};
use super::overload::{CallContext, charge_read, no_such_overload};
use crate::error::EvalError;
use crate::time::{format_duration, format_timestamp};
use crate::types::Type;
use crate::value::{EvalResult, Value};

/// Maximum number of digits after the decimal point.
const MAX_PRECISION: usize = 100;
/// Maximum nesting of formatted lists and maps.
const MAX_DEPTH: usize = 64;

pub(super) fn format<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::String(template), Value::List(list)] = args else {
        return no_such_overload();
    };
    charge_read(context, template)?;
    let mut text = String::new();
    let mut next = 0;
    let mut rest = template.as_str();
    while let Some(offset) = rest.find('%') {
        text.push_str(&rest[..offset]);
        rest = &rest[offset + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            text.push('%');
            rest = after;
            continue;
        }
        let (precision, verb, after) = clause(rest)?;
        let value = list
            .get(next)
            .ok_or_else(|| EvalError::failed(format!("index {next} out of range")))?;
        next += 1;
        let length = text.len();
        write_clause(&mut text, &value, verb, precision, context)?;
        context.budget.charge_tenths((text.len() - length) as u64)?;
        rest = after;
    }
    text.push_str(rest);
    Ok(Value::string(text))
}

fn clause(rest: &str) -> Result<(Option<usize>, char, &str), EvalError> {
    let unexpected = || EvalError::failed("unexpected end of string");
    let (precision, rest) = match rest.strip_prefix('.') {
        None => (None, rest),
        Some(digits) => {
            let end = digits.find(|c: char| !c.is_ascii_digit()).ok_or_else(unexpected)?;
            let precision: usize = digits[..end]
                .parse()
                .map_err(|_| EvalError::failed("error while converting precision to integer"))?;
            if precision > MAX_PRECISION {
                return Err(EvalError::failed(format!(
                    "precision must not be above {MAX_PRECISION}"
                )));
            }
            (Some(precision), &digits[end..])
        }
    };
    let verb = rest.chars().next().ok_or_else(unexpected)?;
    Ok((precision, verb, &rest[verb.len_utf8()..]))
}

fn write_clause(
    text: &mut String,
    value: &Value<'_>,
    verb: char,
    precision: Option<usize>,
    context: &mut CallContext<'_>,
) -> Result<(), EvalError> {
    let digits = precision.unwrap_or(6);
    let result = match (verb, value) {
        ('s', value) => return write_value(text, value, context, 0),
        ('d', Value::Int(value)) => write!(text, "{value}"),
        ('d', Value::Uint(value)) => write!(text, "{value}"),
        ('d', Value::Double(value)) if !value.is_finite() => {
            write!(text, "{}", format_double(*value))
        }
        ('f', Value::Double(value)) => {
            write!(text, "{}", group_thousands(&format!("{value:.digits$}")))
        }
        ('f', Value::Int(value)) => write!(text, "{:.digits$}", *value as f64),
        ('f', Value::Uint(value)) => write!(text, "{:.digits$}", *value as f64),
        ('e', Value::Double(value)) => {
            let (mantissa, exponent) = scientific(format!("{value:.digits$e}"));
            write!(text, "{mantissa}×10{}", superscript(exponent))
        }
        ('b', Value::Int(value)) if *value < 0 => write!(text, "-{:b}", value.unsigned_abs()),
        ('b', Value::Int(value)) => write!(text, "{value:b}"),
        ('b', Value::Uint(value)) => write!(text, "{value:b}"),
        ('b', Value::Bool(value)) => write!(text, "{}", u8::from(*value)),
        ('o', Value::Int(value)) if *value < 0 => write!(text, "-{:o}", value.unsigned_abs()),
        ('o', Value::Int(value)) => write!(text, "{value:o}"),
        ('o', Value::Uint(value)) => write!(text, "{value:o}"),
        ('x' | 'X', Value::Int(value)) if *value < 0 => {
            write!(text, "-{}", with_case(verb, format!("{:x}", value.unsigned_abs())))
        }
        ('x' | 'X', Value::Int(value)) => write!(text, "{}", with_case(verb, format!("{value:x}"))),
        ('x' | 'X', Value::Uint(value)) => {
            write!(text, "{}", with_case(verb, format!("{value:x}")))
        }
        ('x' | 'X', Value::String(value)) => {
            write!(text, "{}", with_case(verb, hex::encode(value.as_bytes())))
        }
        ('x' | 'X', Value::Bytes(value)) => write!(text, "{}", with_case(verb, hex::encode(value))),
        ('d' | 'f' | 'e' | 'b' | 'o' | 'x' | 'X', value) => {
            return Err(wrong_type(verb, value.type_name()));
        }
        _ => return Err(unrecognized(verb)),
    };
    result.map_err(|_| EvalError::failed("error during formatting"))
}

/// Puts commas between the thousands of a number.
fn group_thousands(number: &str) -> String {
    let n_signs = usize::from(number.starts_with('-'));
    let mut end = number.find('.').unwrap_or(number.len());
    let mut grouped = number.to_owned();
    while end > n_signs + 3 {
        end -= 3;
        grouped.insert(end, ',');
    }
    grouped
}

fn superscript(exponent: i32) -> String {
    let sign = if exponent < 0 { "⁻" } else { "" };
    let digits = format!("{:02}", exponent.unsigned_abs());
    let raised =
        digits.bytes().filter_map(|digit| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(usize::from(digit - b'0')));
    sign.chars().chain(raised).collect()
}

/// Checks a literal template against the types of a literal list of arguments.
pub(crate) fn check_template(template: &str, arguments: &[&Type]) -> Result<(), EvalError> {
    let mut rest = template;
    let mut n_clauses = 0;
    while let Some((_, after)) = rest.split_once('%') {
        if let Some(after) = after.strip_prefix('%') {
            rest = after;
            continue;
        }
        let verb;
        (_, verb, rest) = clause(after)?;
        let Some(ty) = arguments.get(n_clauses) else {
            return Err(EvalError::failed(format!("index {n_clauses} out of range")));
        };
        n_clauses += 1;
        let is_integer = matches!(ty, Type::Int | Type::Uint);
        let fits = match verb {
            's' => !matches!(
                ty,
                Type::Object(_) | Type::Struct(_) | Type::Opaque(_) | Type::Optional(_)
            ),
            'd' | 'o' => is_integer,
            'b' => is_integer || **ty == Type::Bool,
            'x' | 'X' => is_integer || matches!(ty, Type::String | Type::Bytes),
            'f' | 'e' => matches!(ty, Type::Double | Type::String),
            _ => return Err(unrecognized(verb)),
        };
        if !fits && !ty.is_dyn() {
            return Err(wrong_type(verb, &ty.to_string()));
        }
    }
    if n_clauses < arguments.len() {
        return Err(EvalError::failed(format!(
            "too many arguments supplied to string.format (expected {n_clauses}, got {})",
            arguments.len()
        )));
    }
    Ok(())
}

fn wrong_type(verb: char, ty: &str) -> EvalError {
    EvalError::failed(format!("error during formatting: clause '%{verb}' can't be used on {ty}"))
}

fn unrecognized(verb: char) -> EvalError {
    EvalError::failed(format!(
        "could not parse formatting clause: unrecognized formatting clause \"{verb}\""
    ))
}

fn with_case(verb: char, digits: String) -> String {
    if verb == 'X' { digits.to_uppercase() } else { digits }
}

/// Formats a value for `%s`. Values in lists and maps are written like literals, and entries are
/// sorted by key.
fn write_value(
    text: &mut String,
    value: &Value<'_>,
    context: &mut CallContext<'_>,
    depth: usize,
) -> Result<(), EvalError> {
    context.budget.charge_tenths(value.weight())?;
    if depth > MAX_DEPTH {
        return Err(EvalError::failed("error during formatting: the value is nested too deeply"));
    }
    let is_nested = depth > 0;
    match value {
        Value::Double(value) if is_nested && value.is_finite() => {
            text.push_str(&format!("{value:.6}"))
        }
        Value::String(value) if is_nested => text.push_str(&go_quote(value)),
        Value::Bytes(bytes) if is_nested => {
            text.push_str(&format!("b{}", go_quote(&String::from_utf8_lossy(bytes))));
        }
        Value::Timestamp(time) if is_nested => {
            text.push_str(&format!("timestamp(\"{}\")", format_timestamp(time)))
        }
        Value::Duration(span) if is_nested => {
            text.push_str(&format!("duration(\"{}\")", format_duration(*span)))
        }
        Value::Null => text.push_str("null"),
        Value::Bool(value) => text.push_str(if *value { "true" } else { "false" }),
        Value::Int(value) => text.push_str(&value.to_string()),
        Value::Uint(value) => text.push_str(&value.to_string()),
        Value::Double(value) => text.push_str(&format_double(*value)),
        Value::String(value) => text.push_str(value),
        Value::Bytes(bytes) => text.push_str(&String::from_utf8_lossy(bytes)),
        Value::Timestamp(offset) => text.push_str(&format_timestamp(offset)),
        Value::Duration(span) => text.push_str(&format_duration(*span)),
        Value::Type(name) => text.push_str(name),
        Value::List(list) => {
            text.push('[');
            for (i, value) in list.iter().enumerate() {
                if i > 0 {
                    text.push_str(", ");
                }
                write_value(text, &value, context, depth + 1)?;
            }
            text.push(']');
        }
        Value::Map(map) => {
            let mut parts = Vec::new();
            for (key, value) in map.entries() {
                let mut k = String::new();
                let mut v = String::new();
                write_value(&mut k, &key, context, depth + 1)?;
                write_value(&mut v, &value, context, depth + 1)?;
                parts.push((k, v));
            }
            parts.sort();
            let parts: Vec<String> = parts.into_iter().map(|(k, v)| format!("{k}:{v}")).collect();
            text.push('{');
            text.push_str(&parts.join(", "));
            text.push('}');
        }
        other => {
            return Err(EvalError::failed(format!(
                "error during formatting: string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps, was given {}",
                other.type_name()
            )));
        }
    }
    Ok(())
}
