//! The fields of the Gateway API's objects that are used here, with the default values of their
//! schemas.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use serde::Deserialize;
use serde_json::Value;

use super::GROUP;
use crate::{Filter, Header};

macro_rules! api_structs {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
            #[serde(rename_all = "camelCase", default)]
            pub struct $name { $($(#[$field_doc])* pub $field: $type,)* }
        )*
    };
}

api_structs! {
    GatewayClass {
        metadata: ObjectMeta,
        spec: GatewayClassSpec,
    }
    GatewayClassSpec {
        controller_name: String,
    }
    Gateway {
        metadata: ObjectMeta,
        spec: GatewaySpec,
    }
    GatewaySpec {
        gateway_class_name: String,
        listeners: Vec<GatewayListener>,
        /// This field and the following ones are not implemented. They are only read to report them
        /// as unsupported.
        tls: Value,
        addresses: Value,
        allowed_listeners: Value,
        infrastructure: Value,
    }
    GatewayListener {
        name: String,
        /// `None` matches all hostnames.
        hostname: Option<String>,
        port: i32,
        protocol: String,
        tls: Option<ListenerTls>,
        allowed_routes: Option<AllowedRoutes>,
    }
    ListenerTls {
        certificate_refs: Vec<ObjectRef>,
        /// Not implemented.
        options: Value,
    }
    /// Restricts the routes that may attach to a listener.
    AllowedRoutes {
        namespaces: Option<RouteNamespaces>,
        /// If empty, all kinds for the protocol are allowed.
        kinds: Vec<ObjectRef>,
    }
    RouteNamespaces {
        /// `All`, `Same` or `Selector`.
        from: Option<String>,
        selector: Option<LabelSelector>,
    }
    HttpRoute {
        metadata: ObjectMeta,
        spec: HttpRouteSpec,
    }
    HttpRouteSpec {
        parent_refs: Vec<ParentRef>,
        hostnames: Vec<String>,
        rules: Vec<HttpRouteRule>,
    }
    HttpRouteRule {
        /// The rule applies if any of these matches.
        matches: Vec<HttpRouteMatch>,
        filters: Vec<Filter>,
        backend_refs: Vec<BackendRef>,
        timeouts: Timeouts,
        /// Not implemented. Like `session_persistence`, it only exists in the experimental CRDs.
        retry: Value,
        session_persistence: Value,
    }
    Timeouts {
        /// The timeout of the whole request.
        request: Option<String>,
        /// The timeout of one attempt.
        backend_request: Option<String>,
    }
    /// Matches a request if all of its conditions hold.
    HttpRouteMatch {
        path: Option<Condition>,
        headers: Vec<Condition>,
        query_params: Vec<Condition>,
        method: Option<String>,
    }
    /// A condition on the path, a header or a query parameter.
    Condition {
        /// Empty for a path.
        name: String,
        /// `Exact`, `PathPrefix` or `RegularExpression`.
        r#type: Option<String>,
        value: String,
    }
    BackendRef {
        group: Option<String>,
        kind: Option<String>,
        /// Defaults to the route's namespace.
        namespace: Option<String>,
        name: String,
        port: Option<i32>,
        /// Defaults to 1.
        weight: Option<u32>,
        /// Filters that apply only to requests for this backend.
        filters: Vec<Filter>,
    }
    ReferenceGrant {
        metadata: ObjectMeta,
        spec: ReferenceGrantSpec,
    }
    ReferenceGrantSpec {
        /// The kinds and namespaces that may refer to the objects.
        from: Vec<ObjectRef>,
        /// The objects that may be referred to.
        to: Vec<ObjectRef>,
    }
    /// A reference to one object or, without a name, to all objects of a kind.
    ObjectRef {
        group: String,
        kind: String,
        namespace: Option<String>,
        name: String,
    }
}

/// A Gateway that a route wants to attach to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, serde::Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParentRef {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Defaults to the route's namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub name: String,
    /// Selects the listener with this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    /// Selects the listeners on this port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<i32>,
}

impl ParentRef {
    /// Whether the parent is a Gateway, as opposed to, say, a Service in a mesh.
    pub fn is_gateway(&self) -> bool {
        self.group.as_deref().unwrap_or(GROUP) == GROUP
            && self.kind.as_deref().unwrap_or("Gateway") == "Gateway"
    }
}

impl Condition {
    /// Converts it to the type of the routing table.
    pub fn header(&self) -> Header {
        Header { name: self.name.clone(), value: self.value.clone() }
    }
}
