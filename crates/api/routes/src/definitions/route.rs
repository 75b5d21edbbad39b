//! Parts of schemas that the kinds of routes share.

use serde_json::{Value, json};

use super::schema::{
    Fields, atomic, bounded_string, conditions, controller, distinct_sections, enum_string, group,
    hostname, int32, keyed, kind, list_of, name, namespace, non_empty, object, parent_ref, port,
    rules, token, with,
};

const MAX_RULES: usize = 16;
/// The maximum number of matches in all rules of a route.
const MAX_MATCHES: usize = 128;

/// The top-level fields of a route, whose spec has the fields `spec` besides `parentRefs`.
pub fn fields(required: &[&str], mut spec: Fields) -> Fields {
    let parents = list_of("The Gateways and ListenerSets to attach to.", 32, parent_ref());
    let same = "a.group == b.group && a.kind == b.kind && a.name == b.name && \
        (has(a.__namespace__) ? a.__namespace__ : '') == (has(b.__namespace__) ? b.__namespace__ : '')";
    spec.push(("parentRefs", distinct_sections(atomic(parents), same)));
    let parent = object! {
        "The route's status for one parent.", required = ["parentRef", "controllerName", "conditions"];
        "parentRef": parent_ref(),
        "controllerName": controller("The controller that wrote this status."),
        "conditions": non_empty(conditions("Accepted, ResolvedRefs.")),
    };
    let status = object! {
        "The observed state of the route.", required = ["parents"];
        "parents": atomic(list_of("The status for each parent.", 32, parent)),
    };
    vec![("spec", object("The desired state of the route.", required, spec)), ("status", status)]
}

/// The hostnames of an HTTPRoute or a GRPCRoute.
pub fn hostnames() -> Value {
    let host = hostname("A hostname, optionally with the wildcard prefix *.");
    atomic(list_of("The hostnames to match. If empty, all hostnames of the listener.", 16, host))
}

/// A list of rules that have matches.
pub fn matching_rules(rule: Value) -> Value {
    let count = |idx: usize| {
        format!("(size(self) > {idx} && has(self[{idx}].matches) ? size(self[{idx}].matches) : 0)")
    };
    let counts: Vec<String> = (0..MAX_RULES).map(count).collect();
    let limit = format!("{} <= {MAX_MATCHES}", counts.join(" + "));
    let message = format!("the rules must not have more than {MAX_MATCHES} matches in total");
    let list = atomic(list_of("The routing rules.", MAX_RULES, rule));
    rules(list, &[(limit.as_str(), message.as_str())])
}

/// A condition on a header or a query parameter, whose value has at most `max` characters.
pub fn condition(description: &str, max: usize) -> Value {
    let types = ["Exact", "RegularExpression"];
    let fields = fields! {
        "type": enum_string("How the value is compared.", &types, Some("Exact")),
        "name": token("The name."),
        "value": bounded_string("The value.", 1, max),
    };
    object(description, &["name", "value"], fields)
}

pub fn header_conditions() -> Value {
    keyed(list_of("Headers that must have these values.", 16, condition("A header.", 4096)), "name")
}

/// A reference to a backend, which has the fields `extra` too.
pub fn backend_ref(description: &str, extra: Fields) -> Value {
    let mut fields = fields! {
        "group": group("API group; empty for a Service.", Some("")),
        "kind": kind("Kind of the backend.", Some("Service")),
        "name": name("Name of the backend."),
        "namespace": namespace("Defaults to the route's namespace. Any other namespace needs a ReferenceGrant."),
        "port": port("The Service's port."),
    };
    fields.extend(extra);
    rules(
        object(description, &["name"], fields),
        &[(
            "self.group != '' || self.kind != 'Service' || has(self.port)",
            "port is required for a Service",
        )],
    )
}

/// The backends of a rule.
pub fn backends(filters: Option<Value>) -> Value {
    let weight = with(
        int32("The backend's relative share of the traffic.", 0),
        json!({"default": 1, "maximum": 1_000_000}),
    );
    let mut extra = vec![("weight", weight)];
    extra.extend(filters.map(|filters| ("filters", filters)));
    let backend = backend_ref("A backend that receives traffic.", extra);
    atomic(list_of("The backends, which share the traffic by weight.", 16, backend))
}
