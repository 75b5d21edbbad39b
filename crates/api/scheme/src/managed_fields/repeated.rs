//! Items that a configuration has twice, though the list tells them apart by key or value: nobody could own one of them.

use std::collections::BTreeSet;

use kontiki_apimachinery::field_error::{MAX_PATH_BYTES, truncated};
use serde_json::Value;

use super::shape::Shape;

/// Lines about so many are enough to find the mistake.
const MAX_TOLD: usize = 20;

/// What a client is told of each of them, its list first.
pub fn repeated(shape: Shape<'_>, value: &Value) -> Vec<String> {
    let mut told = Vec::new();
    if shape.is_leaf_for(value) {
        return told;
    }
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let below = repeated(shape.field(name), field);
                add(&mut told, below, || format!(".{name}"));
            }
        }
        Value::Array(items) => {
            let mut known = BTreeSet::new();
            for item in items.iter().filter(|_| items.len() > 1) {
                let element = shape.element(item);
                if !known.contains(&element) {
                    known.insert(element);
                } else if told.len() < MAX_TOLD {
                    let key = truncated(element.to_string(), MAX_PATH_BYTES);
                    told.push(format!(": duplicate entries for key {key}"));
                }
            }
            for item in items {
                let below = repeated(shape.item(), item);
                add(&mut told, below, || shape.element(item).to_string());
            }
        }
        _ => {}
    }
    told
}

/// Adds the lines about a child as far as there is room, each after the `step` that leads to the child.
fn add(told: &mut Vec<String>, mut below: Vec<String>, step: impl FnOnce() -> String) {
    below.truncate(MAX_TOLD - told.len());
    if !below.is_empty() {
        let step = truncated(step(), MAX_PATH_BYTES);
        told.extend(below.iter().map(|line| format!("{step}{line}")));
    }
}
