//! The fields of the Gateway API's objects that are used here, with the default values of their
//! schemas.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use serde::Deserialize;
use serde_json::Value;

use super::{GROUP, ObjectName, ParentKey, ParentKind};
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
        /// The built-in controller has no parameters.
        parameters_ref: Option<ObjectRef>,
    }
    Gateway {
        metadata: ObjectMeta,
        spec: GatewaySpec,
        status: GatewayStatus,
    }
    GatewaySpec {
        gateway_class_name: String,
        listeners: Vec<GatewayListener>,
        addresses: Vec<Address>,
        /// The ListenerSets that may attach.
        allowed_listeners: AllowedListeners,
        infrastructure: Infrastructure,
        tls: GatewayTls,
    }
    GatewayStatus {
        addresses: Vec<Address>,
    }
    Address {
        /// Defaults to `IPAddress`.
        r#type: Option<String>,
        /// If this is empty in a spec, any address will do.
        value: String,
    }
    AllowedListeners {
        namespaces: Namespaces,
    }
    Infrastructure {
        /// Like `annotations`, these are for the objects that a controller creates for a Gateway.
        /// Kontiki creates none.
        labels: Value,
        annotations: Value,
        parameters_ref: Option<ObjectRef>,
    }
    GatewayTls {
        frontend: FrontendTls,
        backend: GatewayBackendTls,
    }
    FrontendTls {
        default: PortTls,
        per_port: Vec<PortOverride>,
    }
    PortOverride {
        port: u16,
        tls: PortTls,
    }
    PortTls {
        validation: Option<FrontendValidation>,
    }
    FrontendValidation {
        ca_certificate_refs: Vec<ObjectRef>,
        /// `AllowValidOnly`, which is the default, or `AllowInsecureFallback`.
        mode: Option<String>,
    }
    GatewayBackendTls {
        client_certificate_ref: Option<ObjectRef>,
    }
    ListenerSet {
        metadata: ObjectMeta,
        spec: ListenerSetSpec,
    }
    ListenerSetSpec {
        parent_ref: ParentRef,
        listeners: Vec<GatewayListener>,
    }
    GatewayListener {
        name: String,
        /// Empty for all hostnames.
        hostname: String,
        port: u16,
        protocol: String,
        tls: ListenerTls,
        allowed_routes: AllowedRoutes,
    }
    ListenerTls {
        /// `Terminate`, which is the default, or `Passthrough`.
        mode: Option<String>,
        certificate_refs: Vec<ObjectRef>,
        /// Not implemented.
        options: Value,
    }
    /// Restricts the routes that may attach to a listener.
    AllowedRoutes {
        namespaces: Namespaces,
        /// If empty, all kinds for the protocol are allowed.
        kinds: Vec<ObjectRef>,
    }
    Namespaces {
        /// `All`, `Same`, `Selector` or `None`.
        from: Option<String>,
        selector: Option<LabelSelector>,
    }
    /// A route of any kind. The fields that its kind lacks are empty.
    Route {
        metadata: ObjectMeta,
        spec: RouteSpec,
    }
    RouteSpec {
        parent_refs: Vec<ParentRef>,
        hostnames: Vec<String>,
        rules: Vec<RouteRule>,
    }
    RouteRule {
        name: Option<String>,
        /// The rule applies if any of these matches.
        matches: Vec<RouteMatch>,
        filters: Vec<RouteFilter>,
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
    RouteMatch {
        path: Option<Condition>,
        headers: Vec<Condition>,
        query_params: Vec<Condition>,
        method: Option<Method>,
    }
    /// A condition on the service and the method of a gRPC call. An empty name matches any.
    GrpcMethod {
        /// `Exact` or `RegularExpression`.
        r#type: Option<String>,
        service: String,
        method: String,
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
        filters: Vec<RouteFilter>,
    }
    RouteFilter {
        /// The fields that the proxies get as they are.
        #[serde(flatten)]
        common: Filter,
        request_mirror: Option<RequestMirror>,
    }
    /// Mirrors all requests, unless `percent` or `fraction` is set.
    RequestMirror {
        backend_ref: BackendRef,
        percent: Option<u32>,
        fraction: Option<Fraction>,
    }
    Fraction {
        numerator: u32,
        /// Defaults to 100.
        denominator: Option<u32>,
    }
    BackendTlsPolicy {
        metadata: ObjectMeta,
        spec: BackendTlsPolicySpec,
    }
    BackendTlsPolicySpec {
        target_refs: Vec<PolicyTarget>,
        validation: BackendValidation,
        /// Not implemented.
        options: Value,
    }
    PolicyTarget {
        group: String,
        kind: String,
        name: String,
        /// The name of a Service's port. `None` stands for the ports that have no other policy.
        section_name: Option<String>,
    }
    BackendValidation {
        ca_certificate_refs: Vec<ObjectRef>,
        #[serde(rename = "wellKnownCACertificates")]
        well_known_ca_certificates: Option<String>,
        hostname: String,
        subject_alt_names: Vec<AltName>,
    }
    /// Exactly one field is set.
    AltName {
        hostname: Option<String>,
        uri: Option<String>,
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

/// The field `method` of a match, whose type depends on the route's kind.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(untagged)]
pub enum Method {
    Http(String),
    Grpc(GrpcMethod),
}

/// A Gateway or a ListenerSet that an object wants to attach to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, serde::Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParentRef {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Defaults to the namespace of the referring object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub name: String,
    /// Selects the listener with this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    /// Selects the listeners on this port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

impl ParentRef {
    /// The parent, for a reference in `own_namespace`. `None` for other kinds of parents, such as a
    /// Service in a mesh.
    pub fn key(&self, own_namespace: &str) -> Option<ParentKey> {
        let kind = match (self.group.as_deref().unwrap_or(GROUP), self.kind.as_deref()) {
            (GROUP, None | Some("Gateway")) => ParentKind::Gateway,
            (GROUP, Some("ListenerSet")) => ParentKind::ListenerSet,
            _ => return None,
        };
        let namespace = self.namespace.as_deref().unwrap_or(own_namespace);
        Some(ParentKey { kind, name: ObjectName::new(namespace, &self.name) })
    }
}

impl ListenerSet {
    /// The Gateway that the set wants to attach to.
    pub fn gateway(&self) -> Option<ObjectName> {
        let parent = self.spec.parent_ref.key(self.metadata.namespace.as_deref()?)?;
        (parent.kind == ParentKind::Gateway).then_some(parent.name)
    }
}

impl Address {
    pub fn is_ip(&self) -> bool {
        self.r#type.as_deref().is_none_or(|it| it == "IPAddress")
    }
}

impl FrontendTls {
    /// The validation of client certificates on a port.
    pub fn validation(&self, port: u16) -> Option<&FrontendValidation> {
        let for_port = self.per_port.iter().find(|entry| entry.port == port);
        for_port.map_or(&self.default, |entry| &entry.tls).validation.as_ref()
    }
}

impl FrontendValidation {
    pub fn allows_insecure_fallback(&self) -> bool {
        self.mode.as_deref() == Some("AllowInsecureFallback")
    }
}

impl RouteRule {
    /// The filters of the rule and of its backends.
    pub fn all_filters(&self) -> impl Iterator<Item = &RouteFilter> {
        self.filters.iter().chain(self.backend_refs.iter().flat_map(|it| &it.filters))
    }

    /// The references to backends, including those of mirrors.
    pub fn all_backend_refs(&self) -> impl Iterator<Item = &BackendRef> {
        let mirrors = self.all_filters().filter_map(|filter| filter.request_mirror.as_ref());
        self.backend_refs.iter().chain(mirrors.map(|mirror| &mirror.backend_ref))
    }
}

impl Condition {
    pub fn is_regex(&self) -> bool {
        self.r#type.as_deref() == Some("RegularExpression")
    }

    /// Converts it to the type of the routing table.
    pub fn header(&self) -> Header {
        Header { name: self.name.clone(), value: self.value.clone() }
    }
}
