//! The fields of the Gateway API's objects that are used here, with the default values of their schemas.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use serde::Deserialize;

use super::GROUP;
use crate::{Filter, Header};

macro_rules! read {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
            #[serde(rename_all = "camelCase", default)]
            pub struct $name { $($(#[$field_doc])* pub $field: $type,)* }
        )*
    };
}

read! {
    /// GatewayClass.
    GatewayClass {
        /// Metadata.
        metadata: ObjectMeta,
        /// Specification.
        spec: GatewayClassSpec,
    }
    /// Its specification.
    GatewayClassSpec {
        /// Who serves Gateways of this class.
        controller_name: String,
    }
    /// Gateway.
    Gateway {
        /// Metadata.
        metadata: ObjectMeta,
        /// Specification.
        spec: GatewaySpec,
    }
    /// Its specification.
    GatewaySpec {
        /// Class.
        gateway_class_name: String,
        /// Ports and hosts.
        listeners: Vec<GatewayListener>,
    }
    /// A port and hosts on it.
    GatewayListener {
        /// Unique in the Gateway.
        name: String,
        /// Hosts; all when absent.
        hostname: Option<String>,
        /// Port.
        port: i32,
        /// Protocol.
        protocol: String,
        /// Certificates.
        tls: Option<ListenerTls>,
        /// Which routes may attach.
        allowed_routes: Option<AllowedRoutes>,
    }
    /// TLS of a listener.
    ListenerTls {
        /// Secrets.
        certificate_refs: Vec<ObjectRef>,
    }
    /// Which routes may attach.
    AllowedRoutes {
        /// Of these namespaces.
        namespaces: Option<RouteNamespaces>,
        /// Of these kinds; all that the protocol has when empty.
        kinds: Vec<ObjectRef>,
    }
    /// Namespaces of routes.
    RouteNamespaces {
        /// `All`, `Same` or `Selector`.
        from: Option<String>,
        /// Labels of namespaces.
        selector: Option<LabelSelector>,
    }
    /// HTTPRoute.
    HttpRoute {
        /// Metadata.
        metadata: ObjectMeta,
        /// Specification.
        spec: HttpRouteSpec,
    }
    /// Its specification.
    HttpRouteSpec {
        /// Gateways.
        parent_refs: Vec<ParentRef>,
        /// Hosts.
        hostnames: Vec<String>,
        /// Rules.
        rules: Vec<HttpRouteRule>,
    }
    /// A rule.
    HttpRouteRule {
        /// Any of these.
        matches: Vec<HttpRouteMatch>,
        /// In order.
        filters: Vec<Filter>,
        /// By weight.
        backend_refs: Vec<BackendRef>,
        /// Limits.
        timeouts: Timeouts,
    }
    /// Limits of a rule.
    Timeouts {
        /// Of the whole request.
        request: Option<String>,
        /// Of one attempt.
        backend_request: Option<String>,
    }
    /// All of it must hold.
    HttpRouteMatch {
        /// Path.
        path: Option<Condition>,
        /// Headers.
        headers: Vec<Condition>,
        /// Query.
        query_params: Vec<Condition>,
        /// Method.
        method: Option<String>,
    }
    /// A name, how it is compared, and a value.
    Condition {
        /// Name of a header or parameter.
        name: String,
        /// `Exact`, `PathPrefix` or `RegularExpression`.
        r#type: Option<String>,
        /// Value.
        value: String,
    }
    /// A Service, and its share.
    BackendRef {
        /// Group.
        group: Option<String>,
        /// Kind.
        kind: Option<String>,
        /// Namespace; the route's when absent.
        namespace: Option<String>,
        /// Name.
        name: String,
        /// Port.
        port: Option<i32>,
        /// 1 when absent.
        weight: Option<u32>,
        /// Only on the way there.
        filters: Vec<Filter>,
    }
    /// ReferenceGrant.
    ReferenceGrant {
        /// Metadata.
        metadata: ObjectMeta,
        /// Specification.
        spec: ReferenceGrantSpec,
    }
    /// Its specification.
    ReferenceGrantSpec {
        /// The kinds and namespaces that may refer to the objects.
        from: Vec<ObjectRef>,
        /// What may be named.
        to: Vec<ObjectRef>,
    }
    /// A reference to an object, or to some.
    ObjectRef {
        /// Group.
        group: String,
        /// Kind.
        kind: String,
        /// Namespace.
        namespace: Option<String>,
        /// Name.
        name: String,
    }
}

/// A Gateway that a route wants to attach to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, serde::Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParentRef {
    /// Group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Namespace; the route's when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Name.
    pub name: String,
    /// One listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    /// Listeners of one port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<i32>,
}

impl ParentRef {
    /// Whether it names a Gateway, not a Service of a mesh.
    pub fn is_gateway(&self) -> bool {
        self.group.as_deref().unwrap_or(GROUP) == GROUP
            && self.kind.as_deref().unwrap_or("Gateway") == "Gateway"
    }
}

impl Condition {
    /// Converts it to the type of the routing table.
    pub fn header(&self) -> Header {
        Header {
            name: self.name.clone(),
            value: self.value.clone(),
        }
    }
}
