//! OpenAPI v2: one document for all group versions, converted from the v3 documents at the first
//! request, in JSON and in gnostic's protobuf format.
//!
//! Older kubectl and client-go only request protobuf; Terraform reads the JSON.

mod gnostic;

use std::sync::Arc;

use http::HeaderMap;
use kontiki_apimachinery::json::lenient::{fields, items};
use kontiki_apiserver::extensions::aggregation::OpenApiDocument;
use kontiki_base::status::Status;
use kontiki_kinds::{Kinds, openapi};
use serde_json::{Map, Value, json};
use tokio::sync::Mutex;

use super::openapi::document::{Budget, Chunks, Document, with_cache};
use super::openapi::sources::{Member, Source, json_object, members};
use crate::encoding::accept;
use crate::encoding::respond::Response;

const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const OPERATIONS: [&str; 5] = ["get", "put", "post", "delete", "patch"];

#[derive(Default)]
pub struct OpenApiV2(Arc<Mutex<Cache>>);

#[derive(Default)]
struct Cache {
    kinds: Kinds,
    /// Hashes of the documents of aggregated servers.
    aggregated: Vec<String>,
    json: Option<Arc<Document>>,
    protobuf: Option<Arc<Document>>,
    budget: Budget,
}

impl OpenApiV2 {
    /// `/openapi/v2`.
    pub async fn serve(
        &self,
        kinds: Kinds,
        aggregated: Vec<Arc<OpenApiDocument>>,
        headers: &HeaderMap,
    ) -> Result<Response, Status> {
        let is_protobuf = wants_protobuf(headers);
        let document = with_cache(&self.0, move |cache| {
            let hashes: Vec<String> = aggregated.iter().map(|spec| spec.hash.clone()).collect();
            if !cache.kinds.is_same(&kinds) || cache.aggregated != hashes {
                (cache.kinds, cache.aggregated) = (kinds, hashes);
                (cache.json, cache.protobuf) = (None, None);
            }
            let cached = if is_protobuf { &mut cache.protobuf } else { &mut cache.json };
            Arc::clone(cached.get_or_insert_with(|| {
                let sources = sources(&cache.kinds, aggregated);
                let generate = if is_protobuf { generate_protobuf } else { generate_json };
                Arc::new(Document::new(&cache.budget, move || generate(&sources)))
            }))
        });
        let content_type = if is_protobuf { PROTOBUF } else { "application/json" };
        Ok(document.await?.respond(headers, content_type))
    }
}

/// Aggregated servers come last, so that they cannot override local definitions.
fn sources(kinds: &Kinds, aggregated: Vec<Arc<OpenApiDocument>>) -> Arc<[Source]> {
    let kinds = Vec::from_iter(kinds.iter().cloned());
    Source::from_kinds(&kinds).chain(aggregated.into_iter().map(Source::Aggregated)).collect()
}

fn generate_json(sources: &Arc<[Source]>) -> Chunks {
    let start = format!(r#"{{"swagger":"2.0","info":{},"paths":"#, openapi::info());
    let paths = json_object(&start, paths(sources), ",");
    Box::new(paths.chain(json_object(r#""definitions":"#, definitions(sources), "}")))
}

/// Generates the document as a sequence of partial messages. Protobuf decoders merge concatenated
/// messages, so no length has to be known in advance.
fn generate_protobuf(sources: &Arc<[Source]>) -> Chunks {
    let part =
        |name: &str, members: Vec<Member>| Value::from_iter([(name, Value::from_iter(members))]);
    let parts = std::iter::once(json!({"swagger": "2.0", "info": openapi::info()}))
        .chain(paths(sources).map(move |members| part("paths", members)))
        .chain(definitions(sources).map(move |members| part("definitions", members)));
    Box::new(parts.map(|part| gnostic::encode(&part)))
}

fn paths(sources: &Arc<[Source]>) -> impl Iterator<Item = Vec<Member>> + use<> {
    members(sources, Source::paths)
        .map(|all| all.into_iter().map(|(name, source)| (name, path(&source))).collect())
}

fn definitions(sources: &Arc<[Source]>) -> impl Iterator<Item = Vec<Member>> + use<> {
    members(sources, Source::schemas)
        .map(|all| all.into_iter().map(|(name, source)| (name, definition(source))).collect())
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
    let mut responses = Map::new();
    let mut produces = Vec::new();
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
    content.get("schema").cloned().map(schema)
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
fn definition(source: Value) -> Value {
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

fn schema(source: Value) -> Value {
    let Value::Object(mut schema) = source else {
        return json!({});
    };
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
            *inner = self::schema(inner.take());
        }
    }
    if let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) {
        for inner in properties.values_mut() {
            *inner = self::schema(inner.take());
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
        assert_eq!(schema(wrapped), expected);
        let one_of = json!({"oneOf": [{"type": "integer"}, {"type": "string"}],
            "format": "int-or-string"});
        let expected = json!({"type": "string", "format": "int-or-string"});
        assert_eq!(schema(one_of), expected);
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
        assert_eq!(definition(open), expected);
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
        assert_eq!(definition(nested), expected);
    }

    #[test]
    fn document_has_kind_definitions_and_field_validation_parameter() {
        let chunks = Vec::from_iter(generate_json(&sources(&Kinds::built_in(), Vec::new())));
        let document: Value = serde_json::from_slice(&chunks.concat()).unwrap();
        let definition = &document["definitions"]["io.k8s.api.apps.v1.Deployment"];
        assert_eq!(definition["x-kubernetes-group-version-kind"][0]["kind"], "Deployment");
        let patch = &document["paths"]["/api/v1/namespaces/{name}"]["patch"];
        let parameters = patch["parameters"].as_array().unwrap();
        assert!(parameters.iter().any(|p| p["name"] == "fieldValidation"));
        assert!(!document.to_string().contains("#/components/"));
    }

    #[test]
    fn no_chunk_of_a_document_has_more_than_one_definition() {
        const SIZE: usize = 200_000;
        let definitions = ["a", "b", "c"].map(|name| {
            let schema = json!({"openAPIV3Schema": {"description": "x".repeat(SIZE)}});
            let versions =
                json!([{"name": "v1", "served": true, "storage": true, "schema": schema}]);
            let names = json!({"plural": name, "kind": name});
            let conditions = json!([{"type": "Established", "status": "True"}]);
            let definition = json!({
                "metadata": {"name": name},
                "spec": {"group": "example.com", "names": names, "versions": versions},
                "status": {"acceptedNames": names, "conditions": conditions},
            });
            (name, 1, move || Some(definition))
        });
        let kinds = Kinds::built_in().with_definitions(definitions);
        let custom = Vec::from_iter(kinds.iter().filter(|it| it.definition().is_some()).cloned());
        let sources = Source::from_kinds(&custom).collect();
        for chunks in [generate_json(&sources), generate_protobuf(&sources)] {
            let counts = chunks.map(|chunk| chunk.len() / SIZE).filter(|count| *count > 0);
            assert_eq!(Vec::from_iter(counts), [1, 1, 1]);
        }
    }
}
