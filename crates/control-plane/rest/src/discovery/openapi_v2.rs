//! OpenAPI v2: one document for all group versions, converted from the v3 documents at the first
//! request, in JSON and in gnostic's protobuf format.
//!
//! Older kubectl and client-go only request protobuf; Terraform reads the JSON.

mod gnostic;

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http::HeaderMap;
use kontiki_apimachinery::json::lenient::{fields, items};
use kontiki_apiserver::extensions::aggregation::OpenApiDocument;
use kontiki_kinds::Kinds;
use kontiki_kinds::discovery::group_versions;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use crate::encoding::accept;
use crate::encoding::respond::{self, Response};

const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const OPERATIONS: [&str; 5] = ["get", "put", "post", "delete", "patch"];

/// Caches the document in both formats.
#[derive(Default)]
pub struct OpenApiV2(Mutex<Option<Cache>>);

struct Cache {
    kinds: Kinds,
    /// Hashes of the documents of aggregated servers.
    aggregated: Vec<String>,
    encodings: Arc<Encodings>,
}

struct Encodings {
    json: Bytes,
    protobuf: Bytes,
    etag: String,
}

impl OpenApiV2 {
    fn encodings(&self, kinds: &Kinds, aggregated: &[Arc<OpenApiDocument>]) -> Arc<Encodings> {
        let hashes: Vec<String> = aggregated.iter().map(|spec| spec.hash.clone()).collect();
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cache) = &*cache
            && cache.kinds.is_same(kinds)
            && cache.aggregated == hashes
        {
            return Arc::clone(&cache.encodings);
        }
        let local = group_versions(kinds)
            .into_iter()
            .map(|(group, version)| kontiki_kinds::openapi::openapi_v3(kinds, group, version));
        // Local documents come last, so that an aggregated server cannot override their
        // definitions.
        let aggregated = aggregated.iter().filter_map(|spec| parse_aggregated(spec));
        let document = document(aggregated.chain(local));
        let json = Bytes::from(document.to_string());
        let etag = format!("\"{}\"", hex::encode_upper(Sha256::digest(&json)));
        let protobuf = gnostic::encode(&document).into();
        let encodings = Arc::new(Encodings { json, protobuf, etag });
        *cache = Some(Cache {
            kinds: kinds.clone(),
            aggregated: hashes,
            encodings: Arc::clone(&encodings),
        });
        encodings
    }

    /// `/openapi/v2`.
    pub fn serve(
        &self,
        kinds: &Kinds,
        aggregated: &[Arc<OpenApiDocument>],
        headers: &HeaderMap,
    ) -> Response {
        let encodings = self.encodings(kinds, aggregated);
        if wants_protobuf(headers) {
            respond::with_etag(headers, &encodings.etag, PROTOBUF, &encodings.protobuf)
        } else {
            respond::with_etag(headers, &encodings.etag, "application/json", &encodings.json)
        }
    }
}

/// Parses the document of an aggregated server, and drops the paths outside of its group version.
fn parse_aggregated(spec: &OpenApiDocument) -> Option<Value> {
    let mut document: Value = serde_json::from_slice(&spec.json)
    .inspect_err(|error| tracing::warn!(group = %spec.group, %error, "skipping a malformed OpenAPI document"))
    .ok()?;
    let prefix = format!("/apis/{}/{}/", spec.group, spec.version);
    document["paths"].as_object_mut()?.retain(|path, _| path.starts_with(&prefix));
    Some(document)
}

/// Whether the client prefers gnostic's protobuf to JSON.
fn wants_protobuf(headers: &HeaderMap) -> bool {
    let clauses = accept::clauses(headers);
    let named = clauses.iter().find_map(|clause| match clause.media_type {
        "application/com.github.proto-openapi.spec.v2@v1.0+protobuf" | PROTOBUF => Some(true),
        "application/json" | "*/*" | "application/*" => Some(false),
        _ => None,
    });
    named == Some(true)
}

