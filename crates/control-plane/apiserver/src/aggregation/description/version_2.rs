//! Converts the OpenAPI v2 document of one version to v3, which has different places for references, bodies and parameters
//! (upstream's `openapiconv`).

use serde_json::{Map, Value, json};

const OPERATIONS: [&str; 7] = ["get", "put", "post", "delete", "options", "head", "patch"];
/// What a parameter says of itself, and not of its value.
const OF_PARAMETER: [&str; 4] = ["name", "in", "description", "required"];
const JSON: &str = "application/json";

/// The paths below `prefix` and all definitions.
pub(super) fn to_v3(document: &Value, prefix: &str) -> Value {
    let paths = fields(&document["paths"]).filter(|(path, _)| path.starts_with(prefix));
    let paths: Map<String, Value> = paths
        .map(|(path, found)| (path.clone(), path_item(found)))
        .collect();
    let schemas: Map<String, Value> = fields(&document["definitions"])
        .map(|(name, found)| (name.clone(), schema(found)))
        .collect();
    json!({
        "openapi": "3.0.0", "info": document["info"], "paths": paths,
        "components": {"schemas": schemas},
    })
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn path_item(found: &Value) -> Value {
    let operations = OPERATIONS.into_iter().filter_map(|name| {
        let found = found.get(name)?;
        Some((name.to_owned(), operation(found)))
    });
    let mut item: Map<String, Value> = operations.collect();
    let parameters: Vec<Value> = items(&found["parameters"]).map(parameter).collect();
    if !parameters.is_empty() {
        item.insert("parameters".to_owned(), parameters.into());
    }
    item.into()
}

fn operation(found: &Value) -> Value {
    let mut operation = found.as_object().cloned().unwrap_or_default();
    for name in ["schemes", "consumes", "produces", "parameters"] {
        operation.remove(name);
    }
    let (bodies, others): (Vec<&Value>, Vec<&Value>) =
        items(&found["parameters"]).partition(|it| it["in"] == "body");
    if !others.is_empty() {
        let others: Vec<Value> = others.into_iter().map(parameter).collect();
        operation.insert("parameters".to_owned(), others.into());
    }
    if let Some(body) = bodies.first() {
        let mut request = json!({"content": content(&found["consumes"], &body["schema"])});
        for name in ["description", "required"] {
            if let Some(said) = body.get(name) {
                request[name] = said.clone();
            }
        }
        operation.insert("requestBody".to_owned(), request);
    }
    let responses = fields(&found["responses"]).map(|(code, response)| {
        let mut told = json!({"description": response["description"]});
        if let Some(of) = response.get("schema") {
            told["content"] = content(&found["produces"], of);
        }
        (code.clone(), told)
    });
    let responses: Map<String, Value> = responses.collect();
    operation.insert("responses".to_owned(), responses.into());
    operation.into()
}

/// The same schema in each media type.
fn content(media_types: &Value, of: &Value) -> Value {
    let named = items(media_types).filter_map(Value::as_str);
    let named: Vec<&str> = named.filter(|name| *name != "*/*").collect();
    let named = if named.is_empty() { vec![JSON] } else { named };
    let each = named
        .into_iter()
        .map(|name| (name.to_owned(), json!({"schema": schema(of)})));
    Value::Object(each.collect())
}

fn parameter(found: &Value) -> Value {
    let (own, of_value): (Map<_, _>, Map<_, _>) = fields(found)
        .map(|(name, value)| (name.clone(), value.clone()))
        .partition(|(name, _)| OF_PARAMETER.contains(&name.as_str()));
    let mut parameter = own;
    parameter.insert("schema".to_owned(), schema(&of_value.into()));
    parameter.into()
}

/// A schema differs in where its references lead.
fn schema(found: &Value) -> Value {
    match found {
        Value::Object(fields) => {
            let field = |(name, value): (&String, &Value)| match value.as_str() {
                Some(place) if name == "$ref" => {
                    let place = place.replace("#/definitions/", "#/components/schemas/");
                    (name.clone(), place.into())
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
    fn what_v2_says_stands_where_v3_has_it() {
        let thing = json!({"$ref": "#/definitions/Thing"});
        let told = json!({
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
        assert_eq!(to_v3(&told, "/apis/g/v1/"), expected);
    }
}
