//! Fuzzes the parsers of quantities, schedules, timestamps, selectors, CEL, join tokens, JSON and
//! protobuf.

use std::collections::BTreeMap;

use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::selector::{FieldSelector, LabelSelector};
use kontiki_apimachinery::{protobuf, time};
use kontiki_apiserver::Body;
use kontiki_cel::{Environment, Program, Type};
use kontiki_kinds::batch::cron::Schedule;
use kontiki_pki::Token;
use serde_json::Value;

use crate::driver::{Verdict, fuzz};

const ROUNDS: u64 = 30_000;
/// Longest text of a quantity: sign, 28 digits, suffix.
const MAX_QUANTITY_BYTES: usize = 40;
/// Times from which the next run of a schedule is computed. The last is in the year 9999.
const START_TIMES_MS: [u64; 3] = [0, 1_767_225_600_000, 253_402_300_799_000];

fn ensure(condition: bool, reason: impl FnOnce() -> String) -> Verdict {
    if condition { Ok(()) } else { Err(reason()) }
}

fn text(input: &[u8]) -> String {
    String::from_utf8_lossy(input).into_owned()
}

#[test]
fn quantities_round_trip() {
    fuzz("quantity", ROUNDS, |input| {
        let Ok(quantity) = text(input).parse::<Quantity>() else {
            return Ok(());
        };
        let written = quantity.to_string();
        let reparsed: Quantity = written.parse().map_err(|error| format!("{written}: {error}"))?;
        ensure(reparsed == quantity && reparsed.to_string() == written, || {
            format!("{written} reads as {reparsed}")
        })?;
        ensure(written.len() <= MAX_QUANTITY_BYTES, || format!("long: {written}"))?;
        let doubled = quantity.saturating_add(quantity).saturating_sub(quantity);
        ensure(doubled.sign() * quantity.sign() >= 0, || format!("{quantity} changes its sign"))
    });
}

#[test]
fn next_scheduled_time_is_in_the_future() {
    fuzz("schedule", ROUNDS / 3, |input| {
        let text = text(input);
        let (schedule, tz) = text.split_once('|').unwrap_or((&text, "UTC"));
        let Ok(schedule) = Schedule::parse(schedule, Some(tz)) else {
            return Ok(());
        };
        for time_ms in START_TIMES_MS {
            if let Some(next) = schedule.next_after(time_ms) {
                ensure(next > time_ms, || format!("{next} is not after {time_ms}"))?;
            }
        }
        Ok(())
    });
}

#[test]
fn timestamps_round_trip() {
    fuzz("time", ROUNDS, |input| {
        let Some(time_ms) = time::parse(&text(input)) else {
            return Ok(());
        };
        let seconds = time_ms / 1000 * 1000;
        let written = time::rfc3339(time_ms);
        ensure(time::parse(&written) == Some(seconds), || format!("{time_ms} is {written}"))?;
        let micro = time::rfc3339_micro(time_ms);
        ensure(time::parse(&micro) == Some(time_ms), || format!("{time_ms} is {micro}"))
    });
}

#[test]
fn parsed_selectors_are_consistent() {
    let labels: BTreeMap<String, String> =
        [("a", "b"), ("app.kubernetes.io/name", "x"), ("n", "5")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
    fuzz("label-selector", ROUNDS, |input| {
        let Ok(selector) = LabelSelector::parse(&text(input)) else {
            return Ok(());
        };
        let matched = selector.matches(&labels);
        ensure(!selector.is_everything() || matched, || "the empty selector must match".to_owned())
    });
    fuzz("field-selector", ROUNDS, |input| {
        let text = text(input);
        let Ok(selector) = FieldSelector::parse(&text) else {
            return Ok(());
        };
        let fits = selector.terms.iter().all(|term| {
            let required = selector.requires(&term.field);
            required.is_none_or(|value| text.len() >= value.len())
        });
        ensure(fits, || "a term is longer than its selector".to_owned())
    });
}

#[test]
fn cel_expressions_terminate_or_fail_with_a_bounded_error() {
    let environment =
        Environment::new().with_variable("object", Type::Dyn).with_variable("self", Type::Dyn);
    fuzz("expression", ROUNDS / 6, |input| {
        let source = text(input);
        match Program::compile(&source, &environment) {
            Err(error) => ensure(error.to_string().len() <= 64 * 1024 + 4 * source.len(), || {
                "the error message is too long".to_owned()
            }),
            Ok(program) => {
                let object =
                    serde_json::json!({"a": [1, 2, {"b": "c"}], "s": "text", "n": -1, "d": 1.5});
                evaluate(&program, &object);
                Ok(())
            }
        }
    });
}

/// Only checks that evaluation terminates without a panic.
fn evaluate(program: &Program, object: &Value) {
    use kontiki_cel::{Budget, Value as Cel, Variables};
    let variables = Variables::new()
        .with("object", Cel::from_json(object))
        .with("self", Cel::from_json(object));
    let mut budget = Budget::default();
    let _ = program.evaluate(&variables, &mut budget);
}

#[test]
fn join_tokens_round_trip() {
    fuzz("join-token", ROUNDS, |input| {
        let text = text(input);
        let Ok(token) = Token::parse(&text) else {
            return Ok(());
        };
        ensure(token.to_string() == text.trim(), || format!("{token}"))
    });
}

#[test]
fn json_bodies_parse_like_serde_json() {
    fuzz("json", ROUNDS, |input| {
        let reference: Result<Value, _> = serde_json::from_slice(input);
        match (Body::from_json(input), reference) {
            (Ok(body), Ok(reference)) => {
                ensure(body.value == reference, || format!("{} and {reference}", body.value))?;
                let reparsed = Body::from_json(body.value.to_string().as_bytes());
                let reparsed = reparsed.map_err(|status| status.message)?;
                ensure(reparsed.value == body.value, || {
                    format!("{} and {}", reparsed.value, body.value)
                })?;
                ensure(reparsed.duplicates.is_empty(), || format!("{:?}", reparsed.duplicates))
            }
            (Ok(body), Err(reason)) => {
                Err(format!("accepted {}, but serde_json says: {reason}", body.value))
            }
            // Our parser may be stricter, for example about nesting depth.
            (Err(_), _) => Ok(()),
        }
    });
}

#[test]
fn protobuf_bodies_round_trip() {
    fuzz("protobuf", ROUNDS / 2, |input| {
        let bytes = unhex(input);
        let Ok(tree) = protobuf::decode(&bytes, ("v1", "Pod")) else {
            return Ok(());
        };
        let Ok(encoded) = protobuf::encode(&tree) else {
            return Ok(());
        };
        let reparsed =
            protobuf::decode(&encoded, ("v1", "Pod")).map_err(|error| error.to_string())?;
        let twice = protobuf::encode(&reparsed).map_err(|error| error.to_string())?;
        ensure(twice == encoded, || format!("{tree} becomes {reparsed}"))
    });
}

/// Decodes the hex corpus leniently: mutated bytes that are not hex digits are kept as they are.
fn unhex(input: &[u8]) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut bytes = Vec::with_capacity(input.len() / 2);
    let mut rest = input;
    while let [first, others @ ..] = rest {
        match (digit(*first), others) {
            (Some(high), [second, others @ ..]) if digit(*second).is_some() => {
                bytes.push((high << 4 | digit(*second).unwrap_or_default()) as u8);
                rest = others;
            }
            _ => {
                bytes.push(*first);
                rest = others;
            }
        }
    }
    bytes
}
