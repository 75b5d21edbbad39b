//! Finds duplicate keys in the sets and keyed lists of an applied configuration. Such items cannot
//! be owned individually.

use std::collections::BTreeSet;

use kontiki_apimachinery::field_error::{MAX_PATH_BYTES, truncated};
use serde_json::Value;

use super::shape::Shape;

/// Maximum number of reported duplicates, which is enough to find the mistake.
const MAX_REPORTED: usize = 20;

/// One message for each duplicate, prefixed with the path of its list.
pub fn duplicate_keys(shape: Shape<'_>, value: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let child_messages = duplicate_keys(shape.field(name), field);
                add(&mut messages, child_messages, || format!(".{name}"));
            }
        }
        // Upstream also looks inside a list that is owned as a whole.
        Value::Array(items) if shape.is_leaf_for(value) => {
            for (idx, item) in items.iter().enumerate() {
                let child_messages = duplicate_keys(shape.item(), item);
                add(&mut messages, child_messages, || format!("[{idx}]"));
            }
        }
        Value::Array(items) => {
            if items.len() > 1 {
                let mut seen = BTreeSet::new();
                for item in items {
                    let element = shape.element(item);
                    if !seen.contains(&element) {
                        seen.insert(element);
                    } else if messages.len() < MAX_REPORTED {
                        let key = truncated(element.to_string(), MAX_PATH_BYTES);
                        messages.push(format!(": duplicate entries for key {key}"));
                    }
                }
            }
            for item in items {
                let child_messages = duplicate_keys(shape.item(), item);
                add(&mut messages, child_messages, || shape.element(item).to_string());
            }
        }
        _ => {}
    }
    messages
}

/// Appends the messages of a child up to the limit, each prefixed with the `step` that leads to the
/// child.
fn add(messages: &mut Vec<String>, mut child_messages: Vec<String>, step: impl FnOnce() -> String) {
    child_messages.truncate(MAX_REPORTED - messages.len());
    if !child_messages.is_empty() {
        let step = truncated(step(), MAX_PATH_BYTES);
        messages.extend(child_messages.iter().map(|line| format!("{step}{line}")));
    }
}
