//! Parts of schemas that several kinds use.

use serde_json::{Value, json};

const LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";

/// Adds keywords.
pub fn with(mut schema: Value, keywords: Value) -> Value {
    if let (Value::Object(schema), Value::Object(keywords)) = (&mut schema, keywords) {
        schema.extend(keywords);
    }
    schema
}

/// Adds CEL rules with their error messages.
pub fn rules(schema: Value, rules: &[(&str, &str)]) -> Value {
    let rules = rules
        .iter()
        .map(|(rule, message)| json!({"rule": rule, "message": message}));
    with(
        schema,
        json!({"x-kubernetes-validations": rules.collect::<Vec<_>>()}),
    )
}

/// A text.
pub fn text(about: &str) -> Value {
    json!({"type": "string", "description": about})
}

/// A string with a minimum and a maximum length.
pub fn sized(about: &str, min: usize, max: usize) -> Value {
    with(text(about), json!({"minLength": min, "maxLength": max}))
}

/// One of these words.
pub fn word(about: &str, words: &[&str], default: Option<&str>) -> Value {
    or_default(with(text(about), json!({"enum": words})), default)
}

fn or_default(schema: Value, default: Option<&str>) -> Value {
    match default {
        Some(default) => with(schema, json!({"default": default})),
        None => schema,
    }
}

/// A whole number of 32 bits.
pub fn number(about: &str, min: i32) -> Value {
    json!({"type": "integer", "format": "int32", "minimum": min, "description": about})
}

/// A port.
pub fn port(about: &str) -> Value {
    with(number(about, 1), json!({"maximum": 65535}))
}

/// An object.
pub fn object(about: &str, required: &[&str], fields: Vec<(&str, Value)>) -> Value {
    let fields = fields
        .into_iter()
        .map(|(name, schema)| (name.to_owned(), schema));
    let mut object = json!({
        "type": "object",
        "description": about,
        "properties": fields.collect::<serde_json::Map<_, _>>(),
    });
    if !required.is_empty() {
        object["required"] = json!(required);
    }
    object
}

/// A list with at most `max` items.
pub fn list_of(about: &str, max: usize, items: Value) -> Value {
    json!({"type": "array", "description": about, "maxItems": max, "items": items})
}

/// A list that is replaced as a whole.
pub fn atomic(list: Value) -> Value {
    with(list, json!({"x-kubernetes-list-type": "atomic"}))
}

/// Makes a list keyed by a field of its items.
pub fn keyed(list: Value, key: &str) -> Value {
    with(
        list,
        json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": [key]}),
    )
}

/// The group of an object.
pub fn group(about: &str, default: Option<&str>) -> Value {
    let pattern = format!("^$|^{LABEL}(\\.{LABEL})*$");
    let schema = with(text(about), json!({"maxLength": 253, "pattern": pattern}));
    or_default(schema, default)
}

/// The kind of an object.
pub fn kind(about: &str, default: Option<&str>) -> Value {
    let pattern = json!({"pattern": "^[a-zA-Z]([-a-zA-Z0-9]*[a-zA-Z0-9])?$"});
    or_default(with(sized(about, 1, 63), pattern), default)
}

/// The name of an object.
pub fn name(about: &str) -> Value {
    sized(about, 1, 253)
}

/// The namespace of an object.
pub fn namespace(about: &str) -> Value {
    with(
        sized(about, 1, 63),
        json!({"pattern": format!("^{LABEL}$")}),
    )
}

/// The name of a part of an object, as a subdomain.
pub fn section(about: &str) -> Value {
    let pattern = format!("^{LABEL}(\\.{LABEL})*$");
    with(sized(about, 1, 253), json!({"pattern": pattern}))
}

/// A host, or with `*.` all hosts below one.
pub fn hostname(about: &str) -> Value {
    let pattern = format!("^(\\*\\.)?{LABEL}(\\.{LABEL})*$");
    with(sized(about, 1, 253), json!({"pattern": pattern}))
}

