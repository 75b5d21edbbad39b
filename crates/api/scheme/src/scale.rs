//! The scale subresource (`autoscaling/v1 Scale`) of workloads with `spec.replicas` and
//! `spec.selector`.

use std::sync::LazyLock;

use k8s_openapi::api::autoscaling::v1::Scale;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::{Meta, metadata_mut, object_mut};
use kontiki_apimachinery::schema::{self, Checked, Schema};
use kontiki_apimachinery::selector::LabelSelector;
use serde_json::{Value, json};

use crate::kind::Column;

const COLUMNS: [Column; 4] = [
    Column::NAME,
    Column::integer("Desired", "The desired number of replicas."),
    Column::integer("Available", "The observed number of replicas."),
    Column::AGE,
];

/// Checks the types of a `Scale` that a client has sent, and prunes its unknown fields. A replica
/// count of zero is kept.
pub fn check(scale: &mut Value) -> Result<Checked, schema::Error> {
    static SCHEMA: LazyLock<Schema> =
        LazyLock::new(|| schema::compile(|generator| generator.subschema_for::<Scale>()));
    schema::check_applied(&SCHEMA, scale)
}

/// The column definitions and the cells of a `Scale` in a Table.
pub fn columns_and_cells(scale: &Value, now_unix_ms: u64) -> (Value, Value) {
    let replicas = |part: &str| scale[part]["replicas"].as_i64().unwrap_or_default();
    let name = crate::table::name(scale);
    let age = crate::table::age(scale, now_unix_ms);
    let columns = COLUMNS.iter().map(Column::definition).collect();
    (columns, json!([name, replicas("spec"), replicas("status"), age]))
}

pub fn scale_of(object: &Value) -> Value {
    let mut scale = bare(object);
    scale["status"]["replicas"] = object.pointer("/status/replicas").cloned().unwrap_or(json!(0));
    match object.pointer("/spec/replicas").and_then(Value::as_i64) {
        Some(0) | None => {}
        Some(replicas) => scale["spec"]["replicas"] = replicas.into(),
    }
    if let Some(selector) = object.pointer("/spec/selector") {
        // A ReplicationController's selector is a plain map of labels.
        let is_plain =
            selector.as_object().is_some_and(|labels| labels.values().all(Value::is_string));
        let selector = if is_plain {
            LabelSelector::from_value(&json!({"matchLabels": selector}))
        } else {
            LabelSelector::from_value(selector)
        };
        if let Ok(selector) = selector {
            scale["status"]["selector"] = selector.to_string().into();
        }
    }
    scale
}

/// A `Scale` with the metadata of its workload and nothing else.
pub(crate) fn bare(object: &Value) -> Value {
    let meta = Meta::new(object);
    let mut scale = json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": {},
        "spec": {},
        "status": {},
    });
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = meta.get(field) {
            scale["metadata"][field] = value.clone();
        }
    }
    scale
}

/// Writes a `Scale` back into its workload: the replicas, and the resource version as precondition.
pub fn apply_scale(object: &mut Value, scale: &Value) -> Result<(), Vec<FieldError>> {
    let replicas = prepare_apply(object, scale)?;
    let spec = object_mut(object).entry("spec").or_insert_with(|| json!({}));
    object_mut(spec).insert("replicas".to_owned(), replicas.into());
    Ok(())
}

/// Validates and returns the replicas of a `Scale`, and copies its resource version to the object.
pub(crate) fn prepare_apply(object: &mut Value, scale: &Value) -> Result<i64, Vec<FieldError>> {
    let replicas = scale.pointer("/spec/replicas").and_then(Value::as_i64).unwrap_or_default();
    if replicas < 0 {
        let detail = "must be greater than or equal to 0";
        return Err(vec![FieldError::invalid("spec.replicas", replicas, detail)]);
    }
    let version = Meta::new(scale).resource_version();
    if !version.is_empty() {
        metadata_mut(object).insert("resourceVersion".to_owned(), version.into());
    }
    Ok(replicas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn map_selectors_are_formatted_as_strings() {
        let object = json!({"metadata": {"name": "a"}, "spec": {"selector": {"b": "2", "a": "1"}}});
        assert_eq!(scale_of(&object)["status"]["selector"], "a=1,b=2");
    }

    #[test]
    fn scale_round_trips() {
        let mut object = json!({"metadata": {"name": "a", "uid": "u"},
            "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "a"}}},
            "status": {"replicas": 1}});
        let mut scale = scale_of(&object);
        assert_eq!(scale["status"], json!({"replicas": 1, "selector": "app=a"}));
        scale["spec"]["replicas"] = json!(5);
        apply_scale(&mut object, &scale).unwrap();
        assert_eq!(object["spec"]["replicas"], 5);
        scale["spec"]["replicas"] = json!(-1);
        assert!(apply_scale(&mut object, &scale).is_err());
    }
}
