//! Defaulting by a structural schema (upstream's `schema/defaulting`).

use kontiki_apimachinery::size::{Budget, Size, TooLarge};
use serde_json::Value;

use super::embedded::check_metadata;
use super::structural::Structural;

/// Drops nulls of non-nullable fields, then sets the defaults of absent fields, recursively. If the
/// defaults exceed the budget, the value is not changed.
pub fn apply_defaults(
    schema: &Structural,
    value: &mut Value,
    budget: &mut Budget,
) -> Result<(), TooLarge> {
    measure(schema, value, budget)?;
    fill(schema, value);
    Ok(())
}

/// Charges what `fill` would add, without allocating it. Defaults get defaults too, so they can
/// grow exponentially.
pub(crate) fn measure(
    schema: &Structural,
    value: &Value,
    budget: &mut Budget,
) -> Result<(), TooLarge> {
    if !schema.has_defaults {
        return Ok(());
    }
    match value {
        Value::Object(fields) => {
            let mut is_empty = fields.is_empty();
            for (name, child, default) in defaulted(schema) {
                let current = fields.get(name);
                if current.is_none_or(|current| current.is_null() && !child.nullable) {
                    budget.charge(Size {
                        n_objects: usize::from(std::mem::take(&mut is_empty)),
                        ..Size::flat(name.len() + 3)
                    })?;
                    budget.charge(Size::measure(default))?;
                    measure(child, default, budget)?;
                }
            }
            for (name, value) in fields {
                let Some(child) = schema.field(name) else {
                    continue;
                };
                let default = entry_default(schema, value);
                if let Some(default) = default {
                    budget.charge(Size::measure(default))?;
                }
                measure(child, default.unwrap_or(value), budget)?;
            }
        }
        Value::Array(items) => {
            let Some(child) = &schema.items else {
                return Ok(());
            };
            for item in items {
                let default = item_default(child, item);
                if let Some(default) = default {
                    budget.charge(Size::measure(default))?;
                }
                measure(child, default.unwrap_or(item), budget)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn fill(schema: &Structural, value: &mut Value) {
    match value {
        Value::Object(fields) => {
            // Most objects have no null, and looking for one is much cheaper than `retain`.
            if fields.values().any(Value::is_null) {
                fields.retain(|name, value| {
                    if let Some(default) = entry_default(schema, value) {
                        *value = default.clone();
                    }
                    !value.is_null() || allows_null(schema.field(name))
                });
            }
            for (name, _, default) in defaulted(schema) {
                if !fields.contains_key(name) {
                    fields.insert(name.to_owned(), default.clone());
                }
            }
            for (name, value) in fields.iter_mut() {
                if (value.is_object() || value.is_array())
                    && let Some(child) = schema.field(name)
                {
                    fill(child, value);
                }
            }
            if schema.is_embedded {
                // This drops defaults that a CRD declares for fields which metadata does not have.
                // The error is ignored, because validation reports metadata that cannot be decoded.
                let _ = check_metadata("ObjectMeta", value);
            }
        }
        Value::Array(items) => {
            let Some(child) = &schema.items else { return };
            for item in items {
                if let Some(default) = item_default(child, item) {
                    *item = default.clone();
                }
                fill(child, item);
            }
        }
        _ => {}
    }
}

/// The properties that have a default: name, schema and default.
fn defaulted(schema: &Structural) -> impl Iterator<Item = (&str, &Structural, &Value)> {
    schema.defaulted.iter().filter_map(|name| {
        let child = schema.properties.get(name)?;
        Some((&**name, child, child.default.as_ref()?))
    })
}

/// The default that replaces an item of a list, if the item is a null that its schema does not
/// allow.
fn item_default<'a>(schema: &'a Structural, item: &Value) -> Option<&'a Value> {
    let is_replaced = item.is_null() && !schema.nullable;
    if is_replaced { schema.default.as_ref() } else { None }
}

/// Like `item_default`, for a value of a map.
fn entry_default<'a>(map: &'a Structural, value: &Value) -> Option<&'a Value> {
    item_default(map.additional_schema()?, value)
}

/// Whether a field may be null. A null in a field without a schema is kept.
fn allows_null(schema: Option<&Structural>) -> bool {
    schema.is_none_or(|schema| schema.nullable)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defaults_replace_absent_fields_and_invalid_nulls() {
        let schema = Structural::from_json(&json!({"type": "object", "properties": {
            "spec": {"type": "object", "default": {}, "properties": {
                "foo": {"type": "string", "default": "d"},
                "bar": {"type": "string", "nullable": true, "default": "e"},
                "baz": {"type": "string"},
                "list": {"type": "array", "items": {"type": "object",
                    "properties": {"x": {"type": "integer", "default": 1}}}},
                "map": {"type": "object", "additionalProperties": {"type": "object",
                    "properties": {"y": {"type": "boolean", "default": true}}}},
            }},
        }}));
        for (sent, expected) in [
            (json!({}), json!({"spec": {"foo": "d", "bar": "e"}})),
            (
                json!({"spec": {"foo": null, "bar": null, "baz": null}}),
                json!({"spec": {"foo": "d", "bar": null}}),
            ),
            (
                json!({"spec": {"foo": "", "bar": "", "list": [{}, {"x": 2}], "map": {"k": {}}}}),
                json!({"spec": {"foo": "", "bar": "", "list": [{"x": 1}, {"x": 2}],
                    "map": {"k": {"y": true}}}}),
            ),
        ] {
            let mut object = sent;
            apply_defaults(&schema, &mut object, &mut Budget::for_defaults()).unwrap();
            assert_eq!(object, expected);
        }
    }

    #[test]
    fn exponential_defaults_are_rejected_before_allocation() {
        let mut schema = json!({"type": "string", "default": "x"});
        for _ in 0..15 {
            let item = json!({"type": "object", "properties": {"a": schema}});
            schema = json!({"type": "array", "default": vec![json!({}); 10], "items": item});
        }
        let mut list = json!([{}]);
        let budget = &mut Budget::for_defaults();
        let error = apply_defaults(&Structural::from_json(&schema), &mut list, budget).unwrap_err();
        assert!(error.0.starts_with("the defaults of the object"), "{error}");
        assert_eq!(list, json!([{}]));
    }
}
