//! The paths of a kind: collection, object, subresources.

use kontiki_scheme::kind::{Kind, Subresource};
use serde_json::{Map, Value, json};

use super::connect;
use super::operations::{Body, Operation, parameter};
use super::schemas::{definition, subresource_definition};

/// Adds the paths of a kind.
pub(super) fn add(kind: &Kind, paths: &mut Map<String, Value>) {
    let root = match kind.group() {
        "" => format!("/api/{}", kind.version()),
        group => format!("/apis/{group}/{}", kind.version()),
    };
    let definition = definition(kind);
    let scope = if kind.namespaced() { "/namespaces/{namespace}" } else { "" };
    let collection = format!("{root}{scope}/{}", kind.plural());
    let object = format!("{collection}/{{name}}");
    if kind.review().is_some() {
        let mut item = json!({"parameters": common_parameters(kind, false)});
        item["post"] = create(kind, &definition);
        paths.insert(collection, item);
        return;
    }
    if kind.is_virtual() {
        let read = Operation::new(kind, "read", "get", "").returns(&definition);
        let list = list(kind, &definition, "").build();
        let read = read.build();
        let parameters = |with_name| common_parameters(kind, with_name);
        paths.insert(collection, json!({"get": list, "parameters": parameters(false)}));
        paths.insert(object, json!({"get": read, "parameters": parameters(true)}));
        return;
    }
    paths.insert(collection, collection_item(kind, &definition));
    paths.insert(object.clone(), object_item(kind, &definition));
    if kind.namespaced() {
        let list = list(kind, &definition, "ForAllNamespaces").build();
        paths.insert(format!("{root}/{}", kind.plural()), json!({"get": list}));
    }
    for subresource in kind.subresources() {
        if subresource.is_connect() {
            connect::add(kind, &object, *subresource, paths);
            continue;
        }
        let item = subresource_item(kind, &definition, *subresource);
        paths.insert(format!("{object}/{}", subresource.name()), item);
    }
}

pub(super) fn common_parameters(kind: &Kind, with_name: bool) -> Value {
    let mut parameters = Vec::new();
    if with_name {
        let mut name = parameter("name", "string", &format!("name of the {}", kind.kind()));
        name["in"] = "path".into();
        name["required"] = true.into();
        parameters.push(name);
    }
    if kind.namespaced() {
        let description = "object name and auth scope, such as for teams and projects";
        let mut namespace = parameter("namespace", "string", description);
        namespace["in"] = "path".into();
        namespace["required"] = true.into();
        parameters.push(namespace);
    }
    parameters.push(parameter("pretty", "string", "If 'true', then the output is pretty printed."));
    parameters.into()
}

fn list<'a>(kind: &'a Kind, definition: &str, suffix: &str) -> Operation<'a> {
    let response = format!("{definition}List");
    Operation::new(kind, "list", "list", suffix).returns(&response).with_list_options()
}

fn create(kind: &Kind, definition: &str) -> Value {
    let create = Operation::new(kind, "create", "post", "").returns(definition).may_create();
    create.with_body(Body::Object(definition)).build()
}

fn collection_item(kind: &Kind, definition: &str) -> Value {
    let delete = Operation::new(kind, "delete", "deletecollection", "Collection").returns_status();
    json!({
        "get": list(kind, definition, "").build(),
        "post": create(kind, definition),
        "delete": delete.with_list_options().with_delete_options().build(),
        "parameters": common_parameters(kind, false),
    })
}

fn object_item(kind: &Kind, definition: &str) -> Value {
    let read = Operation::new(kind, "read", "get", "").returns(definition);
    let replace = Operation::new(kind, "replace", "put", "").returns(definition).may_create();
    let patch = Operation::new(kind, "patch", "patch", "").returns(definition).may_create();
    let delete = Operation::new(kind, "delete", "delete", "").returns_status();
    json!({
        "get": read.build(),
        "put": replace.with_body(Body::Object(definition)).build(),
        "patch": patch.with_body(Body::Patch).build(),
        "delete": delete.with_delete_options().build(),
        "parameters": common_parameters(kind, true),
    })
}

fn subresource_item(kind: &Kind, definition: &str, subresource: Subresource) -> Value {
    let body_type = subresource_definition(kind, definition, subresource);
    let suffix = {
        let name = subresource.name();
        format!("{}{}", name[..1].to_uppercase(), &name[1..])
    };
    let mut item = json!({"parameters": common_parameters(kind, true)});
    for verb in subresource.verbs() {
        let (method, operation) = match *verb {
            "get" => ("get", Operation::new(kind, "read", "get", &suffix)),
            "update" => ("put", Operation::new(kind, "replace", "put", &suffix).may_create()),
            "patch" => ("patch", Operation::new(kind, "patch", "patch", &suffix).may_create()),
            _ => ("post", Operation::new(kind, "create", "post", &suffix).may_create()),
        };
        let operation = operation.for_subresource(subresource);
        let operation = match (*verb, subresource) {
            ("get", Subresource::Log) => operation.returns_text(),
            _ => operation.returns(&body_type),
        };
        let operation = match *verb {
            "get" => operation,
            "patch" => operation.with_body(Body::Patch),
            _ => operation.with_body(Body::Object(&body_type)),
        };
        item[method] = operation.build();
    }
    item
}
