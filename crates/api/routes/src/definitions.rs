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

mod backend_tls_policy;
mod filters;
mod gateway;
mod grpc_route;
mod http_route;
mod route;
mod schema;
mod stream_route;

use kontiki_base::resources::{
    BACKEND_TLS_POLICIES, GRPC_ROUTES, HTTP_ROUTES, LISTENER_SETS, ResourceId, TCP_ROUTES,
    TLS_ROUTES, UDP_ROUTES,
};
use serde_json::{Value, json};

use self::schema::{Fields, atomic, list_of, non_empty, object, string};
use crate::gateway::{CLASSES, GATEWAYS, GRANTS, GROUP};

/// The release of the Gateway API that the schemas follow.
const RELEASE: &str = "v1.6.1";
/// The API review that approved the group, which CRDs in `*.k8s.io` must cite.
const APPROVAL: &str = "https://github.com/kubernetes-sigs/gateway-api/pull/4530";

/// A printer column, as its name, type, JSONPath and priority.
type Column = (&'static str, &'static str, &'static str, u8);

/// The properties in which the CRDs differ.
struct Definition {
    resource: &'static ResourceId,
    kind: &'static str,
    short_names: &'static [&'static str],
    scope: &'static str,
    labels: &'static [(&'static str, &'static str)],
    /// The served versions. The storage version comes first.
    versions: &'static [&'static str],
    columns: &'static [Column],
    description: &'static str,
    fields: fn() -> Fields,
}

const AGE: Column = ("Age", "date", ".metadata.creationTimestamp", 0);
const HOSTNAMES: Column = ("Hostnames", "string", ".spec.hostnames", 0);
const ACCEPTED: Column =
    ("Accepted", "string", ".status.conditions[?(@.type==\"Accepted\")].status", 0);
const PROGRAMMED: Column =
    ("Programmed", "string", ".status.conditions[?(@.type==\"Programmed\")].status", 0);

/// A namespaced kind that is served as `v1`.
const fn namespaced(
    resource: &'static ResourceId,
    kind: &'static str,
    description: &'static str,
    fields: fn() -> Fields,
) -> Definition {
    Definition {
        resource,
        kind,
        short_names: &[],
        scope: "Namespaced",
        labels: &[],
        versions: &["v1"],
        columns: &[AGE],
        description,
        fields,
    }
}

static DEFINITIONS: [Definition; 10] = [
    Definition {
        short_names: &["gc"],
        scope: "Cluster",
        versions: &["v1", "v1beta1"],
        columns: &[
            ("Controller", "string", ".spec.controllerName", 0),
            ACCEPTED,
            AGE,
            ("Description", "string", ".spec.description", 1),
        ],
        ..namespaced(
            CLASSES,
            "GatewayClass",
            "A class of Gateways, and the controller that implements them.",
            gateway::class_fields,
        )
    },
    Definition {
        short_names: &["gtw"],
        versions: &["v1", "v1beta1"],
        columns: &[
            ("Class", "string", ".spec.gatewayClassName", 0),
            ("Address", "string", ".status.addresses[*].value", 0),
            PROGRAMMED,
            AGE,
        ],
        ..namespaced(
            GATEWAYS,
            "Gateway",
            "The ports and hostnames on which traffic enters the cluster.",
            gateway::fields,
        )
    },
    Definition {
        short_names: &["lset"],
        columns: &[ACCEPTED, PROGRAMMED, AGE],
        ..namespaced(
            LISTENER_SETS,
            "ListenerSet",
            "Adds listeners to a Gateway.",
            gateway::listener_set_fields,
        )
    },
    Definition {
        versions: &["v1", "v1beta1"],
        columns: &[HOSTNAMES, AGE],
        ..namespaced(
            HTTP_ROUTES,
            "HTTPRoute",
            "Routes HTTP requests from a Gateway to Services.",
            http_route::fields,
        )
    },
    Definition {
        columns: &[HOSTNAMES, AGE],
        ..namespaced(
            GRPC_ROUTES,
            "GRPCRoute",
            "Routes gRPC calls from a Gateway to Services.",
            grpc_route::fields,
        )
    },
    namespaced(
        TLS_ROUTES,
        "TLSRoute",
        "Routes TLS connections from a Gateway to Services, by their server names.",
        stream_route::tls_fields,
    ),
    namespaced(
        TCP_ROUTES,
        "TCPRoute",
        "Forwards the TCP connections of a Gateway's port to Services.",
        stream_route::fields,
    ),
    namespaced(
        UDP_ROUTES,
        "UDPRoute",
        "Forwards the UDP datagrams of a Gateway's port to Services.",
        stream_route::fields,
    ),
    Definition {
        short_names: &["btlspolicy"],
        labels: &[("gateway.networking.k8s.io/policy", "Direct")],
        ..namespaced(
            BACKEND_TLS_POLICIES,
            "BackendTLSPolicy",
            "Makes Gateways connect to a Service with TLS, and verify its certificate.",
            backend_tls_policy::fields,
        )
    },
    Definition {
        short_names: &["refgrant"],
        versions: &["v1beta1", "v1"],
        ..namespaced(
            GRANTS,
            "ReferenceGrant",
            "Allows objects in other namespaces to refer to objects in this one.",
            grant_fields,
        )
    },
];

/// All definitions, ready to be created.
pub fn all() -> Vec<Value> {
    matching(|_| true)
}

/// The definitions whose names satisfy a condition. The schemas of the others are not built.
pub fn matching(is_wanted: impl Fn(&str) -> bool) -> Vec<Value> {
    DEFINITIONS.iter().filter(|crd| is_wanted(crd.resource.as_str())).map(definition).collect()
}

fn definition(crd: &Definition) -> Value {
    let mut all = fields! {
        "apiVersion": string("The API version of the object."),
        "kind": string("Kind of the object."),
        "metadata": json!({"type": "object"}),
    };
    all.extend((crd.fields)());
    let has_status = all.iter().any(|(name, _)| *name == "status");
    let schema = object(crd.description, &["spec"], all);
    let columns: Vec<Value> = crd.columns.iter().map(column).collect();
    let subresources = if has_status { json!({"status": {}}) } else { json!({}) };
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
    let name = crd.resource.as_str();
    let mut definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": name,
            "annotations": {
                "api-approved.kubernetes.io": APPROVAL,
                "gateway.networking.k8s.io/bundle-version": RELEASE,
                "gateway.networking.k8s.io/channel": "standard",
            },
        },
        "spec": {
            "group": GROUP,
            "scope": crd.scope,
            "names": {
                "categories": ["gateway-api"],
                "kind": crd.kind,
                "listKind": format!("{}List", crd.kind),
                "plural": name.split('.').next(),
                "singular": crd.kind.to_lowercase(),
                "shortNames": crd.short_names,
            },
            "versions": versions.collect::<Vec<_>>(),
        },
    });
    for &(key, value) in crd.labels {
        definition["metadata"]["labels"][key] = value.into();
    }
    definition
}

fn column(&(name, kind, path, priority): &Column) -> Value {
    let mut column = json!({"name": name, "type": kind, "jsonPath": path});
    if priority > 0 {
        column["priority"] = priority.into();
    }
    column
}

fn grant_fields() -> Fields {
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
    let spec = object! {
        "The references that are allowed.", required = ["from", "to"];
        "from": non_empty(atomic(list_of("The allowed sources of references.", 16, from))),
        "to": non_empty(atomic(list_of("The allowed targets of references.", 16, to))),
    };
    vec![("spec", spec)]
}
