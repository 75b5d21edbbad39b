//! The CustomResourceDefinitions of the Gateway API, with the fields, limits and validation rules
//! of its standard channel.

/// Lists the properties of an object's schema, as `"name": schema`.
macro_rules! fields {
    ($($name:literal: $schema:expr,)*) => { vec![$(($name, $schema)),*] };
}

/// The schema of an object: its description, its required fields if any, and then its properties as
/// in `fields!`.
macro_rules! object {
    ($description:literal $(, required = [$($required:literal),*])?; $($fields:tt)*) => {
        object($description, &[$($($required),*)?], fields! { $($fields)* })
    };
}

mod gateway;
mod http_route;
mod schema;

use kontiki_base::resources::ResourceId;
use serde_json::{Value, json};

use self::schema::{atomic, list_of, object, string, with};
use crate::gateway::{CLASSES, GATEWAYS, GRANTS, HTTP_ROUTES};

/// The release of the Gateway API that the schemas follow.
const RELEASE: &str = "v1.6.1";
/// The API review that approved the group, which CRDs in `*.k8s.io` must cite.
const APPROVAL: &str = "https://github.com/kubernetes-sigs/gateway-api/pull/4530";

/// The properties in which the CRDs differ, apart from their schemas.
struct Definition {
    kind: &'static str,
    plural: &'static str,
    short_names: &'static [&'static str],
    scope: &'static str,
    has_status: bool,
    /// The storage version comes first.
    versions: [&'static str; 2],
    /// Printer columns, as (name, type, JSONPath).
    columns: &'static [(&'static str, &'static str, &'static str)],
    description: &'static str,
}

const AGE: (&str, &str, &str) = ("Age", "date", ".metadata.creationTimestamp");

const ACCEPTED: &str = ".status.conditions[?(@.type==\"Accepted\")].status";
const PROGRAMMED: &str = ".status.conditions[?(@.type==\"Programmed\")].status";

/// The names of the CRDs.
pub const NAMES: [&ResourceId; 4] = [CLASSES, GATEWAYS, HTTP_ROUTES, GRANTS];

/// All definitions, ready to be created.
pub fn all() -> Vec<Value> {
    vec![
        definition(
            &Definition {
                kind: "GatewayClass",
                plural: "gatewayclasses",
                short_names: &["gc"],
                scope: "Cluster",
                has_status: true,
                versions: ["v1", "v1beta1"],
                columns: &[
                    ("Controller", "string", ".spec.controllerName"),
                    ("Accepted", "string", ACCEPTED),
                    AGE,
                ],
                description: "A class of Gateways, and the controller that implements them.",
            },
            gateway::class_fields(),
        ),
        definition(
            &Definition {
                kind: "Gateway",
                plural: "gateways",
                short_names: &["gtw"],
                scope: "Namespaced",
                has_status: true,
                versions: ["v1", "v1beta1"],
                columns: &[
                    ("Class", "string", ".spec.gatewayClassName"),
                    ("Address", "string", ".status.addresses[*].value"),
                    ("Programmed", "string", PROGRAMMED),
                    AGE,
                ],
                description: "The ports and hostnames on which traffic enters the cluster.",
            },
            gateway::fields(),
        ),
        definition(
            &Definition {
                kind: "HTTPRoute",
                plural: "httproutes",
                short_names: &[],
                scope: "Namespaced",
                has_status: true,
                versions: ["v1", "v1beta1"],
                columns: &[("Hostnames", "string", ".spec.hostnames"), AGE],
                description: "Routes HTTP requests from a Gateway to Services.",
            },
            http_route::fields(),
        ),
        definition(
            &Definition {
                kind: "ReferenceGrant",
                plural: "referencegrants",
                short_names: &["refgrant"],
                scope: "Namespaced",
                has_status: false,
                versions: ["v1beta1", "v1"],
                columns: &[AGE],
                description: "Allows objects in other namespaces to refer to objects in this one.",
            },
            vec![("spec", grant())],
        ),
    ]
}

fn definition(crd: &Definition, fields: Vec<(&str, Value)>) -> Value {
    let group = crate::gateway::GROUP;
    let mut all = fields! {
        "apiVersion": string("The API version of the object."),
        "kind": string("Kind of the object."),
        "metadata": json!({"type": "object"}),
    };
    all.extend(fields);
    let schema = object(crd.description, &["spec"], all);
    let columns: Vec<Value> = crd
        .columns
        .iter()
        .map(|(name, kind, path)| json!({"name": name, "type": kind, "jsonPath": path}))
        .collect();
    let subresources = if crd.has_status { json!({"status": {}}) } else { json!({}) };
    let versions = crd.versions.iter().enumerate().map(|(idx, name)| {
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
            "name": format!("{}.{group}", crd.plural),
            "annotations": {
                "api-approved.kubernetes.io": APPROVAL,
                "gateway.networking.k8s.io/bundle-version": RELEASE,
                "gateway.networking.k8s.io/channel": "standard",
            },
        },
        "spec": {
            "group": group,
            "scope": crd.scope,
            "names": {
                "categories": ["gateway-api"],
                "kind": crd.kind,
                "listKind": format!("{}List", crd.kind),
                "plural": crd.plural,
                "singular": crd.kind.to_lowercase(),
                "shortNames": crd.short_names,
            },
            "versions": versions.collect::<Vec<_>>(),
        },
    })
}

fn grant() -> Value {
    let from = object! {
        "Objects that may refer to objects in this namespace.", required = ["group", "kind", "namespace"];
        "group": schema::group("API group; empty for the core group.", None),
        "kind": schema::kind("Kind of the referring objects.", None),
        "namespace": schema::namespace("Namespace of the referring objects."),
    };
    let to = object! {
        "Objects that may be referred to.", required = ["group", "kind"];
        "group": schema::group("API group; empty for the core group.", None),
        "kind": schema::kind("Kind of the referenced objects.", None),
        "name": schema::name("Limits the grant to one object."),
    };
    let non_empty = |doc, items| with(atomic(list_of(doc, 16, items)), json!({"minItems": 1}));
    object! {
        "The references that are allowed.", required = ["from", "to"];
        "from": non_empty("The allowed sources of references.", from),
        "to": non_empty("The allowed targets of references.", to),
    }
}
