//! Converts the OpenAPI v2 document of one version to v3, which has different places for
//! references, bodies and parameters (upstream's `openapiconv`).

use kontiki_apimachinery::json::lenient::{fields, items};
use serde_json::{Map, Value, json};

const OPERATIONS: [&str; 7] = ["get", "put", "post", "delete", "options", "head", "patch"];
/// The fields that stay on a parameter. The others move into its schema.
const PARAMETER_FIELDS: [&str; 4] = ["name", "in", "description", "required"];
const JSON: &str = "application/json";

/// Converts the paths below `prefix`, and all definitions.
pub(super) fn to_v3(document: &Value, prefix: &str) -> Value {
    let paths = fields(&document["paths"]).filter(|(path, _)| path.starts_with(prefix));
    let paths: Map<String, Value> = paths.map(|(path, v2)| (path.clone(), path_item(v2))).collect();
    let schemas: Map<String, Value> =
        fields(&document["definitions"]).map(|(name, v2)| (name.clone(), schema(v2))).collect();
    json!({
        "openapi": "3.0.0", "info": document["info"], "paths": paths,
        "components": {"schemas": schemas},
    })
}

fn path_item(v2: &Value) -> Value {
    let operations = OPERATIONS.into_iter().filter_map(|name| {
        let v2 = v2.get(name)?;
        Some((name.to_owned(), operation(v2)))
    });
    let mut item: Map<String, Value> = operations.collect();
    let parameters: Vec<Value> = items(&v2["parameters"]).iter().map(parameter).collect();
    if !parameters.is_empty() {
        item.insert("parameters".to_owned(), parameters.into());
    }
    item.into()
}

fn operation(v2: &Value) -> Value {
    let mut operation = v2.as_object().cloned().unwrap_or_default();
    for name in ["schemes", "consumes", "produces", "parameters"] {
        operation.remove(name);
    }
    let (bodies, others): (Vec<&Value>, Vec<&Value>) =
        items(&v2["parameters"]).iter().partition(|item| item["in"] == "body");
    if !others.is_empty() {
        let others: Vec<Value> = others.into_iter().map(parameter).collect();
        operation.insert("parameters".to_owned(), others.into());
    }
    if let Some(body) = bodies.first() {
        let mut request = json!({"content": content(&v2["consumes"], &body["schema"])});
        for name in ["description", "required"] {
            if let Some(value) = body.get(name) {
                request[name] = value.clone();
            }
        }
        operation.insert("requestBody".to_owned(), request);
    }
    let responses = fields(&v2["responses"]).map(|(code, response)| {
        let mut document = json!({"description": response["description"]});
        if let Some(value_schema) = response.get("schema") {
            document["content"] = content(&v2["produces"], value_schema);
        }
        (code.clone(), document)
    });
    let responses: Map<String, Value> = responses.collect();
    operation.insert("responses".to_owned(), responses.into());
    operation.into()
}

/// The same schema in each media type.
fn content(media_types: &Value, value_schema: &Value) -> Value {
    let mut named: Vec<&str> =
        items(media_types).iter().filter_map(Value::as_str).filter(|name| *name != "*/*").collect();
    if named.is_empty() {
        named.push(JSON);
    }
    let each =
        named.into_iter().map(|name| (name.to_owned(), json!({"schema": schema(value_schema)})));
    Value::Object(each.collect())
}

fn parameter(v2: &Value) -> Value {
    let (own, of_value): (Map<_, _>, Map<_, _>) = fields(v2)
        .map(|(name, value)| (name.clone(), value.clone()))
        .partition(|(name, _)| PARAMETER_FIELDS.contains(&name.as_str()));
    let mut parameter = own;
    parameter.insert("schema".to_owned(), schema(&of_value.into()));
    parameter.into()
}

/// Rewrites the references of a schema, which is otherwise the same in v3.
fn schema(v2: &Value) -> Value {
    match v2 {
        Value::Object(fields) => {
            let field = |(name, value): (&String, &Value)| match value.as_str() {
                Some(reference) if name == "$ref" => {
                    let reference = reference.replace("#/definitions/", "#/components/schemas/");
                    (name.clone(), reference.into())
                }
                _ => (name.clone(), schema(value)),
            };
            Value::Object(fields.iter().map(field).collect())
        }
        Value::Array(items) => items.iter().map(schema).collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_v2_document_to_v3() {
        let thing = json!({"$ref": "#/definitions/Thing"});
        let document = json!({
            "swagger": "2.0", "info": {"title": "t"},
            "paths": {"/apis/g/v1/things": {
                "parameters": [{"name": "pretty", "in": "query", "type": "string", "uniqueItems": true}],
                "post": {"operationId": "create", "consumes": ["*/*"], "produces": [JSON], "schemes": ["https"],
                    "parameters": [{"name": "body", "in": "body", "required": true, "schema": thing}],
                    "responses": {"200": {"description": "OK", "schema": thing}}}},
                "/apis/g/v2/things": {}},
            "definitions": {"Thing": {"type": "object", "properties": {"next": thing}}},
        });
        let thing = json!({"$ref": "#/components/schemas/Thing"});
        let content = json!({JSON: {"schema": thing}});
        let expected = json!({
            "openapi": "3.0.0", "info": {"title": "t"},
            "paths": {"/apis/g/v1/things": {
                "parameters": [{"name": "pretty", "in": "query",
                    "schema": {"type": "string", "uniqueItems": true}}],
                "post": {"operationId": "create", "requestBody": {"required": true, "content": content},
                    "responses": {"200": {"description": "OK", "content": content}}}}},
            "components": {"schemas": {"Thing": {"type": "object", "properties": {"next": thing}}}},
        });
        assert_eq!(to_v3(&document, "/apis/g/v1/"), expected);
    }
}
