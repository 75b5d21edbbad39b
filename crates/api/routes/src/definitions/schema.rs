//! Parts of schemas that several kinds use.

use serde_json::{Value, json};

/// The pattern of a DNS label.
pub const LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";

/// The properties of an object's schema.
pub type Fields = Vec<(&'static str, Value)>;

/// Merges `keywords` into a schema.
pub fn with(mut schema: Value, keywords: Value) -> Value {
    if let (Value::Object(schema), Value::Object(keywords)) = (&mut schema, keywords) {
        schema.extend(keywords);
    }
    schema
}

/// Adds CEL rules with their error messages.
pub fn rules(schema: Value, rules: &[(&str, &str)]) -> Value {
    let rules = rules.iter().map(|(rule, message)| json!({"rule": rule, "message": message}));
    with(schema, json!({"x-kubernetes-validations": rules.collect::<Vec<_>>()}))
}

pub fn string(description: &str) -> Value {
    json!({"type": "string", "description": description})
}

/// A string with a minimum and a maximum length.
pub fn bounded_string(description: &str, min: usize, max: usize) -> Value {
    with(string(description), json!({"minLength": min, "maxLength": max}))
}

/// A string that must be one of `values`.
pub fn enum_string(description: &str, values: &[&str], default: Option<&str>) -> Value {
    or_default(with(string(description), json!({"enum": values})), default)
}

fn or_default(schema: Value, default: Option<&str>) -> Value {
    match default {
        Some(default) => with(schema, json!({"default": default})),
        None => schema,
    }
}

pub fn int32(description: &str, min: i32) -> Value {
    json!({"type": "integer", "format": "int32", "minimum": min, "description": description})
}

pub fn port(description: &str) -> Value {
    with(int32(description, 1), json!({"maximum": 65535}))
}

pub fn object(description: &str, required: &[&str], fields: Vec<(&str, Value)>) -> Value {
    let fields = fields.into_iter().map(|(name, schema)| (name.to_owned(), schema));
    let mut object = json!({
        "type": "object",
        "description": description,
        "properties": fields.collect::<serde_json::Map<_, _>>(),
    });
    if !required.is_empty() {
        object["required"] = json!(required);
    }
    object
}

/// A list with at most `max` items.
pub fn list_of(description: &str, max: usize, items: Value) -> Value {
    json!({"type": "array", "description": description, "maxItems": max, "items": items})
}

/// A list that has at least one item.
pub fn non_empty(list: Value) -> Value {
    with(list, json!({"minItems": 1}))
}

/// A list that is replaced as a whole.
pub fn atomic(list: Value) -> Value {
    with(list, json!({"x-kubernetes-list-type": "atomic"}))
}

/// Makes a list keyed by a field of its items.
pub fn keyed(list: Value, key: &str) -> Value {
    with(list, json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": [key]}))
}

/// An API group.
pub fn group(description: &str, default: Option<&str>) -> Value {
    let pattern = format!("^$|^{LABEL}(\\.{LABEL})*$");
    let schema = with(string(description), json!({"maxLength": 253, "pattern": pattern}));
    or_default(schema, default)
}

pub fn kind(description: &str, default: Option<&str>) -> Value {
    let pattern = json!({"pattern": "^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$"});
    or_default(with(bounded_string(description, 1, 63), pattern), default)
}

pub fn name(description: &str) -> Value {
    bounded_string(description, 1, 253)
}

pub fn namespace(description: &str) -> Value {
    with(bounded_string(description, 1, 63), json!({"pattern": format!("^{LABEL}$")}))
}

/// The name of a section of an object, such as a listener. It must be a DNS subdomain.
pub fn section(description: &str) -> Value {
    let pattern = format!("^{LABEL}(\\.{LABEL})*$");
    with(bounded_string(description, 1, 253), json!({"pattern": pattern}))
}

/// A hostname, optionally with the wildcard prefix `*.`.
pub fn hostname(description: &str) -> Value {
    let pattern = format!("^(\\*\\.)?{LABEL}(\\.{LABEL})*$");
    with(bounded_string(description, 1, 253), json!({"pattern": pattern}))
}

/// The name of an HTTP header or a query parameter.
pub fn token(description: &str) -> Value {
    let pattern = "^[A-Za-z0-9!#$%&'*+\\-.^_\\x60|~]+$";
    with(bounded_string(description, 1, 256), json!({"pattern": pattern}))
}

/// A controller name: a domain followed by a path.
pub fn controller(description: &str) -> Value {
    let path = "[A-Za-z0-9\\/\\-._~%!$&'()*+,;=:]+";
    let pattern = format!("^{LABEL}(\\.{LABEL})*\\/{path}$");
    with(bounded_string(description, 1, 253), json!({"pattern": pattern}))
}

/// A map of strings, such as labels.
pub fn string_map(description: &str, max: usize, max_length: usize) -> Value {
    json!({
        "type": "object",
        "description": description,
        "maxProperties": max,
        "additionalProperties": {"type": "string", "maxLength": max_length},
    })
}

/// A reference to an object whose kind is required.
pub fn reference(description: &str, is_namespaced: bool) -> Value {
    let mut fields = fields! {
        "group": group("API group; empty for the core group.", None),
        "kind": kind("Kind of the object.", None),
        "name": name("Name of the object."),
    };
    if is_namespaced {
        fields.push(("namespace", namespace("Defaults to the referring object's namespace.")));
    }
    object(description, &["group", "kind", "name"], fields)
}

/// A label selector.
pub fn selector(description: &str) -> Value {
    let values = atomic(json!({"type": "array", "items": {"type": "string"},
        "description": "Must be empty for Exists and DoesNotExist."}));
    let expression = object! {
        "A condition on one label.", required = ["key", "operator"];
        "key": string("The label key."),
        "operator": string("In, NotIn, Exists or DoesNotExist."),
        "values": values,
    };
    let expressions = atomic(json!({"type": "array", "items": expression,
        "description": "All of these must hold."}));
    let labels = json!({"type": "object", "additionalProperties": {"type": "string"},
        "description": "Labels that must have these values."});
    let fields = vec![("matchExpressions", expressions), ("matchLabels", labels)];
    with(object(description, &[], fields), json!({"x-kubernetes-map-type": "atomic"}))
}

/// A list of `metav1.Condition`.
pub fn conditions(description: &str) -> Value {
    let reason = json!({"pattern": "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$"});
    let kind = json!({"maxLength": 316, "pattern": format!(
        "^({LABEL}(\\.{LABEL})*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$"
    )});
    let condition = object! {
        "One aspect of the object's state.", required = ["type", "status", "lastTransitionTime", "reason", "message"];
        "type": with(string("The type of the condition."), kind),
        "status": enum_string("Whether the condition holds.", &["True", "False", "Unknown"], None),
        "reason": with(bounded_string("A machine-readable reason.", 1, 1024), reason),
        "message": bounded_string("A human-readable explanation.", 0, 32768),
        "lastTransitionTime": with(string("The time at which the status last changed."), json!({"format": "date-time"})),
        "observedGeneration": json!({"type": "integer", "format": "int64", "minimum": 0,
            "description": "The metadata.generation that the condition is based on."}),
    };
    keyed(list_of(description, 8, condition), "type")
}

/// The default conditions of a new object, until a controller updates them.
pub fn pending_conditions(kinds: &[&str]) -> Value {
    let condition = |kind: &&str| {
        json!({"type": kind, "status": "Unknown", "reason": "Pending",
            "message": "Waiting for controller", "lastTransitionTime": "1970-01-01T00:00:00Z"})
    };
    kinds.iter().map(condition).collect()
}

/// Requires that the references in a list, of which `same` says whether `a` and `b` name one
/// object, select distinct sections of it.
pub fn distinct_sections(list: Value, same: &str) -> Value {
    let section_of = |it: &str| format!("(has({it}.sectionName) ? {it}.sectionName : '')");
    let one = section_of("a");
    let two = section_of("b");
    let all_or_none =
        format!("self.all(a, self.all(b, !({same}) || ({one} == '') == ({two} == '')))");
    let unique = format!("self.all(a, self.exists_one(b, {same} && {one} == {two}))");
    rules(
        list,
        &[
            (all_or_none.as_str(), "sectionName must be set in all references to the same object"),
            (unique.as_str(), "sectionName must be unique among references to the same object"),
        ],
    )
}

/// A route's reference to a Gateway or another parent.
pub fn parent_ref() -> Value {
    let own_group = Some(crate::gateway::GROUP);
    object! {
        "The parent that a route attaches to.", required = ["name"];
        "group": group("API group of the parent.", own_group),
        "kind": kind("Kind of the parent.", Some("Gateway")),
        "namespace": namespace("Defaults to the route's namespace."),
        "name": name("Name of the parent."),
        "sectionName": section("Attaches only to the listener with this name."),
        "port": port("Attaches only to listeners on this port."),
    }
}
