//! Publishes the schema of a custom kind in OpenAPI (upstream's `controller/openapi/builder`).

use serde_json::{Map, Value, json};

use super::CustomKind;
use crate::custom::structure::int_or_string_patterns;

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const API_VERSION: &str = "APIVersion defines the versioned schema of this representation of an object. Servers should convert recognized schemas to the latest internal value, and may reject unrecognized values. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources";
const KIND: &str = "Kind is a string value representing the REST resource this object represents. Servers may infer this from the endpoint the client submits requests to. Cannot be updated. In CamelCase. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds";
const METADATA: &str = "Standard object's metadata. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

/// `com.example.stable.v1.CronTab`.
pub fn schema_name(group: &str, version: &str, kind: &str) -> String {
    let mut parts: Vec<&str> = group.split('.').collect();
    parts.reverse();
    format!("{}.{version}.{kind}", parts.join("."))
}

impl CustomKind {
    /// The name of its schema.
    pub fn schema_name(&self) -> String {
        schema_name(&self.definition.group, &self.version, &self.definition.kind)
    }

    /// Its schema as clients read it, with the fields of every object.
    pub fn openapi(&self) -> Value {
        let mut schema = self.published.clone();
        if !schema.is_object() {
            schema = json!({"type": "object"});
        }
        unfold(&mut schema);
        add_meta(&mut schema);
        schema
    }
}

fn add_meta(schema: &mut Value) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    let properties = schema
        .entry("properties")
        .or_insert_with(|| Map::new().into());
    let reference = format!("#/components/schemas/{OBJECT_META}");
    properties["apiVersion"] = json!({"type": "string", "description": API_VERSION});
    properties["kind"] = json!({"type": "string", "description": KIND});
    properties["metadata"] = json!({"description": METADATA, "allOf": [{"$ref": reference}]});
}

/// Says in plain words of schemas what extensions mean: embedded resources have metadata too, and what is a number or a
/// text is either (upstream's `Unfold`).
fn unfold(schema: &mut Value) {
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.values_mut().for_each(unfold);
    }
    for below in ["items", "additionalProperties"] {
        if let Some(below @ Value::Object(_)) = schema.get_mut(below) {
            unfold(below);
        }
    }
    if schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true)) {
        add_meta(schema);
        require(schema, "kind");
        require(schema, "apiVersion");
    }
    let is_either = schema.get("x-kubernetes-int-or-string") == Some(&Value::Bool(true));
    if is_either && int_or_string_patterns(schema) == (false, false) {
        add_either(schema);
    }
}

fn add_either(schema: &mut Value) {
    let either = json!([{"type": "integer"}, {"type": "string"}]);
    if schema["anyOf"].is_null() {
        schema["anyOf"] = either;
        return;
    }
    let mut all = vec![json!({ "anyOf": either })];
    if let Some(Value::Array(others)) = schema.get_mut("allOf") {
        all.append(others);
    }
    schema["allOf"] = all.into();
}

fn require(schema: &mut Value, name: &str) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    let required = schema.entry("required").or_insert_with(|| json!([]));
    if let Some(required) = required.as_array_mut()
        && !required.iter().any(|other| other == name)
    {
        required.push(name.into());
    }
}