/// Converts v3 documents and merges them into one v2 document.
fn document(versions: impl Iterator<Item = Value>) -> Value {
    let (mut paths, mut definitions) = (Map::new(), Map::new());
    let mut info = Value::Null;
    for mut version in versions {
        info = version["info"].take();
        for (name, source) in fields(&version["paths"]) {
            paths.insert(name.clone(), path(source));
        }
        for (name, source) in fields(&version["components"]["schemas"]) {
            definitions.insert(name.clone(), definition(source));
        }
    }
    json!({"swagger": "2.0", "info": info, "paths": paths, "definitions": definitions})
}

fn path(source: &Value) -> Value {
    let mut path = Map::new();
    for name in OPERATIONS {
        if let Some(source) = source.get(name) {
            path.insert(name.to_owned(), operation(source));
        }
    }
    if let Some(source) = source["parameters"].as_array() {
        let parameters: Vec<Value> = source.iter().map(parameter).collect();
        path.insert("parameters".into(), parameters.into());
    }
    path.into()
}

fn operation(source: &Value) -> Value {
    let mut operation = source.as_object().cloned().unwrap_or_default();
    let mut parameters: Vec<Value> = items(&source["parameters"]).iter().map(parameter).collect();
    if let Some(body) = operation.remove("requestBody") {
        let consumes: Vec<&String> = fields(&body["content"]).map(|(name, _)| name).collect();
        operation.insert("consumes".into(), json!(consumes));
        let body_schema = content_schema(&body).unwrap_or_else(|| json!({"type": "object"}));
        parameters.push(json!({
            "name": "body",
            "in": "body",
            "required": body["required"].as_bool().unwrap_or(false),
            "schema": body_schema,
        }));
    }
    if !parameters.is_empty() {
        operation.insert("parameters".into(), parameters.into());
    }
    let (mut responses, mut produces) = (Map::new(), Vec::new());
    for (code, source) in fields(&source["responses"]) {
        let mut response = json!({"description": source["description"]});
        if let Some(schema) = content_schema(source) {
            response["schema"] = schema;
            produces = fields(&source["content"]).map(|(name, _)| name).collect();
        }
        responses.insert(code.clone(), response);
    }
    operation.insert("produces".into(), json!(produces));
    operation.insert("responses".into(), responses.into());
    operation.insert("schemes".into(), json!(["https"]));
    operation.into()
}

/// The schema of a body, which is the same for each of its media types.
fn content_schema(body: &Value) -> Option<Value> {
    let (_, content) = fields(&body["content"]).next()?;
    content.get("schema").map(schema)
}

/// The fields in `schema` of v3 are fields of the parameter itself in v2.
fn parameter(source: &Value) -> Value {
    let mut parameter = source.as_object().cloned().unwrap_or_default();
    if let Some(Value::Object(schema)) = parameter.remove("schema") {
        parameter.extend(schema);
    }
    parameter.into()
}

const GROUP_VERSION_KIND: &str = "x-kubernetes-group-version-kind";
const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";

/// A kind that preserves unknown fields gets no properties: old versions of kubectl reject fields
/// that are not listed if there are any properties (upstream's `controller/openapi/builder`).
fn definition(source: &Value) -> Value {
    if source.get(GROUP_VERSION_KIND).is_some() && source[PRESERVE_UNKNOWN] == true {
        return json!({"type": "object", GROUP_VERSION_KIND: source[GROUP_VERSION_KIND]});
    }
    schema(source)
}

/// Removes the constraints that would make kubectl reject null values or unknown fields, which v2
/// cannot express (upstream's `ToStructuralOpenAPIV2`).
fn loosen(schema: &mut Map<String, Value>) {
    let is_true = |schema: &Map<String, Value>, name: &str| schema.get(name) == Some(&true.into());
    let is_nullable = is_true(schema, "nullable");
    let preserves_unknown = is_true(schema, PRESERVE_UNKNOWN);
    if is_nullable || preserves_unknown {
        schema.remove("items");
        schema.remove("properties");
    }
    let type_ = schema.get("type").and_then(Value::as_str);
    let is_bare_list = type_ == Some("array") && !schema.contains_key("items");
    if is_nullable || is_bare_list || preserves_unknown && type_ == Some("object") {
        schema.remove("type");
    }
    let nullable: Vec<String> = schema
        .get("properties")
        .map(fields)
        .into_iter()
        .flatten()
        .filter(|(_, field)| field["nullable"] == true)
        .map(|(name, _)| name.clone())
        .collect();
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        required.retain(|name| !nullable.iter().any(|nullable| name == nullable));
        if required.is_empty() {
            schema.remove("required");
        }
    }
}