/// Who serves.
pub fn controller(about: &str) -> Value {
    let path = "[A-Za-z0-9\\/\\-._~%!$&'()*+,;=:]+";
    let pattern = format!("^{LABEL}(\\.{LABEL})*\\/{path}$");
    with(sized(about, 1, 253), json!({"pattern": pattern}))
}

/// Texts by name, such as labels.
pub fn texts(about: &str, max: usize, max_length: usize) -> Value {
    json!({
        "type": "object",
        "description": about,
        "maxProperties": max,
        "additionalProperties": {"type": "string", "maxLength": max_length},
    })
}

/// A reference to an object whose kind is required.
pub fn reference(about: &str, is_namespaced: bool) -> Value {
    let mut fields = vec![
        ("group", group("Its group; empty for the core one.", None)),
        ("kind", kind("Its kind.", None)),
        ("name", name("Its name.")),
    ];
    if is_namespaced {
        fields.push((
            "namespace",
            namespace("Its namespace; this one when absent."),
        ));
    }
    object(about, &["group", "kind", "name"], fields)
}

/// A selector of labels.
pub fn selector(about: &str) -> Value {
    let values = atomic(json!({"type": "array", "items": {"type": "string"},
        "description": "Values; none with Exists and DoesNotExist."}));
    let expression = object(
        "A condition on one label.",
        &["key", "operator"],
        vec![
            ("key", text("The label.")),
            ("operator", text("In, NotIn, Exists or DoesNotExist.")),
            ("values", values),
        ],
    );
    let expressions = atomic(json!({"type": "array", "items": expression,
        "description": "All of these must hold."}));
    let labels = json!({"type": "object", "additionalProperties": {"type": "string"},
        "description": "Labels with these values."});
    let fields = vec![("matchExpressions", expressions), ("matchLabels", labels)];
    with(
        object(about, &[], fields),
        json!({"x-kubernetes-map-type": "atomic"}),
    )
}

/// Conditions of a status.
pub fn conditions(about: &str) -> Value {
    let reason = json!({"pattern": "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$"});
    let kind = json!({"maxLength": 316, "pattern": format!(
        "^({LABEL}(\\.{LABEL})*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$"
    )});
    let condition = object(
        "One side of how the object stands.",
        &["type", "status", "lastTransitionTime", "reason", "message"],
        vec![
            ("type", with(text("What it is about."), kind)),
            (
                "status",
                word("Whether it holds.", &["True", "False", "Unknown"], None),
            ),
            ("reason", with(sized("Why, in one word.", 1, 1024), reason)),
            ("message", sized("Why, in a sentence.", 0, 32768)),
            (
                "lastTransitionTime",
                with(
                    text("When its status changed."),
                    json!({"format": "date-time"}),
                ),
            ),
            (
                "observedGeneration",
                json!({"type": "integer", "format": "int64", "minimum": 0,
                    "description": "The metadata.generation that it is of."}),
            ),
        ],
    );
    keyed(list_of(about, 8, condition), "type")
}

/// Conditions that a new object has until a controller looks at it.
pub fn pending(kinds: &[&str]) -> Value {
    let condition = |kind: &&str| {
        json!({"type": kind, "status": "Unknown", "reason": "Pending",
            "message": "Waiting for controller", "lastTransitionTime": "1970-01-01T00:00:00Z"})
    };
    kinds.iter().map(condition).collect()
}

/// A Gateway, or another parent, as a route names it.
pub fn parent_ref() -> Value {
    let own_group = Some(crate::gateway::GROUP);
    object(
        "Something that a route attaches to.",
        &["name"],
        vec![
            ("group", group("Its group.", own_group)),
            ("kind", kind("Its kind.", Some("Gateway"))),
            (
                "namespace",
                namespace("Its namespace; the route's when absent."),
            ),
            ("name", name("Its name.")),
            (
                "sectionName",
                section("One of its listeners; all when absent."),
            ),
            ("port", port("Its listeners of one port; all when absent.")),
        ],
    )
}
