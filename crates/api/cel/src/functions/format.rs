//! `'%s is %d'.format([a, b])`.

use std::fmt::Write as _;

use super::conversions::format_double;
use super::overload::{CallContext, charge_read, no_such_overload};
use crate::error::EvalError;
use crate::time::{format_duration, format_timestamp};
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
    let (mut text, mut next) = (String::new(), 0);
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
            let end = digits
                .find(|c: char| !c.is_ascii_digit())
                .ok_or_else(unexpected)?;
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
        ('f', Value::Double(value)) => write!(text, "{value:.digits$}"),
        ('f', Value::Int(value)) => write!(text, "{:.digits$}", *value as f64),
        ('f', Value::Uint(value)) => write!(text, "{:.digits$}", *value as f64),
        ('e', Value::Double(value)) => {
            let write_value = format!("{value:.digits$e}");
            let (mantissa, exponent) = write_value.split_once('e').unwrap_or((&write_value, "0"));
            let (sign, magnitude) = match exponent.strip_prefix('-') {
                Some(magnitude) => ('-', magnitude),
                None => ('+', exponent),
            };
            write!(text, "{mantissa}e{sign}{magnitude:0>2}")
        }
        ('b', Value::Int(value)) if *value < 0 => write!(text, "-{:b}", value.unsigned_abs()),
        ('b', Value::Int(value)) => write!(text, "{value:b}"),
        ('b', Value::Uint(value)) => write!(text, "{value:b}"),
        ('b', Value::Bool(value)) => write!(text, "{}", u8::from(*value)),
        ('o', Value::Int(value)) if *value < 0 => write!(text, "-{:o}", value.unsigned_abs()),
        ('o', Value::Int(value)) => write!(text, "{value:o}"),
        ('o', Value::Uint(value)) => write!(text, "{value:o}"),
        ('x' | 'X', Value::Int(value)) if *value < 0 => {
            write!(
                text,
                "-{}",
                with_case(verb, format!("{:x}", value.unsigned_abs()))
            )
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
            return Err(EvalError::failed(format!(
                "error during formatting: clause '%{verb}' can't be used on {}",
                value.type_name()
            )));
        }
        _ => {
            return Err(EvalError::failed(format!(
                "could not parse formatting clause: unrecognized formatting clause \"{verb}\""
            )));
        }
    };
    result.map_err(|_| EvalError::failed("error during formatting"))
}

fn with_case(verb: char, digits: String) -> String {
    if verb == 'X' {
        digits.to_uppercase()
    } else {
        digits
    }
}

/// Formats a value for `%s`. Map entries are sorted by key.
fn write_value(
    text: &mut String,
    value: &Value<'_>,
    context: &mut CallContext<'_>,
    depth: usize,
) -> Result<(), EvalError> {
    context.budget.charge_tenths(value.weight())?;
    if depth > MAX_DEPTH {
        return Err(EvalError::failed(
            "error during formatting: the value is nested too deeply",
        ));
    }
    match value {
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
                let (mut k, mut v) = (String::new(), String::new());
                write_value(&mut k, &key, context, depth + 1)?;
                write_value(&mut v, &value, context, depth + 1)?;
                parts.push((k, v));
            }
            parts.sort();
            let parts: Vec<String> = parts
                .into_iter()
                .map(|(k, v)| format!("{k}: {v}"))
                .collect();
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