fn schema(source: &Value) -> Value {
    let mut schema = source.as_object().cloned().unwrap_or_default();
    loosen(&mut schema);
    // A reference with a description is wrapped in `allOf` in v3, but not in v2.
    if let Some(Value::Array(wrapped)) = schema.remove("allOf")
        && let Some(reference) = wrapped.first().and_then(|first| first.get("$ref"))
    {
        schema.insert("$ref".into(), reference.clone());
        schema.remove("default");
    }
    if let Some(Value::String(reference)) = schema.get_mut("$ref") {
        *reference = reference.replace("#/components/schemas/", "#/definitions/");
    }
    // v2 has no `oneOf`, so int-or-string becomes a string.
    if schema.remove("oneOf").is_some() {
        schema.entry("type").or_insert_with(|| "string".into());
    }
    for name in ["anyOf", "not", "nullable"] {
        schema.remove(name);
    }
    for name in ["items", "additionalProperties"] {
        if let Some(inner) = schema.get_mut(name).filter(|inner| inner.is_object()) {
            *inner = self::schema(inner);
        }
    }
    if let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) {
        for inner in properties.values_mut() {
            *inner = self::schema(inner);
        }
    }
    schema.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_parameters_and_one_of_are_converted() {
        let wrapped = json!({"allOf": [{"$ref": "#/components/schemas/A"}], "default": {},
            "description": "d"});
        let expected = json!({"$ref": "#/definitions/A", "description": "d"});
        assert_eq!(schema(&wrapped), expected);
        let one_of = json!({"oneOf": [{"type": "integer"}, {"type": "string"}],
            "format": "int-or-string"});
        let expected = json!({"type": "string", "format": "int-or-string"});
        assert_eq!(schema(&one_of), expected);
        let query = json!({"in": "query", "name": "n", "schema": {"type": "string"}});
        let expected = json!({"in": "query", "name": "n", "type": "string"});
        assert_eq!(parameter(&query), expected);
    }

    #[test]
    fn nullable_and_preserve_unknown_fields_schemas_are_loosened() {
        let gvk = json!([{"group": "g", "version": "v", "kind": "K"}]);
        let open = json!({"type": "object", PRESERVE_UNKNOWN: true, "properties": {"a": {"type": "string"}},
            GROUP_VERSION_KIND: gvk});
        let expected = json!({"type": "object", GROUP_VERSION_KIND: gvk});
        assert_eq!(definition(&open), expected);
        let nested = json!({"type": "object", "required": ["a", "n"], "properties": {
            "a": {"type": "object", PRESERVE_UNKNOWN: true, "properties": {"b": {"type": "string"}}},
            "l": {"type": "array"},
            "n": {"type": "object", "nullable": true, "properties": {"b": {"type": "string"}}},
        }});
        let expected = json!({"type": "object", "required": ["a"], "properties": {
            "a": {PRESERVE_UNKNOWN: true},
            "l": {},
            "n": {},
        }});
        assert_eq!(definition(&nested), expected);
    }

    #[test]
    fn document_has_kind_definitions_and_field_validation_parameter() {
        let encodings = OpenApiV2::default();
        let document: Value =
            serde_json::from_slice(&encodings.encodings(&Kinds::built_in(), &[]).json).unwrap();
        let definition = &document["definitions"]["io.k8s.api.apps.v1.Deployment"];
        assert_eq!(definition["x-kubernetes-group-version-kind"][0]["kind"], "Deployment");
        let patch = &document["paths"]["/api/v1/namespaces/{name}"]["patch"];
        let parameters = patch["parameters"].as_array().unwrap();
        assert!(parameters.iter().any(|p| p["name"] == "fieldValidation"));
        assert!(!document.to_string().contains("#/components/"));
    }
}
