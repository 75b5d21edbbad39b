//! The CustomResourceDefinitions of the Gateway API: fields, limits and rules of its standard channel.

mod gateway;
mod http_route;
mod schema;

use serde_json::{Value, json};

use self::schema::{atomic, list_of, object, text, with};
use crate::gateway::{CLASSES, GATEWAYS, GRANTS, HTTP_ROUTES};

/// The release of the Gateway API that the schemas follow.
const RELEASE: &str = "v1.6.1";
/// Where Kubernetes' API reviewers approved that group's kinds.
const APPROVAL: &str = "https://github.com/kubernetes-sigs/gateway-api/pull/4530";

/// A kind, and how its definition differs from the others'.
struct Definition {
    kind: &'static str,
    plural: &'static str,
    short: &'static [&'static str],
    scope: &'static str,
    has_status: bool,
    /// Versions, the stored one first.
    versions: [&'static str; 2],
    /// Name, type and path.
    columns: &'static [(&'static str, &'static str, &'static str)],
    about: &'static str,
}

const AGE: (&str, &str, &str) = ("Age", "date", ".metadata.creationTimestamp");

const ACCEPTED: &str = ".status.conditions[?(@.type==\"Accepted\")].status";
const PROGRAMMED: &str = ".status.conditions[?(@.type==\"Programmed\")].status";

/// The names of all.
pub const NAMES: [&str; 4] = [CLASSES, GATEWAYS, HTTP_ROUTES, GRANTS];

/// All definitions, ready to be created.
pub fn all() -> Vec<Value> {
    vec![
        definition(
            &Definition {
                kind: "GatewayClass",
                plural: "gatewayclasses",
                short: &["gc"],
                scope: "Cluster",
                has_status: true,
                versions: ["v1", "v1beta1"],
                columns: &[
                    ("Controller", "string", ".spec.controllerName"),
                    ("Accepted", "string", ACCEPTED),
                    AGE,
                ],
                about: "Gateways of one sort, and who serves them.",
            },
            gateway::class_fields(),
        ),
        definition(
            &Definition {
                kind: "Gateway",
                plural: "gateways",
                short: &["gtw"],
                scope: "Namespaced",
                has_status: true,
                versions: ["v1", "v1beta1"],
                columns: &[
                    ("Class", "string", ".spec.gatewayClassName"),
                    ("Address", "string", ".status.addresses[*].value"),
                    ("Programmed", "string", PROGRAMMED),
                    AGE,
                ],
                about: "Ports and hosts at which requests come into the cluster.",
            },
            gateway::fields(),
        ),
        definition(
            &Definition {
                kind: "HTTPRoute",
                plural: "httproutes",
                short: &[],
                scope: "Namespaced",
                has_status: true,
                versions: ["v1", "v1beta1"],
                columns: &[("Hostnames", "string", ".spec.hostnames"), AGE],
                about: "Which HTTP requests of a Gateway go to which Services.",
            },
            http_route::fields(),
        ),
        definition(
            &Definition {
                kind: "ReferenceGrant",
                plural: "referencegrants",
                short: &["refgrant"],
                scope: "Namespaced",
                has_status: false,
                versions: ["v1beta1", "v1"],
                columns: &[AGE],
                about: "Lets objects of other namespaces name objects of this one.",
            },
            vec![("spec", grant())],
        ),
    ]
}

fn definition(of: &Definition, fields: Vec<(&str, Value)>) -> Value {
    let group = crate::gateway::GROUP;
    let mut all = vec![
        ("apiVersion", text("Version of this representation.")),
        ("kind", text("Kind of the object.")),
        ("metadata", json!({"type": "object"})),
    ];
    all.extend(fields);
    let schema = object(of.about, &["spec"], all);
    let columns = of.columns.iter();
    let columns: Vec<Value> = columns
        .map(|(name, kind, path)| json!({"name": name, "type": kind, "jsonPath": path}))
        .collect();
    let subresources = if of.has_status {
        json!({"status": {}})
    } else {
        json!({})
    };
    let versions = of.versions.iter().enumerate().map(|(idx, name)| {
        json!({
            "name": name,
            "served": true,
            "storage": idx == 0,
            "additionalPrinterColumns": columns,
            "schema": {"openAPIV3Schema": schema},
            "subresources": subresources,
        })
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{}.{group}", of.plural),
            "annotations": {
                "api-approved.kubernetes.io": APPROVAL,
                "gateway.networking.k8s.io/bundle-version": RELEASE,
                "gateway.networking.k8s.io/channel": "standard",
            },
        },
        "spec": {
            "group": group,
            "scope": of.scope,
            "names": {
                "categories": ["gateway-api"],
                "kind": of.kind,
                "listKind": format!("{}List", of.kind),
                "plural": of.plural,
                "singular": of.kind.to_lowercase(),
                "shortNames": of.short,
            },
            "versions": versions.collect::<Vec<_>>(),
        },
    })
}

fn grant() -> Value {
    let from = object(
        "Objects that may name others here.",
        &["group", "kind", "namespace"],
        vec![
            (
                "group",
                schema::group("Their group; empty for the core one.", None),
            ),
            ("kind", schema::kind("Their kind.", None)),
            ("namespace", schema::namespace("Their namespace.")),
        ],
    );
    let to = object(
        "Objects that may be named.",
        &["group", "kind"],
        vec![
            (
                "group",
                schema::group("Their group; empty for the core one.", None),
            ),
            ("kind", schema::kind("Their kind.", None)),
            ("name", schema::name("One object; all when absent.")),
        ],
    );
    let some = |doc, items| with(atomic(list_of(doc, 16, items)), json!({"minItems": 1}));
    object(
        "Who may name what.",
        &["from", "to"],
        vec![
            ("from", some("Any of these may name them.", from)),
            ("to", some("Any of these may be named.", to)),
        ],
    )
}
