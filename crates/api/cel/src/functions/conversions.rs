//! Conversions between types.

use chrono::{DateTime, Utc};

use super::overload::{CallContext, Overload, charge_read, global, no_such_overload};
use crate::error::EvalError;
use crate::time::{format_duration, format_timestamp, parse_duration};
use crate::value::{EvalResult, Value};

pub(super) fn table() -> Vec<Overload> {
    let mut table = vec![
        global("dyn", "A", "dyn", |args, _| Ok(args[0].clone())),
        global("type", "A", "type", |args, _| Ok(Value::Type(args[0].type_name().into()))),
        global("bytes", "string", "bytes", |args, context| match args {
            [Value::String(text)] => {
                charge_read(context, text)?;
                Ok(Value::Bytes(text.as_bytes().into()))
            }
            _ => no_such_overload(),
        }),
        global("bytes", "bytes", "bytes", |args, _| Ok(args[0].clone())),
    ];
    let numbers = ["int", "uint", "double", "string"];
    for from in numbers.iter().chain(&["timestamp", "duration"]) {
        table.push(global("int", from, "int", to_int));
    }
    for from in numbers {
        table.push(global("uint", from, "uint", to_uint));
        table.push(global("double", from, "double", to_double));
    }
    for from in
        ["string", "int", "uint", "double", "bool", "bytes", "timestamp", "duration", "ip", "cidr"]
    {
        table.push(global("string", from, "string", to_string));
    }
    for from in ["bool", "string"] {
        table.push(global("bool", from, "bool", to_bool));
    }
    for from in ["string", "int", "timestamp"] {
        table.push(global("timestamp", from, "timestamp", to_timestamp));
    }
    for from in ["string", "duration"] {
        table.push(global("duration", from, "duration", to_duration));
    }
    table.push(global("duration", "int", "duration", to_duration).legacy());
    table
}

fn range_error<'a>() -> EvalResult<'a> {
    Err(EvalError::failed("integer overflow"))
}

fn to_int<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Int(value)] => Ok(Value::Int(*value)),
        [Value::Uint(value)] => {
            i64::try_from(*value).map_or_else(|_| range_error(), |v| Ok(Value::Int(v)))
        }
        // The bounds of `i64` are not exactly representable as doubles.
        [Value::Double(value)] if value.abs() < 9.223_372_036_854_775e18 => {
            Ok(Value::Int(*value as i64))
        }
        [Value::Double(_)] => range_error(),
        [Value::String(text)] => {
            text.parse().map(Value::Int).map_err(|_| conversion_error(text, "int"))
        }
        [Value::Timestamp(time)] => Ok(Value::Int(time.timestamp())),
        [Value::Duration(duration)] => {
            duration.num_nanoseconds().map_or_else(range_error, |nanos| Ok(Value::Int(nanos)))
        }
        _ => no_such_overload(),
    }
}

fn to_uint<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Uint(value)] => Ok(Value::Uint(*value)),
        [Value::Int(value)] => {
            u64::try_from(*value).map_or_else(|_| range_error(), |v| Ok(Value::Uint(v)))
        }
        [Value::Double(value)] if *value >= 0.0 && *value < 1.844_674_407_370_955e19 => {
            Ok(Value::Uint(*value as u64))
        }
        [Value::Double(_)] => range_error(),
        [Value::String(text)] => {
            text.parse().map(Value::Uint).map_err(|_| conversion_error(text, "uint"))
        }
        _ => no_such_overload(),
    }
}

fn to_double<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Double(value)] => Ok(Value::Double(*value)),
        [Value::Int(value)] => Ok(Value::Double(*value as f64)),
        [Value::Uint(value)] => Ok(Value::Double(*value as f64)),
        [Value::String(text)] => {
            text.parse().map(Value::Double).map_err(|_| conversion_error(text, "double"))
        }
        _ => no_such_overload(),
    }
}

fn conversion_error(text: &str, target: &str) -> EvalError {
    EvalError::failed(format!("type conversion error from 'string' to '{target}': {text:?}"))
}

fn to_bool<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [Value::Bool(value)] => Ok(Value::Bool(*value)),
        [Value::String(text)] => match text.as_str() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
            other => Err(conversion_error(other, "bool")),
        },
        _ => no_such_overload(),
    }
}

/// Formats a double like Go's shortest representation.
pub(super) fn format_double(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    match scientific(format!("{value:e}")) {
        (_, -4..6) => value.to_string(),
        (digits, exponent) => format!("{digits}e{exponent:+03}"),
    }
}

/// Splits a number that Rust has formatted with `e` into its digits and its exponent.
pub(super) fn scientific(mut text: String) -> (String, i32) {
    let exponent = text.split_off(text.find('e').unwrap_or(text.len()));
    (text, exponent.trim_start_matches('e').parse().unwrap_or(0))
}

fn to_string<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    Ok(Value::string(match args {
        [text @ Value::String(_)] => return Ok(text.clone()),
        [Value::Int(value)] => value.to_string(),
        [Value::Uint(value)] => value.to_string(),
        [Value::Double(value)] => format_double(*value),
        [Value::Bool(value)] => value.to_string(),
        [Value::Bytes(bytes)] => {
            context.budget.charge_tenths(bytes.len() as u64)?;
            let text = std::str::from_utf8(bytes);
            text.map_err(|_| EvalError::failed("invalid UTF-8 in bytes, cannot convert to string"))?
                .to_owned()
        }
        [Value::Timestamp(time)] => format_timestamp(time),
        [Value::Duration(duration)] => format_duration(*duration),
        [Value::Ip(ip)] => ip.to_string(),
        [Value::Cidr(cidr)] => cidr.to_string(),
        _ => return no_such_overload(),
    }))
}

fn to_timestamp<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [time @ Value::Timestamp(_)] => Ok(time.clone()),
        [Value::Int(seconds)] => DateTime::from_timestamp(*seconds, 0)
            .map(Value::Timestamp)
            .ok_or_else(|| EvalError::failed("range error")),
        [Value::String(text)] => DateTime::parse_from_rfc3339(text)
            .map(|time| Value::Timestamp(time.with_timezone(&Utc)))
            .map_err(|_| conversion_error(text, "google.protobuf.Timestamp")),
        _ => no_such_overload(),
    }
}

fn to_duration<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    match args {
        [duration @ Value::Duration(_)] => Ok(duration.clone()),
        [Value::Int(seconds)] => chrono::TimeDelta::try_seconds(*seconds)
            .map(Value::Duration)
            .ok_or_else(|| EvalError::failed("range error")),
        [Value::String(text)] => parse_duration(text)
            .map(Value::Duration)
            .ok_or_else(|| conversion_error(text, "google.protobuf.Duration")),
        _ => no_such_overload(),
    }
}
